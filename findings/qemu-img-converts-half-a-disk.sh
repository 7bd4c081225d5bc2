#!/bin/bash
# qemu-img 7.2 (Debian 12): a VMDK or VDI whose download broke off is converted without a word and with status 0; the missing part becomes
# zeros. For the VDI, `qemu-img check` finds no error either. VHD and VHDX are refused. Compare the offsets of `qemu-img map` with the
# length of the file.
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"
command -v qemu-img >/dev/null || apt-get -qy install qemu-utils >/dev/null
qemu-img --version | sed -n 1p

head -c 4M /dev/urandom >disk
for format in vmdk vdi vpc vhdx; do
  qemu-img convert -f raw -O $format disk half.$format
  truncate -s $(($(stat -c %s half.$format) / 2)) half.$format
  if ! qemu-img convert -f $format -O raw half.$format back 2>/dev/null; then echo "$format refused"
  elif cmp -s disk back; then echo "$format whole"
  else echo "$format damaged"; fi
done | tee seen
qemu-img check -f vdi half.vdi || { echo "CHANGED"; exit 1; }
[ "$(tr '\n' ' ' <seen)" = "vmdk damaged vdi damaged vpc refused vhdx refused " ] || { echo "CHANGED"; exit 1; }
echo "half a VMDK or VDI is converted as if it were whole"
