//! The processes that a monitor runs for its replica's network. They are its children, so they end with the run.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Pid;

use super::{ReplicaNetwork, slirp};
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::Monitor;

/// The line that a helper prints when it is ready. Any other line is an error message.
const READY: &str = "ready";

/// The running helpers of one replica, each with its name for error messages.
#[derive(Debug, Default)]
pub(crate) struct NetworkHelpers(Vec<(&'static str, Pid)>);

impl NetworkHelpers {
    /// Starts the port proxy, if the replica has ports on the host.
    pub(crate) fn start_port_proxy(&mut self, network: &ReplicaNetwork, dirs: &ReplicaDir) -> io::Result<()> {
        if !network.has_host_ports() {
            return Ok(());
        }
        self.start("the port proxy", command(&network.shim, &network.path)?.arg("proxy").arg(dirs.root()))
    }

    /// Starts the DNS server for the guest behind the network namespace at `namespace`.
    pub(crate) fn start_resolver(
        &mut self,
        network: &ReplicaNetwork,
        dirs: &ReplicaDir,
        namespace: &Path,
    ) -> io::Result<()> {
        let mut command = command(&network.shim, &network.path)?;
        self.start("the DNS server", command.arg("resolver").arg(dirs.root()).arg(namespace))
    }

    /// In user mode, starts slirp4netns for the network namespace at `namespace`. The working directory must be the replica's.
    /// It exits with the node's namespace, so that the replica is restarted in the next one.
    ///
    /// Replicas do not share one, because the mesh of a user-mode node identifies a caller by the process that owns the socket.
    pub(crate) fn start_slirp(&mut self, network: &ReplicaNetwork, namespace: &Path) -> io::Result<()> {
        let Some(node) = &network.attachment.namespace else { return Ok(()) };
        let mut command = Command::new(slirp::PROGRAM);
        command.env_clear().env("PATH", &network.path);
        let child = slirp::start(&mut command, node, namespace)?;
        self.0.push((slirp::PROGRAM, Pid::from_child(&child)));
        Ok(())
    }

    /// Fails if one of the helpers has exited.
    pub(crate) fn check(&self, monitor: &Monitor) -> io::Result<()> {
        match self.0.iter().find(|(_, pid)| monitor.status(*pid).is_some()) {
            Some((name, _)) => Err(io::Error::other(format!("{name}, which provides its network, has exited"))),
            None => Ok(()),
        }
    }

    fn start(&mut self, name: &'static str, command: &mut Command) -> io::Result<()> {
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().context(format_args!("start {name}"))?;
        self.0.push((name, Pid::from_child(&child)));
        let mut line = String::new();
        BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).read_line(&mut line)?;
        match line.trim_end() {
            READY => Ok(()),
            "" => Err(io::Error::other(format!("{name} exited before it was ready"))),
            error => Err(io::Error::other(error)),
        }
    }
}

/// Returns the command `shim network`, which searches `path` for programs.
pub(super) fn command(shim: &[impl AsRef<OsStr>], path: &str) -> io::Result<Command> {
    let [program, arguments @ ..] = shim else { return Err(io::Error::other("the agent has no shim command")) };
    let mut command = Command::new(program);
    command.args(arguments).arg("network").env_clear().env("PATH", path).current_dir("/").stdin(Stdio::null());
    Ok(command)
}

/// Runs as a helper: calls `start` while this process has only one thread, reports the result, and runs the spawned tasks forever.
pub(super) fn run(start: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        if let Err(error) = start() {
            writeln!(io::stdout(), "{error}")?;
            return Err(error);
        }
        writeln!(io::stdout(), "{READY}")?;
        std::future::pending().await
    })
}
