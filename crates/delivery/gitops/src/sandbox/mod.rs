//! The sandbox in which untrusted code is evaluated and built.
//!
//! Bubblewrap gives it namespaces of its own, and a file system with the machine's programs and three directories:
//!
//! | path | content |
//! |---|---|
//! | `/source` | the checkout, read-only |
//! | `/work` | the team's persistent build cache: its Nix store and images |
//! | `/tmp` | scratch space for this build |
//!
//! It has no Nix daemon socket, Podman socket or certificate. `entry` drops the remaining privileges, and `watchdog` kills a build that
//! exceeds its limits. It has its own PID namespace, so all processes die with PID 1.

mod cgroup;
mod entry;
mod layout;
mod network;
mod watchdog;

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::atomic::AtomicBool;

use icefield_datapath::BuildAccess;
use icefield_spec::PushPolicy;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use self::cgroup::BuildCgroup;
pub use self::entry::enter_sandbox;
use self::network::BuildNetwork;
use self::watchdog::Watchdog;
pub(crate) use self::watchdog::is_disk_low;
use crate::PushError;
use crate::directories::remove_tree;

/// The first host UID that builds are mapped to when the endpoint runs as root. systemd leaves this range unallocated.
const FIRST_UID: u32 = 0x7000_0000;
/// The number of mapped UIDs. Image builds need more than one.
const UID_COUNT: u32 = 65_536;
/// The host UIDs of `slirp4netns`, and of the listener.
const NETWORK_UID: u32 = FIRST_UID + UID_COUNT;
pub(crate) const LISTENER_UID: u32 = NETWORK_UID + 1;

/// The network mode of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// No network.
    None,
    /// Outbound access through `slirp4netns`, within the build's [`BuildAccess`].
    Outside,
    /// The host network.
    Host,
}

/// The settings that all sandboxes of an endpoint share.
#[derive(Debug, Clone)]
pub struct SandboxSettings {
    /// The `icefield` binary, which is [`Sandbox::PROGRAM`] inside. With the argument [`Sandbox::ENTRY`], it must call [`enter_sandbox`].
    pub program: PathBuf,
    /// The host's `PATH`.
    pub search_path: OsString,
    /// The network of builds that need one.
    pub network: Network,
    /// Additional host paths, bind-mounted read-only at the same location.
    pub readable: Vec<PathBuf>,
    /// Additional environment variables.
    pub variables: Vec<(String, OsString)>,
}

/// One sandboxed command invocation.
#[derive(Debug, Clone, Copy)]
pub struct Sandbox<'a> {
    /// The endpoint's settings.
    pub settings: &'a SandboxSettings,
    /// The resource limits.
    pub policy: &'a PushPolicy,
    /// The destinations that it may reach in the configured network mode; `None` for no network.
    pub access: Option<&'a BuildAccess>,
    /// The host directory mounted at `/source`.
    pub source: &'a Path,
    /// The host directory mounted at `/work`. It is wiped afterwards if it takes more than half of the disk limit.
    pub work: &'a Path,
    /// The host directory mounted at `/tmp`, created on start.
    pub scratch: &'a Path,
    /// The cancellation flag.
    pub stop: &'a AtomicBool,
}

impl Sandbox<'_> {
    /// The path of the `icefield` binary in the sandbox.
    pub const PROGRAM: &'static str = "/icefield";
    /// The hidden subcommand that serves as the sandbox entry point.
    pub const ENTRY: &'static str = "sandbox-entry";

    /// Runs `command` with `input` on stdin. `on_line` receives each stderr line, and `read` consumes stdout. Returns the result of `read`,
    /// and true if the command succeeded. No sandboxed process outlives the call.
    ///
    /// # Errors
    /// The sandbox does not start, exceeds a limit or is stopped.
    pub fn run<T: Send>(
        &self,
        command: &[OsString],
        input: &[u8],
        on_line: &(dyn Fn(&str) + Sync),
        read: impl FnOnce(&mut dyn Read) -> T + Send,
    ) -> Result<(T, bool), PushError> {
        let access = self.access.filter(|_| self.settings.network == Network::Outside);
        let network = access.map(|access| BuildNetwork::create(access, &self.settings.search_path)).transpose()?;
        let mut bubblewrap = layout::command(self, network.as_ref())?;
        bubblewrap.args([Self::PROGRAM, Self::ENTRY]).args(entry::arguments(self.policy)).args(command);
        let spawned = bubblewrap.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let missing = |error| PushError::NoSandbox(format!("bwrap (Debian: apt install bubblewrap): {error}"));
        let mut outer = KillOnDrop(spawned.map_err(missing)?);
        let (Some(mut stdin), Some(mut stdout), Some(mut stderr)) =
            (outer.0.stdin.take(), outer.0.stdout.take(), outer.0.stderr.take())
        else {
            return Err(io::Error::other("bwrap has no pipes").into());
        };
        if stdout.read_exact(&mut [0]).is_err() {
            let mut reason = String::new();
            stderr.read_to_string(&mut reason)?;
            return Err(PushError::NoSandbox(reason.trim().to_owned()));
        }
        let first = InitProcess::below(&outer.0)?;
        // Only builds run programs of the repository. Evaluations have the limits of their own worker.
        let group = self.access.map(|_| BuildCgroup::attach(first.id, self.policy.build_memory)).transpose()?;
        let watchdog = Watchdog::new(self, first.id, group.as_ref());
        let (result, watched) = std::thread::scope(|scope| {
            // If the process exits without reading, its exit status says so.
            scope.spawn(move || stdin.write_all(&[0]).and_then(|()| stdin.write_all(input)));
            scope.spawn(move || forward_lines(stderr, on_line));
            let reading = scope.spawn(move || read(&mut stdout));
            let watched = watchdog.watch(scope, &first);
            first.end();
            (reading.join(), watched)
        });
        if watchdog.is_cache_full() {
            remove_tree(self.work);
        }
        watched?;
        let result = result.map_err(|_| io::Error::other("cannot read the build result"))?;
        Ok((result, outer.0.wait()?.success()))
    }
}

/// Forwards build output up to a limit, then discards the rest without stopping the build.
pub(crate) fn forward_lines(stderr: impl Read, on_line: &(dyn Fn(&str) + Sync)) {
    const MAX_LINE_LEN: u64 = 4 << 10;
    const MAX_OUTPUT: u64 = 16 << 20;
    let mut reader = BufReader::new(stderr).take(MAX_OUTPUT);
    let mut line = Vec::new();
    while reader.by_ref().take(MAX_LINE_LEN).read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
        on_line(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
    // The pipe closes when the sandbox exits.
    let _ = io::copy(&mut reader.into_inner(), &mut io::sink());
}

/// A child process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// PID 1 of the sandbox, which exits only after all other processes.
struct InitProcess {
    id: i32,
    handle: OwnedFd,
}

impl InitProcess {
    fn below(outer: &Child) -> io::Result<Self> {
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", outer.id()))?;
        let id: i32 = children.trim().parse().map_err(io::Error::other)?;
        let process = Pid::from_raw(id).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { id, handle: pidfd_open(process, PidfdFlags::empty())? })
    }

    /// Waits up to `milliseconds` for the process to exit. Returns true if it has.
    fn has_exited(&self, milliseconds: i64) -> bool {
        let limit = rustix::time::Timespec { tv_sec: 0, tv_nsec: milliseconds * 1_000_000 };
        poll(&mut [PollFd::new(&self.handle, PollFlags::IN)], Some(&limit)).is_ok_and(|ready| ready > 0)
    }

    fn end(&self) {
        // It may have exited already.
        let _ = pidfd_send_signal(&self.handle, Signal::KILL);
        while !self.has_exited(100) {}
    }
}
