#!/bin/bash
# What the stories with an off-site store share. Their argument is the bucket's port.
# shellcheck source=tests/src/accept/machines.sh
. "$(dirname "$0")/../machines.sh"
port=$1 safe=$PWD

tell() { echo "== $*"; }
by_manual() { on 1 "$(manual offsite.md "$1" | sed 's,https://s3.example.org,http://192.0.2.254:9000,')"; }
reach_the_bucket() {
  ip netns exec "$switch" socat TCP-LISTEN:9000,bind=192.0.2.254,fork EXEC:"nsenter --net=/proc/$$/ns/net socat - TCP\:127.0.0.1\:$port" &
  echo "$NETRC_LINE" >"$dir/1/root/root/netrc"
  cp "$safe/recovery.key" "$dir/1/root/root"
}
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
shop_answers() { says '^ok' ip netns exec "$switch" curl -sm 3 --noproxy '*' 192.0.2.100; }
restore_site() {
  local i join
  join=$(by_manual offsite-restore | grep '^trefoil setup --join')
  for i in 2 3; do on $i "$join"; done
  cp "$dir/3/root/etc/trefoil/client.toml" "$dir"
  by_manual offsite-map
  by_manual offsite-settle | sed 's/^/==   /'
}
