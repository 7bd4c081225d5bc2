#!/bin/sh
# Prints a line for each rule, element, route, address, link and switch of this network namespace: what it is, a tab, and a command
# that undoes it. `repairs.rs` compares two such lists to learn what the agent has set.
set -eu
nft -a -s list ruleset | awk '
  $1 == "table" { table = $2 " " $3; owned = table ~ /_closed$/ }
  owned { next }
  $1 == "table" {
    print table "\tnft delete table " table; print "content of " table "\tnft flush table " table
    print "awake " table "\tnft \"add table " table " { flags dormant; }\""; next
  }
  $1 == "chain" { chain = table " " $2; next }
  $1 == "set" || $1 == "map" { kind = $1; set = $2; next }
  $1 == "elements" && (kind == "map" || set ~ /^group/) { print "elements of " table " " set "\tnft flush " kind " " table " " set }
  $1 == "}" { chain = "" }
  chain && /policy accept/ { print "policy of " chain "\tnft \"add chain " chain " { policy drop; }\"" }
  chain && / # handle / {
    handle = $NF; sub(/^\t*/, ""); sub(/ # handle.*/, "")
    print "rule " chain " " $0 "\tnft " (length($0) % 2 ? "delete rule " chain " handle " handle : "replace rule " chain " handle " handle " accept")
  }'
ip -4 route | awk '{ print "route " $1 "\tip route delete " $1 }'
ip -o address show scope global | awk '{ print "address " $4 "\tip address delete " $4 " dev " $2 }'
ip neighbour show proxy | awk '{ print "proxy " $1 " " $3 "\tip neighbour delete proxy " $1 " dev " $3 }'
bridge fdb | awk '/^00:00:00:00:00:00/ { print "flood " $3 " " $5 "\tbridge fdb delete " $1 " dev " $3 " dst " $5 }'
ip -o link show up | awk '{
  name = $2; sub(/[@:].*/, "", name)
  if (/ master /) print "port " name "\tip link set " name " nomaster"
  # Only the hypervisor can make a tap.
  if (name !~ /^tfn/) print "link " name "\tip link delete " name
  print "up " name "\tip link set " name " down"
}'
cd /proc/sys/net
# A device's switch counts if it differs from that of a new device.
grep -rs '' ipv4/conf ipv6/conf ipv4/neigh/*/proxy_delay netfilter/nf_conntrack_tcp_* | awk -F: '
  { value[$1] = $2 }
  END {
    for (path in value) {
      usual = path; sub(/conf\/[^\/]*/, "conf/default", usual)
      if (path ~ /\/(default|lo|tfn[^\/]*)\/|\/mtu$/ || (path ~ /proxy_delay/ && value[path])) continue
      if (usual != path && value[usual] == value[path] && !(path ~ /forwarding$/ && value[path])) continue
      print "switch " path " " value[path] "\techo " (value[path] ? 0 : path ~ /delay/ ? 80 : 1) " >/proc/sys/net/" path
    }
  }'
