#!/bin/bash
# Cuts the power of a VM's host again and again: in turn of a server with an OSD and a monitor, and of a fourth one without them.
# `installed.sh` sources this file.
# shellcheck disable=SC2154

now_millis() { date +%s%3N; }

# Prints the milliseconds from $1 until the first line of a surviving monitor's log $3 that matches $4, or -1.
ceph_logged() {
  local since at
  since=$(date -d "@${1%???}.${1: -3}" +%FT%T.%6N)
  at=$(awk -v since="$since" -v words="$4" '$1 > since && $0 ~ words { print $1; exit }' "$dir/$2/root/var/log/ceph/$3")
  if [ -n "$at" ]; then echo $(($(date -d "$at" +%s%3N) - $1)); else echo -1; fi
}

# Prints the milliseconds from $1 until the victim first had the status $2.
victim_was() {
  local changes='for r in it["records"] for c in r["changes"]'
  field "min((r['at_millis'] - $1 $changes if r['at_millis'] > $1 and c['after'] == '$2'), default=-1)" vm history victim
}

# Appends the phases of one cut of server $1 to the file $2, as the columns of `failovers` are.
cut_once() {
  local began other=$(($1 % 3 + 1))
  await is_well
  t recovery resume >/dev/null 2>&1 || true
  [ "$(host_of victim)" = "$1" ] || t vm migrate victim --to "rack$1" --wait >&2
  # The guest's write takes the image's lock, as a working guest has it.
  inside victim 'echo written >/marks' >/dev/null
  began=$(now_millis)
  machines unplug "$1"
  await says "^running rack[^$1]" field 'it["status"], it["node"]' vm show victim
  echo "$(victim_was "$began" pending) $(ceph_logged "$began" $other ceph.log 'is new leader')" \
    "$(ceph_logged "$began" $other ceph.log 'osd.[0-9]+ failed')" \
    "$(ceph_logged "$began" $other ceph.audit.log 'blocklist.*finished') $(victim_was "$began" running)" | tee -a "$2" >&2
  machines boot "$1" >&2
}

# Prints the median and the largest of a column, in seconds.
of_column() { cut -d ' ' -f "$2" "$1" | sort -n | awk '{ all[NR] = $1 / 1000 } END { printf "%.1f %.1f", all[int((NR + 1) / 2)], all[NR] }'; }

failovers() {
  local cut seen='' column=0 phase with without
  if [ ! -e "$dir/4" ]; then
    machines reinstall 4
    install_on 4
    on 4 "$(on 1 'trefoil quorum join-command' | grep -m 1 '^trefoil setup --join')" >&2
  fi
  t vm stop writer --wait
  create victim
  rm -f "$dir"/{with,without}-ceph
  for cut in $(seq "${CUTS:-20}"); do
    cut_once $((cut % 3 + 1)) "$dir/with-ceph"
    cut_once 4 "$dir/without-ceph"
  done
  t vm delete victim >&2
  t vm start writer --wait
  await answers writer back
  start_writer
  for phase in lost election 'OSD down' fenced running; do
    column=$((column + 1))
    seen+="$phase $(of_column "$dir/with-ceph" $column | tr ' ' /); "
  done
  with=$(of_column "$dir/with-ceph" 5) without=$(of_column "$dir/without-ceph" 5)
  awk -v seen="median/worst, s: ${seen}without Ceph's daemons ${without/ //}" '{
    printf "%.2f and %.2f times; %s\n", $1 / $3, $2 / $4, seen; exit !($1 / $3 <= 1.3 && $2 / $4 <= 1.8) }' <<<"$with $without"
}

# Drops all that server $1 sends from or to Trefoil's ports, and leaves Ceph's alone. $2 is `add` or `del`.
management_rule() {
  local end
  for end in sport dport; do ip -n "$switch-$1" rule "$2" $end 7470-7480 blackhole; done
}

# Cuts only the management traffic of a server, until its lease has long ended. Server 3 is off in the second half.
management_cuts() {
  local cut host began
  began=$(now_millis)
  for cut in $(seq 10); do
    host=$((cut % 2 + 1))
    if ((cut == 6)); then
      machines unplug 3
      await says '2 up' on 1 'ceph osd stat'
    fi
    management_rule $host add
    # Without a majority no loss is recorded, so the time stands for it.
    if ((cut < 6)); then await says "rack$host .*lost" t node list; else sleep 10; fi
    management_rule $host del
    await says "rack$host +up" t node list
  done
  [ "$(ceph_logged "$began" 1 ceph.log 'failed .*host=rack[12]')" = -1 ] || fail 'a living OSD was marked down'
  machines boot 3
  echo 'none'
}
