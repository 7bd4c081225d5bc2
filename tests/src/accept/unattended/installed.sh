#!/bin/bash
# One story on three machines that are installed by the manual, each with a controller, real guests, and a part of Ceph.
#   installed.sh update|refusals|drills|stall|failovers|management|load|poweroff|blackout|room|shell
# The last line says what was seen. Status 3: skipped.
# shellcheck source=tests/src/accept/machines.sh
. "$(dirname "$0")/../machines.sh"
# shellcheck source=tests/src/accept/unattended/failovers.sh
. "$here/unattended/failovers.sh"

install_all() {
  install_packages
  set_up_cloud
  t receiver create ops --mail ops@example.org --smtp 'smtp://192.0.2.254:2525?tls=none'
  create writer
  t volume create data 64M --wait
  t volume attach data writer --wait
  start_writer
  sleep 10
  touch "$dir/installed"
}

update() {
  local before calls began=$SECONDS waited failed
  before=$(boots)
  longest >/dev/null
  while sleep 0.5; do t parameter set time "$SECONDS" >/dev/null && echo ok || echo failed; done >"$dir/calls" &
  calls=$!
  t node update --all --wait
  kill $calls
  waited=$(longest) failed=$(grep -c failed "$dir/calls" || true)
  ! grep -qF "$before" <<<"$(boots)" || fail 'a host was not rebooted'
  ! says noout on 1 'ceph osd dump' || fail 'noout is left'
  says 'set-group.*noout' on 1 'cat /var/log/ceph/ceph.audit.log' || fail 'noout was never set'
  ! says cordoned t node list || fail 'a cordon is left'
  await is_mailed 'The update is done'
  ! is_mailed node-lost || fail 'a planned reboot was mailed as a loss'
  local seen
  seen="$((SECONDS - began)) s; the guest ran on; $failed of $(wc -l <"$dir/calls") calls failed; its longest write took ${waited}0 ms"
  ((failed == 0 && waited <= 1000)) || fail "$seen"
  echo "$seen"
}

refusals() {
  local before key=/var/lib/trefoil/agent/pools/ceph/maintenance.key
  before=$(boots)
  on 1 'systemctl stop trefoil-controller'
  for verb in reboot maintenance; do says 'no majority' t node $verb rack2; done
  on 1 'systemctl start trefoil-controller; systemctl stop ceph-osd@0'
  await says storage-pool-degraded t alert list
  says 'OSDs may not stop' t node reboot rack2
  on 2 "mv $key ."
  says "not all of Ceph's OSDs are up" t node reboot rack2
  on 2 "mv maintenance.key $key"
  on 1 'systemctl start ceph-osd@0'
  await is_well
  on 1 'systemctl stop ceph-mon@rack1'
  await says 'a monitor down' t alert list
  says 'monitor may not stop' t node reboot rack2
  on 1 'systemctl start ceph-mon@rack1; echo "deb file:/nowhere none main" >/etc/apt/sources.list'
  says 'update failed: .*nowhere' t node update rack1 --wait
  on 1 ': >/etc/apt/sources.list'
  await is_mailed run-failed
  [ "$(boots)" = "$before" ]
  echo '0 reboots: refused for a controller, an OSD (with and without the second key) and a monitor; stopped by a failed update'
}

allow_drills() {
  local i
  grep -q drills "$dir/1/root/var/lib/trefoil/agent/agent.toml" || {
    says 'allows no drills' t drill run leader-kill --live
    for i in 1 2 3; do on $i 'sed -i "1i drills = true" /var/lib/trefoil/agent/agent.toml; systemctl restart trefoil-agent'; done
  }
}

drills() {
  local drill client run other
  allow_drills
  create victim
  [ "$(host_of victim)" != "$(host_of writer)" ] || t vm migrate victim --wait
  other=rack$(host_of victim)
  for drill in leader-kill controller-partition "agent-hang --node $other" "node-power --node $other"; do
    await is_well
    # shellcheck disable=SC2086
    ip netns exec "$switch" "$TREFOIL_BIN" drill run $drill --live &
    client=$!
    await says 'running .*: fault' t node runs
    kill -KILL $client
    run=$(field 'it["runs"][0]["id"]' node runs)
    t node runs "$run" --wait
    await is_mailed "Drill ${drill%% *}: passed"
  done
  t vm delete victim
  echo 'all four passed, and were mailed'
}

# Cuts the power of the victim's host. Prints the writer's stall, and the time until the victim has booted elsewhere.
cut_power() {
  local host began
  await is_well
  [ "$(host_of victim)" != "$(host_of writer)" ] || t vm migrate victim --wait >&2
  host=$(host_of victim)
  longest >/dev/null
  machines unplug "$host"
  began=$SECONDS
  await says "^running rack[^$host]" field 'it["status"], it["node"]' vm show victim
  await says TREFOIL-READY t vm console victim --log
  began=$((SECONDS - began))
  echo "$(longest) $began $host"
  machines boot "$host" >&2
}

stall() {
  local usual tuned seen
  # `setup` has made these settings.
  on 1 "$(manual ceph.md quick-ceph | awk '{ print "ceph config rm", $4, $5 }')"
  create victim
  read -ra usual <<<"$(cut_power)"
  on 1 "$(manual ceph.md quick-ceph)"
  read -ra tuned <<<"$(cut_power)"
  t vm delete victim
  seen="stall ${usual[0]}0 ms, booted again after ${usual[1]} s (rack${usual[2]}); with the settings ${tuned[0]}0 ms and ${tuned[1]} s (rack${tuned[2]})"
  ((tuned[0] <= 1500)) || fail "$seen"
  echo "$seen"
}

poweroff() {
  local host began
  create victim
  inside victim 'echo kept >/marks' >/dev/null
  host=$(host_of victim)
  machines off "$host"
  began=$SECONDS
  await says "^running rack[^$host]" field 'it["status"], it["node"]' vm show victim
  began=$((SECONDS - began))
  await is_mailed node-lost
  [ "$(inside victim 'cat /marks')" = kept ] || fail 'a flushed write is gone'
  machines boot "$host"
  t vm delete victim
  ((began <= 30)) || fail "after $began s"
  echo "after $began s, with its data; mailed"
}

statuses() { field '*sorted(vm["name"] + ":" + vm["status"] for vm in it["vms"])' vm list; }
are_as() { [ "$(statuses)" = "$1" ]; }

# As a UPS does it: each server gets its signal, and none waits for another.
blackout() {
  local gap i vm marks='' before began pids seen=''
  for vm in one two idle; do create $vm; done
  t vm stop idle --wait
  before=$(statuses)
  for gap in 0 10 60; do
    await is_well
    marks+=" gap$gap" pids=() began=$SECONDS
    for vm in one two writer; do inside $vm "echo gap$gap >>/marks" >/dev/null; done
    for i in 1 2 3; do
      (sleep $(((i - 1) * gap)) && machines off $i) &
      pids+=($!)
    done
    for i in "${pids[@]}"; do wait "$i"; done
    seen+="$gap s apart: off after $((SECONDS - began)) s, " began=$SECONDS
    for i in 1 2 3; do machines boot $i; done
    await are_as "$before"
    for vm in one two writer; do
      [ " $(inside $vm 'cat /marks')" = "$marks" ] || fail "$gap s apart: $vm has lost a flushed write"
    done
    seen+="back after $((SECONDS - began)) s; "
    start_writer
  done
  for vm in one two idle; do t vm delete $vm >&2; done
  echo "${seen}no write is lost"
}

farewells() { cat "$dir"/?/root/var/lib/trefoil/agent/vms/*/console.log | grep -ac TREFOIL-SHUTDOWN || true; }

# One command switches the room off, first with all servers and then with a dead one.
room() {
  local alive i vm before began farewells seen=''
  for vm in one two idle; do create $vm; done
  t vm stop idle --wait
  before=$(statuses)
  for alive in '1 2 3' '1 2'; do
    await is_well
    if [ "$alive" = '1 2' ]; then
      machines unplug 3
      await says 'rack3 .*lost' t node list
      await are_as "$before"
    fi
    for vm in one two writer; do inside $vm "echo ${alive// /} >/marks" >/dev/null; done
    began=$SECONDS farewells=$(farewells)
    says '"forced_vms": \[\]' t node shutdown --all --output json || fail "$last_output"
    [ "$alive" = '1 2 3' ] || grep -q 'rack3 is left as it is' <<<"$last_output" || fail "$last_output"
    for i in $alive; do machines gone "$i"; done
    (($(farewells) == farewells + 3)) || fail "servers $alive: not every guest has shut down"
    seen+="servers $alive: off after $((SECONDS - began)) s, " began=$SECONDS
    for i in $alive; do machines boot "$i"; done
    await are_as "$before"
    for vm in one two writer; do [ "$(inside $vm 'cat /marks')" = "${alive// /}" ] || fail "$vm has lost a write"; done
    seen+="back after $((SECONDS - began)) s; "
  done
  machines boot 3
  start_writer
  for vm in one two idle; do t vm delete $vm >&2; done
  echo "${seen}each guest shut down, and the same ones run"
}

# The machines share this one's CPUs, so a host is made small: its guests get one CPU, on which the writer comes last.
load() {
  local host began vm pid
  host=$(host_of writer)
  create hog
  [ "$(host_of hog)" = "$host" ] || t vm migrate hog --to "rack$host" --wait
  t setting set rebalance auto
  guest hog 'while :; do timeout 1 yes >/dev/null; sleep 2; done &'
  for vm in hog writer; do
    pid=$(on "$host" "cat /run/libvirt/qemu/*-$(field 'it["id"]' vm show $vm).pid")
    on "$host" "taskset -ap 1 $pid"
  done
  on "$host" "chrt -a --idle -p 0 $pid"
  # A kernel that groups tasks by session applies that policy only within the guest's own group.
  on "$host" "[ ! -e /proc/$pid/autogroup ] || echo 19 >/proc/$pid/autogroup"
  began=$SECONDS
  until [ "$(host_of hog)" != "$(host_of writer)" ]; do
    ((SECONDS - began <= 360)) || fail "no move: $(t vm top)"
    sleep 10
  done
  echo "after $((SECONDS - began)) s: $({ t vm history writer --output json; t vm history hog --output json; } | grep -o 'rack. used [^"]*' | tail -n 1)"
  t vm delete hog >&2
}

# Gives the console one name with the address of each controller, as web-console.md does.
name_console() {
  local i unit=/etc/systemd/system/trefoil-controller.service.d
  # Of the addresses in /etc/hosts, Chromium takes only the first.
  echo 'nameserver 192.0.2.254' >"$dir/resolv.conf"
  ip netns exec "$switch" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file --no-resolv --no-hosts --local=/test/ \
    --host-record=cloud.test,192.0.2.{1,2,3} >&2 &
  for i in 1 2 3; do
    [ ! -e "$dir/$i/root$unit/name.conf" ] || continue
    mkdir -p "$dir/$i/root$unit"
    printf '[Service]\nEnvironment=TREFOIL_HTTP=[::]:7443 TREFOIL_HTTP_URL=https://cloud.test:7443\n' >"$dir/$i/root$unit/name.conf"
    on $i 'systemctl daemon-reload; systemctl restart trefoil-controller'
    await is_well
  done
}

# Runs each line of its input, for a story in another language. A line with a dot ends each answer.
shell() {
  local line
  while read -r line; do
    eval "$line" </dev/null
    printf '\n.\n'
  done
}

[ -e "$dir/installed" ] || install_all
receive_mail
await is_well
case $1 in
  update) update ;;
  refusals) refusals ;;
  drills) drills ;;
  stall) stall ;;
  failovers) failovers ;;
  management) management_cuts ;;
  load) load ;;
  poweroff) poweroff ;;
  blackout) blackout ;;
  room) room ;;
  shell) shell ;;
  *) fail "no story $1" ;;
esac
