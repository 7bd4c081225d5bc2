#!/bin/sh
# What chains.py runs in its guests. A disk is named by its serial number. `root` is the root disk's 16 MiB behind its partitions.
set -e

# Sets $device, and $first and $sectors to the part of it that the trial uses.
find_disk() {
  device=/dev/vda first=131072 sectors=32768
  [ "$1" != root ] || return 0
  for _ in $(seq 100); do
    for disk in /sys/block/vd*; do
      read -r serial <"$disk/serial" 2>/dev/null || true
      [ "$serial" != "$1" ] || { device=/dev/${disk##*/} first=0; read -r sectors <"$disk/size"; return; }
    done
    sleep 0.2
  done
  echo "there is no disk $1"; return 1
}

# change DISK random|zeros|discard SECTOR COUNT
change() {
  find_disk "$1"
  at=$(((first + $3) * 512)) bytes=$(($4 * 512))
  case $2 in
    discard) blkdiscard -o $at -l $bytes "$device"; return ;;
    random) head -c $bytes /dev/urandom ;;
    zeros) head -c $bytes /dev/zero ;;
  esac >/tmp/bytes
  dd if=/tmp/bytes of="$device" bs=1M seek=$at oflag=seek_bytes,direct conv=notrunc,fsync status=none
}

sums() {
  for name; do
    find_disk "$name"
    dd if="$device" bs=1M skip=$((first / 2048)) count=$((sectors / 2048)) iflag=direct status=none | md5sum
  done
}

# Writes each number to the disks in turn, until `end_count`. It uses no file system, so no freeze holds it up.
count() {
  places=''
  for name; do find_disk "$name"; places="$places $device:$first"; done
  : >/run/counts
  (
    n=0
    while [ -e /run/counts ] && n=$((n + 1)); do
      for place in $places; do echo $n | dd of="${place%:*}" seek="${place#*:}" conv=sync,fsync,notrunc oflag=direct status=none; done
      usleep 30000
    done
    : >/run/counted
  ) </dev/null >/dev/null 2>&1 &
}

end_count() {
  rm /run/counts
  until rm /run/counted 2>/dev/null; do sleep 0.1; done
}
