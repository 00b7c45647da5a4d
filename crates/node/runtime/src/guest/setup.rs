use std::ffi::CStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::{Component, Path};
use std::time::{Duration, Instant};

use icefield_datapath::{Netlink, Route};
use ipnet::Ipv4Net;
use rustix::fs::Mode;
use rustix::mount::{MountFlags, mount};

use super::{CONFIG_DIR, GuestDisk, GuestNetwork, GuestSpec, read_spec};
use crate::context::Context as _;
use crate::network::{GUEST_MAC, MONITOR_ADDRESS, interfaces, resolver};

/// The timeout for a device to appear.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Sets up a guest that has its own init system.
pub(super) fn set_up_system() -> io::Result<()> {
    create_directory(CONFIG_DIR.as_ref())?;
    // The secrets must not reach the root's disk.
    mount_pseudo_fs("tmpfs", CONFIG_DIR.as_ref(), c"mode=755")?;
    let spec = set_up_identity()?;
    // A system that has a link there manages the file itself.
    if !Path::new("/etc/resolv.conf").is_symlink() {
        // A system with a read-only `/etc` must boot, too.
        let _ = fs::copy(format!("{CONFIG_DIR}/resolv.conf"), "/etc/resolv.conf");
    }
    spec.disks.iter().try_for_each(|disk| mount_disk(disk, None))
}

/// Unpacks the identity, and sets up the host name and the network.
pub(super) fn set_up_identity() -> io::Result<GuestSpec> {
    rustix::process::umask(Mode::from_raw_mode(0o022));
    unpack_files(File::open(identity_disk()?)?).context("read the VM's config drive")?;
    let spec = read_spec()?;
    fs::write("/proc/sys/kernel/hostname", &spec.host_name)?;
    let device = wait_for("a network device; its kernel needs virtio_net", network_device)?;
    set_up_network(&spec.network, device).context("set up the guest's network")?;
    Ok(spec)
}

fn set_up_network(network: &GuestNetwork, device: u32) -> io::Result<()> {
    let netlink = Netlink::open()?;
    netlink.set_up(Netlink::LOOPBACK, None)?;
    netlink.set_up(device, network.routing.as_ref().map(|routing| routing.mtu))?;
    // The kernel may have taken the address from its command line.
    if netlink.link_with_address(network.address.into())?.is_none() {
        netlink.add_address(device, network.address.into())?;
    }
    netlink.add_route(&Route::on_link(MONITOR_ADDRESS.into(), device))?;
    let Some(routing) = &network.routing else { return Ok(()) };
    interfaces::share_loopback(&netlink)?;
    interfaces::add_gateway(&netlink, device, routing.gateway, Ipv4Net::default())?;
    netlink.add_route(&Route::via(resolver::CONTAINER_ADDRESS.into(), MONITOR_ADDRESS))?;
    fs::write(format!("{CONFIG_DIR}/resolv.conf"), &routing.resolv_conf)
}

/// Returns the config drive's device path from the kernel command line.
pub(super) fn identity_disk() -> io::Result<String> {
    let line = fs::read_to_string("/proc/cmdline")?;
    let disk = line.split_whitespace().find_map(|word| word.strip_prefix("icefield.identity="));
    let disk = disk.ok_or_else(|| io::Error::other("not running in an Icefield guest"))?;
    wait_for(disk, || Path::new(disk).exists().then(|| disk.to_owned()))
}

/// Writes the files of an archive from the node into `/run/icefield`. They are overwritten in place, because a file may be mounted
/// somewhere else.
pub(super) fn unpack_files(archive: impl Read) -> io::Result<()> {
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        if !name.components().all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let path = Path::new(CONFIG_DIR).join(name);
        path.parent().map_or(Ok(()), create_directory)?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        if fs::read(&path).is_ok_and(|known| known == content) {
            continue;
        }
        let mut file = File::options().create(true).truncate(false).write(true).mode(0o600).open(&path)?;
        file.write_all(&content)?;
        let length = file.stream_position()?;
        file.set_len(length)?;
        file.set_permissions(Permissions::from_mode(entry.header().mode()?))?;
    }
    Ok(())
}

/// Mounts a disk. A new volume is given to `owner`, a user and a group.
pub(super) fn mount_disk(disk: &GuestDisk, owner: Option<(u32, u32)>) -> io::Result<()> {
    let target = Path::new(&disk.target);
    wait_for(&disk.device, || Path::new(&disk.device).exists().then_some(()))?;
    create_directory(target)?;
    let flags = if disk.is_volume { MountFlags::empty() } else { MountFlags::RDONLY };
    // Deleted files then free the node's disk, too.
    let options = disk.is_volume.then_some(c"discard");
    mount(&disk.device, target, "ext4", flags, options).context(format_args!("mount {}", disk.target))?;
    // Only a new disk has this directory, and some databases refuse a volume that is not empty.
    if disk.is_volume
        && fs::remove_dir(target.join("lost+found")).is_ok()
        && let Some((user, group)) = owner
    {
        chown(target, Some(user), Some(group))?;
    }
    Ok(())
}

/// Mounts a pseudo file system, such as tmpfs.
pub(super) fn mount_pseudo_fs(kind: &str, target: &Path, options: &CStr) -> io::Result<()> {
    create_directory(target)?;
    mount(kind, target, kind, MountFlags::empty(), options).context(format_args!("mount {}", target.display()))
}

pub(super) fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)
        .context(format_args!("create {}", directory.display()))
}

/// Returns the index of the interface that leads to the monitor.
fn network_device() -> Option<u32> {
    let mut devices = fs::read_dir("/sys/class/net").ok()?.flatten().map(|entry| entry.path());
    let mac = GUEST_MAC.to_string();
    let device =
        devices.find(|device| fs::read_to_string(device.join("address")).is_ok_and(|found| found.trim() == mac))?;
    fs::read_to_string(device.join("ifindex")).ok()?.trim().parse().ok()
}

fn wait_for<T>(what: &str, find: impl Fn() -> Option<T>) -> io::Result<T> {
    let started = Instant::now();
    loop {
        match find() {
            Some(found) => return Ok(found),
            None if started.elapsed() > DEVICE_TIMEOUT => {
                return Err(io::Error::other(format!("the guest lacks {what}")));
            }
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
