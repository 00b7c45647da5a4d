# Makes an image of a root file system, in an empty working directory that has the agent's unit.
#
#   assemble.sh FORMAT DISK ROOT PROGRAM OUT
#
# DISK is the name of the disk's file in the directory OUT, and empty for machines that boot by network.
set -eu
format=$1 disk=$2 source=$3 program=$4 out=$5
PATH=$PATH:/usr/sbin:/sbin
umask 022

fail() {
  echo "$*" >&2
  exit 1
}

# need FILE_OR_PROGRAM PACKAGE
need() {
  command -v "$1" >/dev/null || [ -e "/$1" ] || missing="${missing:-} $2"
}
[ "$(id -u)" = 0 ] || need fakeroot fakeroot
if [ -z "$disk" ]; then
  need cpio cpio
  need zstd zstd
else
  need mke2fs e2fsprogs
  need sfdisk fdisk
  need mformat mtools
  need qemu-img qemu-utils
  need usr/lib/grub/i386-pc/boot.img grub-pc-bin
  need usr/lib/grub/x86_64-efi/linux.mod grub-efi-amd64-bin
fi
[ -z "${missing:-}" ] || fail "programs are missing on this computer; on Debian: apt install$missing"

# The files must keep their owners.
[ "$(id -u)" = 0 ] || exec fakeroot sh "$0" "$@"

mkdir root
root=$(realpath root)
trap 'chmod -R u+rwX "$root"; rm -rf --one-file-system "$root"' EXIT
unpack() {
  set -- tar -x -p --numeric-owner --anchored --exclude='./dev/*' --exclude='dev/*' -C root "$@"
  if [ -d "$source" ]; then
    tar -c --numeric-owner --xattrs --one-file-system -C "$source" . | "$@"
  else
    "$@" -f "$source"
  fi
}
if [ -z "${FAKEROOTKEY:-}" ]; then
  unpack --xattrs --xattrs-include=security.capability
else
  # Under fakeroot, a file that tar creates for its extended attributes loses its type. So the files come first.
  unpack
  unpack --xattrs --xattrs-include=security.capability --overwrite
fi

# Prints the path of a file of the root. A link in there must not lead us to the files of this computer.
inside() {
  directory=$(realpath -m "root/$(dirname "$1")")
  case $directory/ in
    "$root"/*) echo "$directory/$(basename "$1")" ;;
    *) fail "/$(dirname "$1") of the root file system is a link that leads out of it; make the link relative" ;;
  esac
}
remove() {
  for name; do
    file=$(inside "$name")
    rm -rf "$file"
  done
}
# put FILE [MODE] < CONTENT
put() {
  remove "$1"
  mkdir -p "$(dirname "$file")"
  cat >"$file"
  chmod "${2:-644}" "$file"
}
# link FILE TARGET
link() {
  remove "$1"
  mkdir -p "$(dirname "$file")"
  ln -s "$2" "$file"
}
has() {
  file=$(inside "$1") || exit
  [ -f "$file" ] && [ ! -L "$file" ]
}

has lib/systemd/systemd || has usr/lib/systemd/systemd || fail "the root file system has no systemd"
has lib/systemd/system/systemd-networkd.service || fail "the root file system has no systemd-networkd"
has lib/systemd/system/systemd-udevd.service || fail "the root file system has no udev"
kernel=$(inside boot/kernel)
boot=$(dirname "$kernel")
version=$(find "$boot" -maxdepth 1 -type f -name 'vmlinuz-*' -printf '%f\n' 2>/dev/null | sort -V | tail -n 1 | cut -d - -f 2-)
case $version in
  "" | *[!A-Za-z0-9._+~-]*) fail "the root file system has no kernel /boot/vmlinuz-VERSION" ;;
esac
cp "$boot/vmlinuz-$version" "$out/kernel"

# Nothing that tells machines apart, and no secret of one, may be in the image.
for kind in dsa ecdsa ed25519 rsa; do
  remove "etc/ssh/ssh_host_${kind}_key" "etc/ssh/ssh_host_${kind}_key.pub"
done
remove etc/hostname etc/icefield var/lib/icefield var/lib/cloud var/lib/dbus/machine-id
remove var/lib/systemd/random-seed var/lib/systemd/credential.secret
put etc/machine-id 444 </dev/null

units=etc/systemd/system
put usr/local/bin/icefield 755 <"$program"
put $units/icefield-agent.service <icefield-agent.service
link $units/multi-user.target.wants/icefield-agent.service ../icefield-agent.service
if [ -d time ]; then
  has usr/sbin/chronyd || has usr/bin/chronyd || fail "the root file system has no chrony, which its base's time needs"
  for own in $(cd time && find -- * -type f); do
    put "etc/$own" <"time/$own"
    case $own in *.service) link "$units/multi-user.target.wants/${own##*/}" "../${own##*/}" ;; esac
  done
fi
link $units/multi-user.target.wants/systemd-networkd.service /lib/systemd/system/systemd-networkd.service
link $units/sockets.target.wants/systemd-networkd.socket /lib/systemd/system/systemd-networkd.socket
link $units/network-online.target.wants/systemd-networkd-wait-online.service /lib/systemd/system/systemd-networkd-wait-online.service
put $units/systemd-networkd-wait-online.service.d/icefield.conf <<'END'
# An interface may get its address only from the seed, which is read after this.
[Service]
ExecStart=
ExecStart=-/lib/systemd/systemd-networkd-wait-online --any --timeout=20
END
put etc/systemd/network/90-icefield-dhcp.network <<'END'
# Every interface that the seed gives no address.
[Match]
Type=ether
Kind=!*

[Network]
DHCP=yes
END
put etc/systemd/network/10-icefield-unmanaged.network <<'END'
# The agent configures the interfaces of the cluster network.
[Match]
Name=ice-*

[Link]
Unmanaged=yes
END
put etc/systemd/networkd.conf.d/icefield.conf <<'END'
# Otherwise a restart of networkd would delete the agent's routes.
[Network]
ManageForeignRoutes=no
END
put $units/ssh.service.d/icefield.conf <<'END'
# A seed that many machines share has no host key.
[Service]
ExecStartPre=
ExecStartPre=/bin/sh -c 'test -e /etc/ssh/ssh_host_ed25519_key || ssh-keygen -q -t ed25519 -N "" -f /etc/ssh/ssh_host_ed25519_key'
END
put $units/serial-getty@.service.d/icefield.conf <<'END'
# The seed of a virtual machine on the operator's own computer opens a root shell here.
[Service]
EnvironmentFile=-/run/icefield-console
ExecStart=
ExecStart=-/sbin/agetty $ICEFIELD_LOGIN --keep-baud 115200,57600,38400,9600 - $TERM
END

options="console=tty0 console=ttyS0,115200 net.ifnames=0"
if has etc/kernel/cmdline; then
  own=$(head -c 1024 "$file" | tr -s '[:space:]' ' ')
  case $own in
    *[!A-Za-z0-9\ ._,:=/+@-]*) fail "/etc/kernel/cmdline of the root file system has a sign that the boot loader would misread" ;;
  esac
  options="$options ${own% }"
fi
if [ -z "$disk" ]; then
  # The whole system is the initrd. A disk with the label `icefield` keeps the node's identity and volumes.
  put etc/fstab </dev/null
  put $units/icefield-state.service <<'END'
# With a line in fstab instead, the agent would not start on a machine without that disk.
[Unit]
Description=The disk with Icefield's state, if there is one
After=systemd-udev-trigger.service
Before=icefield-agent.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=-udevadm settle
ExecStart=/bin/sh -c 'disk=/dev/disk/by-label/icefield; test ! -e $$disk || mount -o X-mount.mkdir $$disk /var/lib/icefield'
END
  link $units/icefield-agent.service.requires/icefield-state.service ../icefield-state.service
  link init /lib/systemd/systemd
  remove boot
  (cd root && find . -print0 | sort -z | cpio -0 -o -H newc --quiet -O ../initrd)
  zstd -q -T0 --rm initrd -o "$out/initrd"
  echo "$options" >"$out/cmdline"
  chmod 644 "$out"/*
  exit
fi

initrd=initrd.img-$version
has "boot/$initrd" || initrd=initramfs-$version.img
has "boot/$initrd" || fail "the root file system has no initrd for the kernel $version"
cp "$boot/$initrd" "$out/initrd"
options="root=LABEL=icefield-root ro $options"
echo "$options" >"$out/cmdline"

# The image is as small as it can be. At boot, its last partition grows to the size of the machine's disk.
put etc/fstab <<'END'
LABEL=icefield-root / ext4 defaults,x-systemd.growfs 0 1
END
put etc/repart.d/50-root.conf <<'END'
[Partition]
Type=root
END

# Sizes are in MiB. The partition for BIOS is at 1, that for UEFI at 2, and the root at 42.
used=$(du -s -m root | cut -f 1)
size=$((42 + used * 5 / 4 + 256 + 1))
# Google takes whole GiB only.
[ "$format" != google ] || size=$(((size + 1023) / 1024 * 1024))
truncate -s "${size}M" disk.raw
sfdisk -q disk.raw <<END
label: gpt
start=1MiB, size=1MiB, type=21686148-6449-6E6F-744E-656564454649
start=2MiB, size=40MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B
start=42MiB, size=$((size - 43))MiB, type=4F68BCE3-E8CD-4DB1-96E7-FBCAF984B709
END
# Older versions of GRUB and of e2fsck do not know the two features.
features=^metadata_csum_seed
mke2fs -q -n -F -O ^orphan_file disk.raw >/dev/null 2>&1 && features=$features,^orphan_file
mke2fs -q -F -t ext4 -T default -b 4096 -O "$features" -L icefield-root -E offset=$((42 << 20)) -d root disk.raw "$((size - 43))M"

cat >grub.cfg <<END
search.fs_label icefield-root root
linux (\$root)/boot/vmlinuz-$version $options
initrd (\$root)/boot/$initrd
boot
END
modules="part_gpt ext2 search_label linux boot"
grub-mkimage -O x86_64-efi -c grub.cfg -p /boot/grub -o BOOTX64.EFI $modules efi_gop
truncate -s 40M esp
mformat -i esp -F ::
mmd -i esp ::EFI ::EFI/BOOT
mcopy -i esp BOOTX64.EFI ::EFI/BOOT/
dd if=esp of=disk.raw bs=1M seek=2 conv=notrunc,sparse status=none

# grub-install needs a block device, so its work is done here: the boot sector gets the number of GRUB's first sector (2048) at
# byte 92, and that sector the number of the next one at byte 500.
grub-mkimage -O i386-pc -c grub.cfg -p /boot/grub -o core.img $modules biosdisk
dd if=/usr/lib/grub/i386-pc/boot.img of=disk.raw bs=440 count=1 conv=notrunc status=none
dd if=core.img of=disk.raw bs=1M seek=1 conv=notrunc status=none
printf '\000\010' | dd of=disk.raw bs=1 seek=92 conv=notrunc status=none
printf '\001\010' | dd of=disk.raw bs=1 seek=$(((1 << 20) + 500)) conv=notrunc status=none

convert() {
  qemu-img convert -f raw "$@" disk.raw "$out/$disk"
}
case $format in
  qcow2 | openstack) convert -O qcow2 ;;
  raw) mv disk.raw "$out/$disk" ;;
  amazon) convert -O vpc -o force_size=on ;;
  azure) convert -O vpc -o subformat=fixed,force_size=on ;;
  vmware) convert -O vmdk -o subformat=streamOptimized ;;
  google) tar -c -z --sparse --format=oldgnu -f "$out/$disk" disk.raw ;;
esac
chmod 644 "$out"/*
