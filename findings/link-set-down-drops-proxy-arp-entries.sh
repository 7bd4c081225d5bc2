#!/bin/bash
# Linux 7.3, iproute2 6.1.0 (Debian 12): an interface that is set down and up again keeps its IPv4 address, but loses its proxy ARP
# entries. A host that answers for a floating IP by such an entry is silent afterwards. Add the entries again when the link is back.
# A lost carrier alone keeps them. Needs root.
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"
(apt-get -q download iproute2=6.1.0-3 libbpf1 libelf1 libmnl0 libcap2 libbsd0 libmd0 libxtables12 libtirpc3 libdb5.3 libselinux1 libpcre2-8-0 \
  zlib1g) >/dev/null 2>&1
for package in *.deb; do dpkg -x "$package" root; done
export LD_LIBRARY_PATH=$work/root/usr/lib/x86_64-linux-gnu:$work/root/lib/x86_64-linux-gnu
export ip=$work/root/bin/ip
"$ip" -V; uname -sr

cat >flap.sh <<'S'
set -e
count() { echo "$1: addresses $("$ip" -4 -o address show dev uplink | wc -l), proxy entries $("$ip" neighbour show proxy dev uplink | wc -l)"; }
"$ip" link add name uplink type veth peer name switch
"$ip" link set dev uplink up
"$ip" link set dev switch up
"$ip" address add 192.0.2.2/24 dev uplink
"$ip" neighbour add proxy 192.0.2.50 dev uplink
count "at first"
"$ip" link set dev switch down
sleep 2
"$ip" link set dev switch up
count "after the carrier was lost"
"$ip" link set dev uplink down
"$ip" link set dev uplink up
count "after down and up"
S
unshare --net sh flap.sh | tee seen
[ "$(grep -o '[0-9]' seen | tr -d '\n')" = 111110 ] || { echo "CHANGED"; exit 1; }
echo "down and up kept the address and dropped the proxy entry"
