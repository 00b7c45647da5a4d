//! Machines made of `systemd-nspawn` containers. The host needs no running systemd.
//!
//! Podman and a further systemd in a user namespace run inside. Resource limits do not work, because the machine's cgroup
//! has no controllers; tests of those need QEMU.

mod shell;

use std::cell::RefCell;
use std::fmt::Display;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;

use icefield_lab::{Hosts, S3Server, TestImage, TestRegistry, require};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

pub use self::shell::Shell;
pub(crate) use self::shell::stdout_of;
use crate::fleet::PROGRAM;
use crate::wait_for;

/// The operating system of a [`Machine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// Debian 13 as it is rented, with systemd-resolved. `testing/debian-machine` lists its few packages.
    Debian13,
    /// The same of Debian 12, with a plain `resolv.conf`.
    Debian12,
    /// All programs of the host, read-only. It is for operators, clients and oracles, and would hide what a node lacks.
    Workstation,
}

impl System {
    /// Returns the directory that `testing/debian-machine` has made.
    fn directory(self) -> Option<PathBuf> {
        let (release, tier) = match self {
            Self::Debian13 => (13, "system"),
            Self::Debian12 => (12, "platforms"),
            Self::Workstation => return None,
        };
        let directory = tools().join(format!("debian-{release}"));
        assert!(directory.join("installed").exists(), "there is no Debian {release}: run `testing/install {tier}`");
        Some(directory)
    }
}

/// Returns the directory into which `testing/install` installs.
pub fn tools() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools")
}

/// A private network without a way out. Root on each of its machines can log in to the others by SSH.
pub struct Network {
    hosts: RefCell<Hosts>,
    /// Has the SSH key.
    directory: TempDir,
}

impl Network {
    /// Creates a network without machines.
    pub fn new() -> Rc<Self> {
        require::root();
        require::programs(&["systemd-nspawn", "dbus-daemon", "sshd", "ssh", "ip", "mke2fs", "xfs_io", "nsenter"]);
        require::programs(&["conntrack", "nft"]);
        let network = Self { hosts: Hosts::new(0).unwrap().into(), directory: TempDir::new().unwrap() };
        stdout_of(Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-f"]).arg(network.ssh_key())).unwrap();
        Rc::new(network)
    }

    fn ssh_key(&self) -> PathBuf {
        self.directory.path().join("key")
    }
}

/// A Debian machine with systemd, sshd and an ext4 disk of 6 GiB. Dropping it destroys it.
pub struct Machine {
    name: String,
    system: System,
    network: Rc<Network>,
    host: u16,
    /// Has the disk's image and the console's output.
    directory: TempDir,
    container: Option<Container>,
    /// The slirp4netns that connects it to the internet.
    uplink: Option<Child>,
}

impl Machine {
    /// Creates a machine of Debian 13 with this host name, and boots it.
    pub fn new(network: &Rc<Network>, name: &str) -> Self {
        Self::with_system(network, name, System::Debian13)
    }

    /// Like [`Self::new`], for a [`System::Workstation`].
    pub fn workstation(network: &Rc<Network>, name: &str) -> Self {
        Self::with_system(network, name, System::Workstation)
    }

    /// Like [`Self::new`], with any system.
    pub fn with_system(network: &Rc<Network>, name: &str, system: System) -> Self {
        let host = network.hosts.borrow_mut().add().unwrap();
        Self::on_host(network, name, host, system)
    }

    /// Like [`Self::new`], behind a NAT router of its own that forwards only SSH. All such machines have the same address.
    pub fn behind_nat(network: &Rc<Network>, name: &str) -> Self {
        let host = network.hosts.borrow_mut().add_behind_nat().unwrap();
        Self::on_host(network, name, host, System::Debian13)
    }

    fn on_host(network: &Rc<Network>, name: &str, host: u16, system: System) -> Self {
        let mut machine = Self {
            name: name.to_owned(),
            system,
            network: Rc::clone(network),
            host,
            directory: TempDir::new().unwrap(),
            container: None,
            uplink: None,
        };
        let disk = machine.disk();
        let created = match system.directory() {
            Some(debian) => stdout_of(Command::new("cp").arg("--sparse=always").arg(debian.join("disk")).arg(&disk)),
            None => stdout_of(Command::new("sh").args(["-ec", include_str!("workstation.sh"), "sh"]).arg(&disk)),
        };
        created.unwrap();
        let mut personalize = Command::new("unshare");
        personalize.args(["--mount", "sh", "-ec", include_str!("personalize.sh"), "sh"]);
        stdout_of(personalize.arg(&disk).arg(name).arg(network.ssh_key())).unwrap();
        machine.power_on();
        machine
    }

    /// Returns root's shell. The machine must have power.
    #[track_caller]
    pub fn shell(&self) -> Shell {
        self.try_shell().expect("the machine has no power")
    }

    /// Puts the `icefield` that Cargo has built into the machine's `PATH`, or the one in `ICEFIELD_TEST_PROGRAM`.
    pub fn copy_program(&self) {
        if let Some(program) = std::env::var_os("ICEFIELD_TEST_PROGRAM") {
            // A release is tested byte for byte, so it is not stripped.
            let copy = self.shell().host_path(PROGRAM);
            stdout_of(Command::new("install").arg("--mode=755").arg(program).arg(copy)).unwrap();
        } else {
            self.copy_dynamic_program();
        }
    }

    /// Puts the `icefield` that Cargo has built into the machine's `PATH`. Unlike a release, it is not static, so `LD_PRELOAD` works.
    pub fn copy_dynamic_program(&self) {
        self.copy_program_from(&icefield_lab::cluster::built_program());
    }

    /// Puts another build of `icefield` into the machine's `PATH`.
    pub fn copy_program_from(&self, built: &Path) {
        // More than half of the program is symbols, and it is copied many times.
        require::program("strip");
        stdout_of(Command::new("strip").arg(built).arg("-o").arg(self.shell().host_path(PROGRAM))).unwrap();
    }

    /// Returns root's shell, or `None` if the machine has no power.
    pub fn try_shell(&self) -> Option<Shell> {
        self.container.as_ref()?.shell()
    }

    /// Boots the machine, and waits until sshd runs.
    pub fn power_on(&mut self) {
        let console = self.directory.path().join("console");
        let log = File::create(&console).unwrap();
        let cgroup = tempfile::Builder::new().prefix("icefield-").tempdir_in(cgroup_root()).unwrap().keep();
        // On SIGTERM, systemd-nspawn shuts the machine down. So none outlives a test that is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM", "unshare", "--mount", "sh", "-ec", include_str!("boot.sh"), "boot.sh"]);
        command.arg(self.disk()).arg(&self.name).arg(self.network_namespace()).arg(&cgroup);
        command.args(self.system.directory());
        command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.set_plugged(true);
        let container = self.container.insert(Container { nspawn: command.spawn().unwrap(), cgroup });
        wait_for(&format!("{} to boot", self.name), || {
            let exited = container.nspawn.try_wait().unwrap().is_some();
            assert!(!exited, "cannot boot {}: {}", self.name, fs::read_to_string(&console).unwrap());
            container.shell().ok_or("systemd has not started")?.try_run("systemctl is-active ssh")
        });
    }

    /// Cuts the power: whatever was not flushed to the disk is lost.
    pub fn power_off(&mut self) {
        // First, because the host's kernel would reset the machine's connections, and a dead machine sends nothing.
        self.set_plugged(false);
        drop_unflushed_writes(self.shell()).unwrap();
        self.container = None;
    }

    /// Shuts it down in order, as the first half of a reboot.
    pub fn shut_down(&mut self) {
        // The command may be killed before it returns.
        let _ = self.shell().try_run("systemctl poweroff");
        self.container.take().unwrap().nspawn.wait().unwrap();
    }

    /// Plugs the network cable in, or pulls it.
    pub fn set_plugged(&self, plugged: bool) {
        self.network.hosts.borrow().set_plugged(self.host, plugged).unwrap();
    }

    /// Returns its address on the network.
    pub fn address(&self) -> Ipv4Addr {
        self.network.hosts.borrow().address_of(self.host)
    }

    /// Returns the address that other machines see: that of its NAT router, if it has one.
    pub fn external_address(&self) -> Ipv4Addr {
        self.network.hosts.borrow().external_address_of(self.host)
    }

    /// Starts an S3 server at the machine's address. Its data is not on the machine's disk.
    pub fn serve_s3(&self) -> S3Server {
        S3Server::start_in(self.network_namespace(), self.address())
    }

    /// Starts a registry on port 5000 of a workstation, with one image such as `library/busybox:1`.
    pub fn serve_registry(&self, name: &str, image: &TestImage) {
        const CONFIG: &str =
            r#"{version: "0.1", storage: {filesystem: {rootdirectory: /root/data}}, http: {addr: ":5000"}}"#;
        require::programs(&["docker-registry", "curl"]);
        let (repository, tag) = name.split_once(':').expect("the image has no tag");
        let registry = TestRegistry::start();
        registry.push(repository, tag, image);
        let shell = self.shell();
        stdout_of(Command::new("cp").arg("-r").arg(registry.directory().join("data")).arg(shell.host_path("/root")))
            .unwrap();
        shell.run(&format!("echo '{CONFIG}' >registry.yml; systemd-run docker-registry serve /root/registry.yml"));
        wait_for("the registry", || shell.try_run("curl --fail 127.0.0.1:5000/v2/"));
    }

    /// Adds the images of `testing/base-images` to the registry of [`Self::serve_registry`].
    pub fn serve_base_images(&self) {
        let directory = tools().join("base-images");
        assert!(directory.join("installed").exists(), "there are no base images: run `testing/install platforms`");
        let mut copy = Command::new("cp");
        stdout_of(copy.arg("-r").arg(directory.join("data")).arg(self.shell().host_path("/root"))).unwrap();
    }

    /// Makes this machine the router through which a `client` with Debian 13 reaches what the host reaches, such as npm and PyPI.
    pub fn share_internet(&mut self, client: &Self) {
        require::program("slirp4netns");
        let mut uplink = Command::new("setpriv");
        uplink.args(["--pdeathsig", "KILL", "slirp4netns", "--mtu=65520", "--cidr=192.0.2.0/24", "--netns-type=path"]);
        uplink.arg(self.network_namespace()).arg("uplink").stdout(Stdio::null()).stderr(Stdio::null());
        self.uplink = Some(uplink.spawn().unwrap());
        let shell = self.shell();
        wait_for("the uplink", || shell.try_run("ip link set uplink up mtu 65520"));
        let address = shell.run(
            r"ip address add 192.0.2.100/24 dev uplink; ip route replace default via 192.0.2.2; echo 1 >/proc/sys/net/ipv4/ip_forward
            nft 'table ip uplink { chain nat { type nat hook postrouting priority srcnat; oifname uplink masquerade; }; }'
            ip -4 -brief address show dev eth0 | grep -o '[0-9.]*/' | tr -d '/\n'",
        );
        client.shell().run(&format!(
            r"ip route replace default via {address}
            printf '[Resolve]\nDNS=192.0.2.3\n' >>/etc/systemd/resolved.conf; systemctl restart systemd-resolved"
        ));
    }

    /// Reboots the machine with a disk of this many GiB.
    pub fn grow_disk(&mut self, size: u32) {
        self.shell().run("sync -f /");
        self.power_off();
        let script = r#"e2fsck -fp "$0" || [ $? = 1 ]; resize2fs "$0" "$1""#;
        stdout_of(Command::new("sh").args(["-ec", script]).arg(self.disk()).arg(format!("{size}G"))).unwrap();
        self.power_on();
    }

    /// Lets the registry of [`Self::serve_registry`] at `address` take the place of Docker Hub for pushes to this machine.
    pub fn use_registry(&self, address: impl Display) {
        self.shell().run(&format!(
            r"printf '[Service]\nEnvironment=ICEFIELD_REGISTRY_MIRROR=http://{address}:5000\n' |
            install -D -m 644 /dev/stdin /etc/systemd/system/icefield-git.service.d/mirror.conf; sync -f ."
        ));
    }

    /// Replaces the address by one that no machine has had.
    pub(crate) fn change_address(&self) {
        self.network.hosts.borrow_mut().move_away(self.host).unwrap();
    }

    /// Blocks all writes to the disk, until the result is dropped.
    pub(crate) fn freeze_disk(&self) -> FrozenDisk {
        let root = self.shell().host_path("/");
        stdout_of(Command::new("fsfreeze").arg("--freeze").arg(&root)).unwrap();
        FrozenDisk(root)
    }

    /// Returns the path of its network namespace.
    pub fn network_namespace(&self) -> PathBuf {
        self.network.hosts.borrow().namespace(self.host)
    }

    fn disk(&self) -> PathBuf {
        self.directory.path().join("disk")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Without this, unmounting would first write out all that is about to be deleted.
        let _ = self.try_shell().map(drop_unflushed_writes);
        self.container = None;
        if let Some(mut uplink) = self.uplink.take() {
            let _ = uplink.kill().and_then(|()| uplink.wait());
        }
        self.network.hosts.borrow_mut().remove(self.host);
    }
}

/// Shuts the file system down without flushing its journal; ext4 has the same ioctl as XFS. It is named by a file that only
/// the disks of these machines have, so that no bug can hit the host's.
fn drop_unflushed_writes(shell: Shell) -> Result<String, String> {
    stdout_of(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(shell.host_path("/disposable-disk")))
}

/// The mount point of a frozen file system. Dropping it thaws that.
pub(crate) struct FrozenDisk(PathBuf);

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        let _ = stdout_of(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0));
    }
}

/// A running `systemd-nspawn`. Dropping it kills all its processes.
struct Container {
    nspawn: Child,
    cgroup: PathBuf,
}

impl Container {
    /// Returns `None` until systemd runs: before, the children of `nspawn` are helpers that see the host's files.
    fn shell(&self) -> Option<Shell> {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.nspawn.id())).ok()?;
        let is_systemd = |pid: &&str| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"systemd\n");
        let init = children.split_whitespace().find(is_systemd)?;
        Some(Shell { init: Pid::from_raw(init.parse().ok()?)? })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // `nspawn` exits after the machine's last process, so the disk is unmounted before anybody boots from it again.
        match self.shell() {
            Some(shell) => drop(kill_process(shell.init, Signal::KILL)),
            None => drop(self.nspawn.kill()),
        }
        let _ = self.nspawn.wait();
        // The files of a cgroup cannot be deleted, and go with their directory.
        let _ = Command::new("find").arg(&self.cgroup).args(["-type", "d", "-delete"]).output();
    }
}

/// Returns the mount point of cgroup v2.
fn cgroup_root() -> PathBuf {
    let mut roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(PathBuf::from).into_iter();
    roots.find(|root| root.join("cgroup.controllers").exists()).expect("cgroup v2 is not mounted")
}

/// Returns the environment variables that shift the wall clock by `offset`, such as `+2m`, for [`Machine::copy_dynamic_program`].
pub fn faketime(offset: &str) -> String {
    let library = format!("/opt/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    format!("LD_PRELOAD={library} FAKETIME={offset} DONT_FAKE_MONOTONIC=1")
}
