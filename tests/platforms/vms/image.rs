//! The disk from which guests boot: Debian with systemd, Podman, a network, the program `icefield`, and a root shell for the tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::debian::{self, Release};
use super::run;

/// The packages besides the essential ones. Most tests have the same, because installing them takes minutes.
pub(crate) const PACKAGES: &str =
    "kmod,systemd-sysv,udev,podman,crun,netavark,nftables,conntrack,wireguard-tools,slirp4netns,uidmap,catatonit";

/// A disk that was never booted, and its kernel.
pub(crate) struct Image {
    pub(crate) kernel: PathBuf,
    pub(crate) disk: PathBuf,
}

/// Copies Debian's files to the directory `root`, adds the rest, and writes all to the file `disk`.
const MAKE: &str = r#"
cp -a "$DEBIAN" root
cp -a "$(find "$KERNEL" -path '*/lib/modules')" root/usr/lib/modules
cp "$ICEFIELD" root/usr/local/bin/icefield
[ ! -d extra ] || cp -r extra/. root

# Whoever connects to port 9 is root. Only the test's own network leads there.
cat > root/etc/systemd/system/shell.socket <<END
[Socket]
ListenStream=9
Accept=yes
END
cat > root/etc/systemd/system/shell@.service <<END
[Service]
ExecStart=-/bin/sh
StandardInput=socket
END

# Without this, the network counts as online only after a search for IPv6 routers.
mkdir -p root/etc/systemd/network/70-eth0.network.d
cat > root/etc/systemd/network/70-eth0.network.d/fast.conf <<END
[Network]
IPv6AcceptRA=no
LinkLocalAddressing=no
END
# The number in the name of the generated file depends on systemd's version.
ln -s 70-eth0.network.d root/etc/systemd/network/90-eth0.network.d

# Only the network card needs udev, and handling all devices slows each boot. 0x1af4 is the vendor of virtio devices.
mkdir root/etc/systemd/system/systemd-udev-trigger.service.d
cat > root/etc/systemd/system/systemd-udev-trigger.service.d/fast.conf <<END
[Service]
ExecStart=
ExecStart=udevadm trigger --action=add --subsystem-match=pci --subsystem-match=virtio --attr-match=vendor=0x1af4
END

chroot root sh -e <<END
depmod "$(ls root/usr/lib/modules)"
systemctl add-wants sockets.target shell.socket
systemctl enable systemd-networkd systemd-network-generator
# Nobody logs in at the console, and nothing is due in the minutes that the machine lives.
systemctl mask getty.target timers.target
# These would only repeat what the installation of the packages has done.
systemctl mask ldconfig systemd-hwdb-update systemd-journal-catalog-update
# Each of these takes the emulator seconds at every start, and has nothing to do.
systemctl mask podman.socket podman.service podman-auto-update podman-restart modprobe@.service e2scrub_reap
rm /lib/systemd/system-generators/*
END

mke2fs -q -t ext4 -d root disk 4G
cp "$KERNEL"/boot/vmlinuz-* kernel
rm -r root
"#;

impl Image {
    /// Creates the image in a directory. If that has a directory `extra`, its files are added.
    pub(crate) fn create(directory: &Path) -> Self {
        Self::with_packages(directory, PACKAGES)
    }

    /// Like [`create`](Self::create), with other packages, separated by commas.
    pub(crate) fn with_packages(directory: &Path, packages: &str) -> Self {
        Self::of(Release::Host, directory, packages)
    }

    /// Like [`with_packages`](Self::with_packages), with the packages and the kernel of this release.
    pub(crate) fn of(release: Release, directory: &Path, packages: &str) -> Self {
        let mut make = Command::new("sh");
        make.args(["-ec", MAKE]).current_dir(directory).env("ICEFIELD", env!("CARGO_BIN_EXE_icefield"));
        make.env("DEBIAN", debian::installed(release, packages));
        run(make.env("KERNEL", debian::extracted(release, "linux-image-cloud-amd64")));
        Self { kernel: directory.join("kernel"), disk: directory.join("disk") }
    }
}
