use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use icefield_spec::{Bytes, Container, ContainerMount, Microvm, Millis, Run, Stop, StopTarget, Unit, VmSettings, Vmm};
use serde::{Deserialize, Serialize};

use super::boot::BootFiles;
use super::disks;
use super::network::{BRIDGED_GUEST_ADDRESS, BridgePort};
use crate::StartError;
use crate::driver::sandbox::{self, FILES_DIR, NodeImage, VOLUMES_DIR, host_name, random_hex};
use crate::driver::{DriverHost, DriverSpec, Launch};
use crate::guest::{CHANNEL_PORT, GuestDisk, GuestNetwork, GuestProgram, GuestRouting, GuestSpec};
use crate::launch::ExecContext;
use crate::network::resolver::resolv_conf;
use crate::network::{Attachment, MONITOR_ADDRESS, hosts_file};

/// The memory overhead of the monitor and the VMM.
const MEMORY_OVERHEAD: Bytes = Bytes::new(192 << 20);

/// The settings of one run of a virtual machine.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VmSpec {
    pub(super) hardware: Hardware,
    /// The guest's port on a bridge of the host, if it is not in the cluster network.
    pub(super) bridge: Option<BridgePort>,
    pub(super) channel: GuestChannel,
    /// The console output that marks the guest as ready; `None` if the guest agent reports readiness.
    pub(super) ready: Option<String>,
    pub(super) boot_timeout: Millis,
    pub(super) snapshot: Option<PathBuf>,
    /// The settings within the guest, without variables.
    pub(super) guest: GuestSpec,
    /// The files that the guest gets: their paths on the node, by their paths in its `/run/icefield`.
    pub(super) files: BTreeMap<String, PathBuf>,
    /// True if the guest's config or endpoint files can change while the VM runs.
    pub(super) has_changing_files: bool,
}

/// The virtual hardware of a VM, independent of the VMM.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hardware {
    pub(super) vmm: Vmm,
    /// The executable search path.
    pub(super) path: String,
    pub(super) has_kvm: bool,
    pub(super) vcpus: u64,
    pub(super) memory: Bytes,
    pub(super) kernel: PathBuf,
    pub(super) initrd: Option<PathBuf>,
    pub(super) cmdline: String,
    /// The disks, which the guest calls `/dev/vda`, `/dev/vdb` and so on.
    pub(super) disks: Vec<Disk>,
    /// The Nix store, if it is shared with the guest.
    pub(super) store: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Disk {
    /// A shared file, which the guest cannot change.
    ReadOnly(PathBuf),
    /// A copy-on-write view of a shared file. The guest's writes are discarded when it exits.
    Copy(PathBuf),
    /// The config drive with the replica's identity.
    Identity,
    /// A volume's disk image, with its size. On an RBD image, it fills the image instead.
    Volume(PathBuf, Bytes),
}

/// The control channel to the guest agent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct GuestChannel {
    /// The guest agent's address in the network namespace of the monitor.
    pub(super) address: SocketAddr,
    /// The token that authenticates requests, since programs in the guest can also reach the address.
    pub(super) token: String,
}

impl Hardware {
    /// Returns a unit's virtual hardware, excluding volumes other than a `persistent_root`.
    pub(super) fn of(host: &DriverHost, unit: &Unit, files: &BootFiles, persistent_root: Option<Disk>) -> Self {
        let vm = unit.run.vm().copied().unwrap_or_default();
        // For a NixOS guest, this disk is the store. `guest.nix` expects a persistent root right after it.
        let root = files.root.clone().map(if files.closure.is_some() { Disk::ReadOnly } else { Disk::Copy });
        let mut disks: Vec<Disk> = root
            .into_iter()
            .chain(persistent_root)
            .chain([Disk::Identity, Disk::ReadOnly(files.tools.clone())])
            .collect();
        let identity = device(disks.len() - 2);
        let tools = device(disks.len() - 1);
        disks.extend(files.packages.iter().map(|(disk, _)| Disk::ReadOnly(disk.clone())));
        // After a panic the guest reboots immediately, which makes the VMM exit.
        let reboot = if vm.vmm == Vmm::Qemu { "t" } else { "k" };
        let mut cmdline =
            format!("console=ttyS0 quiet loglevel=3 panic=-1 reboot={reboot} icefield.identity={identity}");
        match &unit.run {
            Run::Microvm(machine) => cmdline.extend([" ", files.cmdline.trim(), " ", &machine.cmdline]),
            _ => {
                let words = disks::command(host, "");
                cmdline +=
                    &format!(" loglevel=1 root={tools} ro fastboot init={} -- {} init", words[0], words[1..].join(" "));
            }
        }
        let by_cpu = unit.cpu.millis().div_ceil(1_000).clamp(1, VmSettings::MAX_VCPUS.into());
        Self {
            vmm: vm.vmm,
            path: host.tool_path.clone(),
            has_kvm: host.kvm.is_some(),
            vcpus: vm.vcpus.map_or(by_cpu, u64::from),
            memory: unit.memory,
            kernel: files.kernel.clone(),
            initrd: files.initrd.clone(),
            cmdline,
            disks,
            store: files.store.clone(),
        }
    }
}

/// Returns the guest's block device for the disk at `index`.
fn device(index: usize) -> String {
    format!("/dev/vd{}", char::from(b'a' + index.min(25) as u8))
}

pub(super) fn build_spec(host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
    let unit = launch.unit;
    let files = BootFiles::of(host, unit, launch.system)?;
    let mut volumes = BTreeMap::new();
    for (name, volume) in &unit.volumes {
        volumes.insert(
            name.as_str(),
            Disk::Volume(launch.volume(name)?.to_owned(), volume.size.unwrap_or(VmSettings::VOLUME_SIZE)),
        );
    }
    let is_persistent = matches!(&unit.run, Run::Microvm(machine) if machine.persistent);
    let persistent_root = if is_persistent { volumes.remove(Microvm::STATE_VOLUME) } else { None };
    let mut hardware = Hardware::of(host, unit, &files, persistent_root);
    let first_package = hardware.disks.len() - files.packages.len();
    let package = |(at, (_, target)): (usize, &(PathBuf, String))| GuestDisk {
        device: device(first_package + at),
        target: target.clone(),
        is_volume: false,
    };
    let mut disks: Vec<GuestDisk> = files.packages.iter().enumerate().map(package).collect();
    for (name, disk) in volumes {
        let target = format!("{VOLUMES_DIR}/{name}");
        disks.push(GuestDisk { device: device(hardware.disks.len()), target, is_volume: true });
        hardware.disks.push(disk);
    }
    let (program, ready) = match &unit.run {
        Run::Container(container) => (Some(program(host, launch, container)?), None),
        Run::Microvm(machine) => {
            (None, Some(machine.ready.clone().unwrap_or_else(|| Microvm::DEFAULT_READY_MARKER.to_owned())))
        }
        _ => return Err(StartError::permanent("the unit is not a virtual machine")),
    };
    if let Run::Microvm(machine) = &unit.run
        && !machine.is_nixos()
        && let Some(Attachment { address, gateway, .. }) = launch.network
    {
        // This serves guests that do not run `guest setup`. It comes first, so that the unit's own parameters override it.
        hardware.cmdline.insert_str(0, &format!("ip={address}::{gateway}:255.255.255.0::eth0:off:{MONITOR_ADDRESS} "));
    }
    let network = guest_network(launch);
    let token = random_hex::<32>().map_err(StartError::retryable)?;
    let channel = GuestChannel { address: (network.address, CHANNEL_PORT).into(), token };
    let guest = GuestSpec {
        host_name: host_name(launch),
        token: channel.token.clone(),
        variables: BTreeMap::new(),
        network,
        disks,
        program,
        resumed: None,
    };
    let settings = VmSpec {
        hardware,
        bridge: BridgePort::of(launch),
        channel,
        ready,
        boot_timeout: unit.run.vm().and_then(|vm| vm.boot_timeout).unwrap_or(VmSettings::BOOT_TIMEOUT),
        snapshot: files.snapshot(host, unit),
        guest,
        files: guest_files(launch),
        has_changing_files: !unit.peers().is_empty() || unit.live_secrets().next().is_some(),
    };
    sandbox::build_spec(host, launch, files.closure, MEMORY_OVERHEAD, &settings)
}

fn guest_network(launch: &Launch<'_>) -> GuestNetwork {
    let hosts = hosts_file(launch);
    let Some(&Attachment { address, gateway, mtu, .. }) = launch.network else {
        return GuestNetwork { address: BRIDGED_GUEST_ADDRESS, hosts, routing: None };
    };
    let routing = GuestRouting { gateway, mtu, resolv_conf: resolv_conf(MONITOR_ADDRESS) };
    GuestNetwork { address, hosts, routing: Some(routing) }
}

fn guest_files(launch: &Launch<'_>) -> BTreeMap<String, PathBuf> {
    let files = launch.unit.files.keys().map(|path| path.trim_start_matches('/'));
    let files = files.map(|path| (format!("files/{path}"), launch.files.join(path)));
    let endpoints = launch.unit.uses.iter().map(|used| format!("{}.json", used.file_name()));
    files.chain(endpoints.map(|name| (format!("endpoints/{name}"), launch.endpoints.join(name)))).collect()
}

/// Returns the program that Icefield's init runs from the image of a container.
fn program(host: &DriverHost, launch: &Launch<'_>, container: &Container) -> Result<GuestProgram, StartError> {
    let unit = launch.unit;
    let image = NodeImage::of(host, unit, launch.system)?.settings().map_err(StartError::retryable)?;
    let mut volumes = Vec::new();
    let mut seeds = Vec::new();
    for (target, mount) in &container.mounts {
        match mount {
            ContainerMount::Volume(mount) => {
                let paths = (format!("{VOLUMES_DIR}/{}", mount.volume), target.clone());
                seeds.extend(mount.seed.then(|| paths.clone()));
                volumes.push(paths);
            }
            // The build turns it into a package.
            ContainerMount::Bind(_) => return Err(crate::driver::not_built(launch.system)),
            _ => {}
        }
    }
    let files = unit.files.keys().map(|path| (format!("{FILES_DIR}{path}"), path.clone()));
    let paths = unit.volumes.keys().map(|key| (key.clone(), PathBuf::from(format!("{VOLUMES_DIR}/{key}")))).collect();
    let exec_context = ExecContext::new(unit, launch.variables, &paths, false).map_err(StartError::permanent)?;
    Ok(GuestProgram {
        arguments: image.arguments(launch, container)?,
        stop: unit.stop.unwrap_or(Stop { signal: image.stop_signal(), to: StopTarget::Main }),
        image_env: image.env.unwrap_or_default(),
        user: container.user.clone().or(image.user).unwrap_or_default(),
        workdir: image.working_dir.unwrap_or_default(),
        exec_context,
        read_only_root: unit.process.read_only_root,
        tmpfs: container.tmpfs.iter().cloned().collect(),
        seeds,
        binds: volumes.into_iter().chain(files).collect(),
    })
}
