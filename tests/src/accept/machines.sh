#!/bin/bash
# What the stories on three installed machines share. With TREFOIL_KEEP set, the machines stay for the next run.
set -Eeuo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
tree=$here/../../..
dir=${TMPDIR:-/tmp}/tfm-unattended-${TREFOIL_KEEP:-$$}
switch=tfm$(cksum <<<"$dir" | cut -d ' ' -f 1)
export TREFOIL_MACHINES_WITH=ceph-mon,ceph-osd,ceph-mgr,ceph-common,lvm2,qemu-block-extra,python3-aiosmtpd
export TREFOIL_CONFIG=$dir/client.toml TREFOIL_TENANT=acme

machines() { "$tree/scripts/machines" "$dir" "$@"; }
on() { machines on "$1" <<<"set -eo pipefail; cd; { $2; } </dev/null"; }
manual() { sed -n "/^\`\`\`sh $2\$/,/^\`\`\`/{//!p}" "$tree/docs/operating/$1"; }
# The client is the machines' neighbour, so it outlasts their reboots.
t() { ip netns exec "$switch" "$TREFOIL_BIN" "$@"; }
field() { t "${@:2}" --output json | python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
says() { last_output=$("${@:2}" 2>&1) || true; grep -qE -- "$1" <<<"$last_output"; }
# The last line of the output is the verdict, but a caller may have captured it.
fail() { echo "$*" >&2; echo "$*"; exit 1; }
await() {
  local began=$SECONDS
  until "$@"; do
    ((SECONDS - began < ${await_seconds:-400})) || { tail -n 30 <<<"${last_output:-}" >&2; fail "waited in vain for: $*"; }
    sleep 1
  done
}
guest() { t vm console "$1" <<<"$2" >/dev/null 2>&1; }
host_of() { field 'it["node"][-1]' vm show "$1"; }
boots() { for i in 1 2 3; do on $i 'cat /proc/sys/kernel/random/boot_id'; done; }
# A dry run starts `ceph` on each machine. Without the pause those of several tries fill the shared CPUs, and none answers in time.
is_well() {
  says '^([0-9]+) pgs: \1 active.clean;' on 1 'ceph pg stat' || return
  says 'nothing stands in the way' t node update --all --dry-run || { sleep 5; false; }
}
is_mailed() { says "$1" python3 -m quopri -d "$dir/mail"; }
receive_mail() { ip netns exec "$switch" /usr/bin/python3 -u -m aiosmtpd -n -l 192.0.2.254:2525 >"$dir/mail" & }

tell() { echo "== $*"; }
# A migrated guest's log has no line of its boot, so its shell is asked.
answers() { guest "$1" "echo $2'?'" && says "$2\\?" t vm console "$1" --log; }
# Runs a command in a guest, and prints its output as one line.
inside() {
  local mark=said$RANDOM
  await answers "$1" $mark
  guest "$1" "echo $mark'='\$($2; sync)."
  await says "$mark=" t vm console "$1" --log
  t vm console "$1" --log | sed -n "s/.*$mark=\(.*\)\..*/\1/p"
}
create() {
  t vm create "$@" --image trefoil/small --cpus 1 --disk 1G --memory 128M --wait
  await says TREFOIL-READY t vm console "$1" --log
}
start_writer() { guest writer "echo $(base64 -w 0 "$here/unattended/writer.sh") | base64 -d >/writer.sh; sleep 5; sh /writer.sh &"; }
# Prints the writer's longest write since the last call, in hundredths of a second. A guest that has restarted has none.
longest() { inside writer 'cat /run/longest; echo 0 >/run/longest'; }

# These machines have no device mapper, so a disk of the manual is a file here.
as_files() { sed 's,/dev/\(sd.\),/var/disks/\1 --storage-files,'; }
plug_disk() { on "$1" "mkdir -p /var/disks; truncate -s ${3:-${disk_size:-8G}} /var/disks/$2"; }

install_on() {
  cp "$dir"/packages/*.deb "$dir/$1/root/root"
  on "$1" "$(manual install.md install-storage-packages)"
  # These machines reach no mirror.
  on "$1" ': >/etc/apt/sources.list'
  plug_disk "$1" sdb
}

# Installs the packages of this tree, or of the tree $packaged.
install_packages() {
  local i
  machines up
  ip -n "$switch" address add 192.0.2.254/24 dev br0
  "${packaged:-$tree}/packaging/debian/build" "$dir/packages"
  for i in 1 2 3; do install_on $i; done
}

# Prints the manual's command for a further server. Its input has the token.
join_command() {
  local token
  token=$(sed -n 's/^trefoil setup --join //p')
  manual install.md setup-storage-join | as_files | sed "s|trefoil-setup-…|$token|"
}

# Sets the second and the third server up, both at once. Its input has the token.
join_both() {
  local join second
  join=$(join_command)
  on 2 "$join" >"$dir/setup2" 2>&1 &
  second=$!
  on 3 "$join" >"$dir/setup3" 2>&1 || fail "$(<"$dir/setup3")"
  wait $second || fail "$(<"$dir/setup2")"
  cp "$dir/3/root/etc/trefoil/client.toml" "$dir"
}

# Makes a cloud with Ceph on its hosts, and keeps what the first machine has printed in $dir/setup.
set_up_cloud() {
  on 1 "$(manual install.md setup-storage | as_files)" >"$dir/setup"
  join_both <"$dir/setup"
  t tenant create acme
}

trap 'echo "failed at line $LINENO: $BASH_COMMAND"' ERR
trap 'jobs -p | xargs -r kill 2>/dev/null || true; [ -n "${TREFOIL_KEEP:-}" ] || machines down' EXIT
