#!/bin/bash
# Builds a Debian image from packages, laid out as Debian's "genericcloud" images are: GPT, GRUB for BIOS and UEFI, netplan,
# cloud-init and SSH, with the QEMU guest agent. Nothing of Trefoil is in it. Needs root, but no loop device.
#
#   image/debian.sh bookworm|trixie      prints the path of the image, which stays in the cache
set -euo pipefail
export PATH=$PATH:/usr/sbin:/sbin MTOOLS_SKIP_CHECK=1 LC_ALL=C
suite=${1:?usage: image/debian.sh bookworm|trixie}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/trefoil/guest
out=$cache/debian-$suite-$(cksum <"$0" | cut -d ' ' -f 1).qcow2
[ ! -e "$out" ] || exec echo "$out"
echo "Debian $suite is installed into an image: some minutes" >&2
mkdir -p "$cache"
work=$(mktemp -d "$cache/building.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"

packages=(linux-image-cloud-amd64 grub-{pc,efi-amd64}-bin systemd-{sysv,resolved} udev dbus netplan.io iproute2 cloud-init
  cloud-guest-utils e2fsprogs fdisk openssh-server qemu-guest-agent sudo zstd)
unshare --mount mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --include="${packages[*]}" "$suite" root >&2

# Each machine makes these for itself.
rm -f root/etc/ssh/ssh_host_* root/var/lib/dbus/machine-id
: >root/etc/machine-id
echo localhost >root/etc/hostname
echo '127.0.0.1 localhost' >root/etc/hosts
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
echo 'LABEL=root / ext4 rw,discard 0 1' >root/etc/fstab
# QEMU 7.2's emulation of cmpxchg16b can put garbage into the flags, which crashes the kernel.
install -Dm644 /dev/stdin root/boot/grub/grub.cfg <<'END'
linux /vmlinuz root=LABEL=root ro console=ttyS0,115200 clearcpuid=cx16
initrd /initrd.img
boot
END
for platform in i386-pc:biosdisk x86_64-efi:efi_gop; do
  chroot root grub-mkimage -O "${platform%:*}" -p '(hd0,gpt1)/boot/grub' "${platform#*:}" part_gpt ext2 normal linux >"${platform%:*}"
done

truncate -s 2G disk
sfdisk -q --no-tell-kernel disk <<'END'
label: gpt
disk1 : start=64MiB, size=1980MiB, type=L
disk14 : start=1MiB, size=3MiB, type=21686148-6449-6E6F-744E-656564454649
disk15 : start=4MiB, size=60MiB, type=U
END
mke2fs -q -t ext4 -L root -E offset=$((64 << 20)),nodiscard -d root -F disk 1980M >&2
mkfs.vfat -C esp $((60 << 10)) >/dev/null
mmd -i esp ::EFI ::EFI/BOOT
mcopy -i esp x86_64-efi ::EFI/BOOT/BOOTX64.EFI
put() { dd of=disk bs=64k seek="$1" oflag=seek_bytes conv=notrunc status=none; }
put $((4 << 20)) <esp
# GRUB's boot sector names the first sector of its core, 2048, and that one names the next.
head -c 440 root/usr/lib/grub/i386-pc/boot.img | put 0
put $((1 << 20)) <i386-pc
printf '\x00\x08' | put 92
printf '\x01\x08' | put $(((1 << 20) + 500))
qemu-img convert -f raw -O qcow2 disk image
mv image "$out"
echo "$out"
