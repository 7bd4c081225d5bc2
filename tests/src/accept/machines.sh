#!/bin/bash
# What the stories on three installed machines share. With TREFOIL_KEEP set, the machines stay for the next run.
set -Eeuo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
tree=$here/../../..
dir=${TMPDIR:-/tmp}/tfm-unattended-${TREFOIL_KEEP:-$$}
switch=tfm$(cksum <<<"$dir" | cut -d ' ' -f 1)
export TREFOIL_MACHINES_WITH=ceph-mon,ceph-osd,ceph-mgr,ceph-common,qemu-block-extra,python3-aiosmtpd
export TREFOIL_CONFIG=$dir/client.toml TREFOIL_TENANT=acme

machines() { "$tree/scripts/machines" "$dir" "$@"; }
on() { machines on "$1" <<<"set -eo pipefail; cd; { $2; } </dev/null"; }
manual() { sed -n "/^\`\`\`sh $2\$/,/^\`\`\`/{//!p}" "$tree/docs/operating/$1"; }
# The client is the machines' neighbour, so it outlasts their reboots.
t() { ip netns exec "$switch" "$TREFOIL_BIN" "$@"; }
field() { t "${@:2}" --output json | python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
says() { grep -qE -- "$1" <<<"$("${@:2}" 2>&1)"; }
# The last line of the output is the verdict, but a caller may have captured it.
fail() { echo "$*" >&2; echo "$*"; exit 1; }
await() {
  local began=$SECONDS
  until "$@"; do
    ((SECONDS - began < 400)) || fail "waited in vain for: $*"
    sleep 1
  done
}
guest() { t vm console "$1" <<<"$2" >/dev/null 2>&1; }
host_of() { field 'it["node"][-1]' vm show "$1"; }
boots() { for i in 1 2 3; do on $i 'cat /proc/sys/kernel/random/boot_id'; done; }
is_well() { says 'nothing stands in the way' t node update --all --dry-run && says '^16 pgs: 16 active.clean;' on 1 'ceph pg stat'; }
is_mailed() { says "$1" python3 -m quopri -d "$dir/mail"; }
receive_mail() { ip netns exec "$switch" /usr/bin/python3 -u -m aiosmtpd -n -l 192.0.2.254:2525 >"$dir/mail" & }

# Installs the packages of this tree, or of the tree $packaged.
install_packages() {
  local i
  machines up
  ip -n "$switch" address add 192.0.2.254/24 dev br0
  "${packaged:-$tree}/packaging/debian/build" "$dir/packages"
  for i in 1 2 3; do
    cp "$dir"/packages/*.deb "$here/unattended/ceph.sh" "$dir/$i/root/root"
    on $i "$(manual install.md install-packages)"
    # These machines reach no mirror.
    on $i ': >/etc/apt/sources.list'
  done
}

# Makes a cloud with Ceph on its hosts, and keeps what the first machine has printed in $dir/setup.
install_cloud() {
  local i join step
  install_packages
  join=$(on 1 "$(manual install.md setup)" | tee "$dir/setup" | grep '^trefoil setup --join')
  on 1 'bash ceph.sh keys'
  for i in 2 3; do
    on $i "$join"
    cp "$dir/1/root/root/keyring" "$dir/$i/root/root"
  done
  for step in monitor osd pool; do for i in 1 2 3; do on $i "bash ceph.sh $step"; done; done
  cp "$dir/3/root/etc/trefoil/client.toml" "$dir"
  t tenant create acme
  t storage-pool create fast --fsid "$(on 1 'ceph fsid')" --ceph-pool trefoil --size 99G --wait
}

trap 'echo "failed at line $LINENO: $BASH_COMMAND"' ERR
trap 'jobs -p | xargs -r kill 2>/dev/null || true; [ -n "${TREFOIL_KEEP:-}" ] || machines down' EXIT
