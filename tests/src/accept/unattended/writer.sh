#!/bin/sh
# Runs in a guest. Writes to its disk in many places, and keeps the longest write in /run/longest, in hundredths of a second.
now() { read -r time _ </proc/uptime; time=${time%.*}${time#*.}; }
echo 0 >/run/longest
n=0
while :; do
  now
  began=$time n=$((n + 1))
  echo $n | dd of=/dev/vdc bs=4096 seek=$((n % 16 * 1024)) conv=sync,fsync 2>/dev/null || echo 99999 >/run/longest
  now
  read -r longest </run/longest
  [ $((time - began)) -le "$longest" ] || echo $((time - began)) >/run/longest
  sleep 0.5
done
