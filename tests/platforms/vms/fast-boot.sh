# Spares the emulator work when it boots the Debian in the current directory. Running this again changes nothing,
# because another test may be reading the files.
trigger=etc/systemd/system/systemd-udev-trigger.service.d
[ ! -e $trigger/fast.conf ] || exit 0

# Services that have nothing to do.
masks=$(printf 'systemd.mask=%s ' modprobe@.service ldconfig.service systemd-hwdb-update.service \
  systemd-journal-catalog-update.service timers.target getty-static.service getty@tty1.service)
# With random addresses, the emulator translates every program anew at each of its starts.
echo "${masks}modprobe.blacklist=ata_piix,ata_generic cryptomgr.notests mitigations=off init_on_alloc=0 norandmaps quiet" \
  >etc/kernel/cmdline

# udev handles hundreds of devices twice, in the initrd and in the system. The machines need only their disks, their network, their
# power button and their console.
overlay=$(mktemp -d)
chmod 755 "$overlay"
mkdir -p "$overlay/scripts/init-top"
sed '/--type=subsystems/d; s/--type=devices/& -s pci -s virtio -s block/' usr/share/initramfs-tools/scripts/init-top/udev \
  >"$overlay/scripts/init-top/udev"
chmod +x "$overlay/scripts/init-top/udev"
# The kernel unpacks one archive after the other.
(cd "$overlay" && find . | cpio -o -H newc --quiet | zstd) >>"$(ls boot/initrd.img-*)"
rm -r "$overlay"
mkdir $trigger
cat >$trigger/fast.conf <<END
[Service]
ExecStart=
ExecStart=udevadm trigger --action=add -s pci -s virtio -s block -s net -s input
ExecStart=udevadm trigger --action=add -s acpi -s tty -y LNXPWRBN:00 -y ttyS0
END
