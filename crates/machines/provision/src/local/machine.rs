use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_spec::{Bytes, Name};
use serde::{Deserialize, Serialize};

use super::qemu::{self, CONSOLE, CONSOLE_LOG, DISK};
use super::{Bridge, Detached};
use crate::seed::SeedDirectory;
use crate::system::{Context as _, read_small, run, tail};

/// The file with a machine's settings. It is written last, so a directory without it is no machine.
const SETTINGS: &str = "machine.json";

/// The mechanism that delivers a seed to a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SeedForm {
    /// A volume with the label `CIDATA`, for cloud-init.
    Volume,
    /// A URL on the kernel's command line.
    Kernel,
    /// A URL as the DMI serial number.
    Serial,
    /// A systemd credential in an SMBIOS string.
    Smbios,
    /// A systemd credential in QEMU's firmware configuration.
    FwCfg,
}

impl SeedForm {
    /// Returns true if the machine fetches its seed from a server.
    pub const fn is_fetched(self) -> bool {
        matches!(self, Self::Kernel | Self::Serial)
    }
}

/// The hardware of a virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSettings {
    /// The VM's pool.
    pub pool: Name,
    /// The directory of its image, which must stay as long as the machine does.
    pub image: PathBuf,
    /// The bridge that it is attached to.
    pub bridge: Bridge,
    /// The last octet of its address.
    pub slot: u8,
    /// The number of vCPUs.
    pub cores: u64,
    /// The amount of RAM.
    pub memory: Bytes,
    /// The size of its thin-provisioned disk.
    pub disk: Bytes,
    /// The seed delivery mechanism.
    pub form: SeedForm,
    /// True if the VM is emulated, and does not use KVM.
    pub emulated: bool,
    /// Additional arguments for QEMU.
    pub arguments: Vec<String>,
}

/// A local VM with its own state directory. It may be powered off.
#[derive(Debug, Clone)]
pub struct LocalMachine {
    /// The name of its node.
    pub name: Name,
    /// The VM's hardware settings.
    pub settings: MachineSettings,
    pub(super) directory: PathBuf,
}

impl LocalMachine {
    /// Creates a machine in the directory `all`, with a copy-on-write disk backed by the image.
    ///
    /// # Errors
    /// The disk is smaller than the image, or cannot be written.
    pub fn create(all: &Path, name: Name, settings: MachineSettings) -> io::Result<Self> {
        let directory = all.join(name.as_str());
        fs::create_dir_all(&directory)?;
        let mut command = Command::new("qemu-img");
        command.args(["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b"]).arg(settings.image.join("disk.qcow2"));
        run(command.arg(DISK).current_dir(&directory)).context("create a disk")?;
        let mut command = Command::new("qemu-img");
        command.args(["resize", "-q", DISK, &settings.disk.get().next_multiple_of(1 << 20).to_string()]);
        let too_small = |_| {
            io::Error::other(format!("cannot create a disk of {}; it must be larger than the image", settings.disk))
        };
        run(command.current_dir(&directory)).map_err(too_small)?;
        icefield_fs::write_private(&directory.join(SETTINGS), &serde_json::to_vec_pretty(&settings)?)?;
        Ok(Self { name, settings, directory })
    }

    /// Returns the machines in the directory `all`, in the order of their addresses.
    ///
    /// # Errors
    /// One of them cannot be read.
    pub fn all(all: &Path) -> io::Result<Vec<Self>> {
        let mut machines = Vec::new();
        for directory in fs::read_dir(all).into_iter().flatten().flatten().map(|entry| entry.path()) {
            let name = directory.file_name().and_then(|name| Name::new(name.to_str()?).ok());
            if let Some((name, json)) = name.zip(read_small(&directory.join(SETTINGS), 1 << 20)?) {
                let settings = serde_json::from_slice(&json)
                    .context(format_args!("read the settings in {}", directory.display()))?;
                machines.push(Self { name, settings, directory });
            }
        }
        machines.sort_by_key(|machine| machine.settings.slot);
        Ok(machines)
    }

    /// Returns its QEMU process. Killing it is a hard power-off.
    pub fn process(&self) -> Detached {
        Detached::new(&self.directory, "qemu")
    }

    /// Powers the VM on, unless it is running. `seeds` contains its seed, and `url` is the seed server.
    ///
    /// # Errors
    /// The VM's network or QEMU cannot be started.
    pub fn start(&self, seeds: &SeedDirectory, url: &str) -> io::Result<()> {
        if self.process().pid().is_some() {
            return Ok(());
        }
        let port = self.settings.bridge.create_tap(self.settings.slot)?;
        self.process().start(qemu::command(self, &port, seeds, url)?.current_dir(&self.directory))
    }

    /// Powers the VM off, and deletes it with its disk.
    ///
    /// # Errors
    /// The cleanup is incomplete.
    pub fn destroy(&self) -> io::Result<()> {
        self.process().kill()?;
        self.settings.bridge.delete_tap(self.settings.slot)?;
        fs::remove_dir_all(&self.directory).context(format_args!("delete {}", self.directory.display()))
    }

    /// Returns the last `max_bytes` bytes of serial console output since power-on.
    pub fn console_log(&self, max_bytes: u64) -> String {
        File::open(self.directory.join(CONSOLE_LOG)).and_then(|log| tail(&log, max_bytes)).unwrap_or_default()
    }

    /// Connects to its serial console.
    ///
    /// # Errors
    /// The VM is powered off.
    pub fn console(&self) -> io::Result<UnixStream> {
        // The path of a socket has at most 107 bytes.
        let directory = File::open(&self.directory)?;
        UnixStream::connect(format!("/proc/self/fd/{}/{CONSOLE}", directory.as_raw_fd()))
    }
}
