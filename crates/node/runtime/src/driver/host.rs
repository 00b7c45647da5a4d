use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use icefield_nix::NixConfig;
use icefield_spec::Revision;

use super::find_executable;
use crate::data::DataDir;

/// The settings of a node for virtual machines.
#[derive(Debug, Clone, Default)]
pub struct GuestConfig {
    /// The kernel for containers that run in a virtual machine. Without one, it is the machine's own, with its initrd.
    pub kernel: Option<PathBuf>,
    /// The initrd for that kernel, unless it has the drivers for virtio and ext4 built in.
    pub initrd: Option<PathBuf>,
    /// True to force software emulation even if KVM is available.
    pub no_kvm: bool,
}

/// The host and agent settings that drivers need.
#[derive(Debug)]
pub struct DriverHost {
    /// The agent's data directory.
    pub dirs: DataDir,
    /// The base environment of unsandboxed processes. The agent's own environment is not inherited.
    pub base_env: BTreeMap<String, String>,
    /// The search path for tools such as Podman.
    pub tool_path: String,
    /// The working directory of `exec` programs, if not the replica's own.
    pub exec_dir: Option<PathBuf>,
    /// The Nix program and its store.
    pub nix: NixConfig,
    /// True if services must not have the permissions of the agent.
    pub separates_users: bool,
    /// See `AgentConfig::shim_command`.
    pub shim: Vec<OsString>,
    /// The address of the agent's DNS server, if enabled.
    pub dns: Option<SocketAddr>,
    /// The kernel for containers in virtual machines, if there is one that the agent can read.
    pub kernel: Option<HostFile>,
    /// The initrd for that kernel.
    pub initrd: Option<HostFile>,
    /// The agent's own executable, which also runs in guests as the guest agent.
    pub program: Option<HostFile>,
    /// The GID of `/dev/kvm`, if KVM is used.
    pub kvm: Option<u32>,
}

/// A file of the machine as it was when the agent started.
#[derive(Debug, Clone)]
pub struct HostFile {
    pub(crate) path: PathBuf,
    /// A fingerprint that changes with the file.
    pub version: String,
}

impl HostFile {
    /// Returns a file that the agent can read.
    pub(crate) fn open(path: PathBuf) -> Option<Self> {
        let found = File::open(&path).and_then(|file| file.metadata()).ok()?;
        let version = Revision::of(&(found.ino(), found.len(), found.mtime(), found.mtime_nsec())).short();
        Some(Self { path, version })
    }
}

impl DriverHost {
    /// Inspects the machine for KVM and for the kernel of guests.
    pub fn new(dirs: DataDir, base_env: BTreeMap<String, String>, nix: NixConfig, guests: &GuestConfig) -> Self {
        // Users other than root often lack the directories with mke2fs and ip.
        let tool_path = format!("{}:/usr/sbin:/sbin", base_env.get("PATH").map_or("", String::as_str));
        let (kernel, initrd) = match &guests.kernel {
            Some(kernel) => (HostFile::open(kernel.clone()), guests.initrd.clone().and_then(HostFile::open)),
            None => own_kernel().unzip(),
        };
        let kernel = if guests.initrd.is_none() || initrd.is_some() { kernel } else { None };
        let kvm = File::options().read(true).write(true).open("/dev/kvm").and_then(|device| device.metadata());
        Self {
            dirs,
            base_env,
            tool_path,
            exec_dir: None,
            nix,
            separates_users: false,
            shim: Vec::new(),
            dns: None,
            kernel,
            initrd,
            // The link stays valid when an upgrade replaces the file.
            program: HostFile::open(format!("/proc/{}/exe", std::process::id()).into()),
            kvm: if guests.no_kvm { None } else { kvm.ok().map(|device| device.gid()) },
        }
    }

    /// Finds an executable in the tool search path.
    pub fn tool(&self, name: &str) -> io::Result<PathBuf> {
        find_executable(name, &self.tool_path, Path::new("/")).map_err(io::Error::other)
    }

    /// True if all of these programs are installed.
    pub(crate) fn has_tools(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.tool(name).is_ok())
    }

    /// True if Nix is installed.
    pub fn has_nix(&self) -> bool {
        let path = self.base_env.get("PATH").map_or("", String::as_str);
        find_executable(&self.nix.program.to_string_lossy(), path, Path::new("/")).is_ok()
    }

    /// Returns the environment of a program without a sandbox.
    pub fn environment(&self, variables: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let mut environment = self.base_env.clone();
        environment.extend(variables.clone());
        environment
    }
}

/// Returns the kernel that this machine runs, with its initrd, by the names that most distributions give them.
fn own_kernel() -> Option<(HostFile, HostFile)> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let release = release.trim();
    let open = |name: String| HostFile::open(Path::new("/boot").join(name));
    let initrd = open(format!("initrd.img-{release}")).or_else(|| open(format!("initramfs-{release}.img")))?;
    Some((open(format!("vmlinuz-{release}"))?, initrd))
}
