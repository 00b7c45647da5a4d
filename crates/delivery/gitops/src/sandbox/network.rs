//! The network of a build: a namespace with the rules of its [`BuildAccess`], which `slirp4netns` connects to the outside.
//!
//! `slirp4netns` parses the build's packets, so under a root endpoint it has a UID of its own. That user owns the namespace.

use std::ffi::OsStr;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};

use icefield_datapath::{BuildAccess, Netlink, build_rules};
use icefield_process::{Run, SHORT};
use rustix::process::geteuid;

use super::{KillOnDrop, NETWORK_UID};
use crate::PushError;

/// The address at which `slirp4netns` answers DNS.
pub(super) const RESOLVER: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);

/// The processes of a network. They exit when their pipes close, so also if this process is killed.
pub(super) struct BuildNetwork {
    holder: KillOnDrop,
    slirp: Option<(KillOnDrop, io::PipeWriter)>,
}

impl BuildNetwork {
    pub(super) fn create(access: &BuildAccess, search_path: &OsStr) -> Result<Self, PushError> {
        let failed = |step: &str, error| PushError::NoSandbox(format!("cannot {step}: {error}"));
        let holder = hold(search_path).map_err(|error| failed("create the build's network namespace", error))?;
        let mut network = Self { holder, slirp: None };
        network
            .restrict(access.clone(), search_path)
            .map_err(|error| failed("restrict the build's network with nft (Debian: apt install nftables)", error))?;
        network.slirp =
            Some(network.connect(search_path).map_err(|error| {
                failed("set up networking with slirp4netns (Debian: apt install slirp4netns)", error)
            })?);
        Ok(network)
    }

    /// Returns a command that runs `program` in the network.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.holder.0.id())).arg("--net");
        if !geteuid().is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(["--", program]);
        command
    }

    fn restrict(&self, mut access: BuildAccess, search_path: &OsStr) -> io::Result<()> {
        if let BuildAccess::Team { nodes, .. } = &mut access {
            nodes.all.extend(Netlink::open()?.ipv4_addresses()?.into_iter().map(IpAddr::V4));
        }
        let search_path = [search_path, "/usr/sbin:/sbin".as_ref()].join(":".as_ref());
        let rules = build_rules(&access, RESOLVER);
        Run::new(self.command("nft").args(["-f", "-"]).env("PATH", search_path), SHORT)
            .input(rules.as_bytes())
            .stdout_text()
            .map(drop)
    }

    fn connect(&self, search_path: &OsStr) -> io::Result<(KillOnDrop, io::PipeWriter)> {
        /// Only udev opens the device to all users, so containers may need a copy of it.
        const OWN_DEVICE: &str = r#"mount -t tmpfs tun /dev/net && mknod -m 666 /dev/net/tun c 10 200 && exec "$@""#;
        let mut words = as_network_user(&[]);
        if geteuid().is_root() && std::fs::metadata("/dev/net/tun")?.mode() & 0o006 != 0o006 {
            words.splice(..0, ["unshare", "--mount", "sh", "-c", OWN_DEVICE, "sh"].map(Into::into));
        }
        let options = "--configure --mtu=65520 --disable-host-loopback --enable-seccomp --ready-fd=0 --exit-fd=1";
        words.extend(format!("slirp4netns {options} {} tap0", self.holder.0.id()).split(' ').map(Into::into));
        let ((mut ready, signals), (ends, alive)) = (io::pipe()?, io::pipe()?);
        let child = KillOnDrop(command(&words, search_path).stdin(signals).stdout(ends).spawn()?);
        ready.read_exact(&mut [0])?;
        Ok((child, alive))
    }
}

/// Starts a process in new user and network namespaces, and waits until it has them.
fn hold(search_path: &OsStr) -> io::Result<KillOnDrop> {
    // With this capability it works where unprivileged user namespaces are restricted, as on Ubuntu. `unshare` loses it on the host.
    let mut words = as_network_user(&["--inh-caps=+sys_admin", "--ambient-caps=+sys_admin"]);
    words.extend(["unshare", "--user", "--map-root-user", "--net", "cat"].map(Into::into));
    let mut holder = KillOnDrop(command(&words, search_path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
    let (input, output) = holder.0.stdin.as_mut().zip(holder.0.stdout.as_mut()).ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(&[0]).and_then(|()| output.read_exact(&mut [0]))?;
    Ok(holder)
}

/// Returns the words that run a command as the owner of the network. Without root, that is this user.
fn as_network_user(options: &[&str]) -> Vec<String> {
    if !geteuid().is_root() {
        return Vec::new();
    }
    let user = format!("setpriv --reuid={NETWORK_UID} --regid={NETWORK_UID} --clear-groups --no-new-privs");
    user.split(' ').chain(options.iter().copied()).map(Into::into).collect()
}

fn command(words: &[String], search_path: &OsStr) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).env_clear().env("PATH", search_path).current_dir("/").stderr(Stdio::null());
    command
}
