//! The process that holds the listening sockets, and replaces the worker.

use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::time::{Duration, SystemTime};

use icefield_spec::{Gateway, ProxyConfig};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::config_watcher::{FileStamp, read_config};
use crate::listener::{Listener, ListeningPort};
use crate::worker_crashes::WorkerCrashes;
use crate::{ProxyFiles, handover};

/// The running executable. It stays the same when an upgrade replaces the file.
const SELF_EXE: &str = "/proc/self/exe";

/// The number of missed heartbeats, one per second, after which a worker is killed.
const MAX_MISSED_HEARTBEATS: u32 = 10;

struct Worker {
    process: Child,
    /// The number of consecutive checks without a heartbeat. Unlike a clock, it does not advance while the machine is paused.
    missed_heartbeats: u32,
    channel: OwnedFd,
}

impl Worker {
    /// Kills the process if it hangs. This is called once a second.
    fn check(&mut self) {
        self.missed_heartbeats = if handover::has_heartbeat(&self.channel) { 0 } else { self.missed_heartbeats + 1 };
        if self.missed_heartbeats == MAX_MISSED_HEARTBEATS {
            tracing::warn!("killing the worker: no heartbeat for {MAX_MISSED_HEARTBEATS} s");
            // It may have just exited.
            let _ = self.process.start_kill();
        }
    }
}

struct Supervisor {
    arguments: Vec<OsString>,
    listeners: Vec<Listener>,
    /// The ports to open on 127.0.0.1 as well, once a route is for `localhost`.
    local_ports: Vec<ListeningPort>,
    serves_localhost: bool,
    /// The executable for new workers.
    program: String,
    /// The workers that were replaced and still have connections.
    draining: JoinSet<()>,
}

/// Listens on `ports` and keeps a worker running, until SIGTERM or SIGINT. A worker is this executable with `arguments`, which must invoke
/// [`crate::work`]. It is replaced when it exits or hangs, on SIGUSR2, and when the configuration names another version of the executable.
///
/// If `node_address` is a loopback address, the proxy listens only there, because several nodes share the machine.
///
/// # Errors
/// A port is taken, no worker can be started, or the workers keep crashing.
pub fn supervise(
    files: &ProxyFiles,
    node_address: &str,
    ports: &[ListeningPort],
    arguments: Vec<OsString>,
) -> io::Result<()> {
    let address = node_address.parse::<IpAddr>().ok().filter(IpAddr::is_loopback);
    let is_web = |port: &&ListeningPort| [Gateway::HTTP, Gateway::HTTPS].contains(&port.name.as_str());
    let supervisor = Supervisor {
        arguments,
        listeners: ports.iter().map(|port| port.bind(address)).collect::<io::Result<_>>()?,
        local_ports: if address.is_some() {
            ports.iter().filter(is_web).cloned().collect()
        } else {
            Default::default()
        },
        serves_localhost: false,
        program: SELF_EXE.into(),
        draining: JoinSet::new(),
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(supervisor.run(files))
}

impl Supervisor {
    #[tracing::instrument(name = "proxy_supervisor", skip_all)]
    async fn run(mut self, files: &ProxyFiles) -> io::Result<()> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut replace = signal(SignalKind::user_defined2())?;
        let mut stamp = FileStamp::of(&files.config);
        let first = read_config(&files.config)?;
        self.open_local_ports(&first);
        let mut version = first.version;
        let mut crashes = WorkerCrashes::load();
        let mut worker = self.start(SELF_EXE)?;
        loop {
            tokio::select! {
                biased;
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                _ = replace.recv() => self.replace(&mut worker, self.program.clone()),
                status = worker.process.wait() => {
                    let status = status?;
                    crashes.record(SystemTime::now());
                    if crashes.is_loop() {
                        crashes.save();
                        let hint = "if it runs out of memory, raise the proxy's `memory`";
                        return Err(io::Error::other(format!("the worker keeps exiting ({status}); {hint}")));
                    }
                    tracing::warn!("the worker exited ({status}); restarting it");
                    worker = self.start(&self.program).or_else(|_| self.start(SELF_EXE))?;
                }
                Some(_) = self.draining.join_next() => {}
                () = tokio::time::sleep(Duration::from_secs(1)) => {
                    worker.check();
                    let before = std::mem::replace(&mut stamp, FileStamp::of(&files.config));
                    if stamp == before {
                        if self.bind_local_ports() {
                            self.replace(&mut worker, self.program.clone());
                        }
                        continue;
                    }
                    let Ok(config) = read_config(&files.config) else { continue };
                    let has_more_ports = self.open_local_ports(&config);
                    if std::mem::replace(&mut version, config.version) != version {
                        self.replace(&mut worker, config.program);
                    } else if has_more_ports {
                        self.replace(&mut worker, self.program.clone());
                    }
                }
            }
        }
        self.listeners.clear();
        self.retire(worker);
        self.draining.join_all().await;
        Ok(())
    }

    /// Binds the loopback ports for `localhost` and its subdomains. Returns true if any listener was added.
    fn open_local_ports(&mut self, config: &ProxyConfig) -> bool {
        self.serves_localhost |= config.gateway.hosts().iter().any(|host| host.rsplit('.').next() == Some("localhost"));
        self.bind_local_ports()
    }

    /// Only one replica on the machine can have these ports. The others keep trying, so that one takes over when it dies.
    fn bind_local_ports(&mut self) -> bool {
        let before = self.listeners.len();
        if self.serves_localhost {
            let bind = |port: &ListeningPort| port.bind(Some(Ipv4Addr::LOCALHOST.into()));
            self.local_ports.retain(|port| bind(port).map(|listener| self.listeners.push(listener)).is_err());
        }
        self.listeners.len() > before
    }

    /// Starts a worker, and waits until it serves.
    fn start(&self, program: &str) -> io::Result<Worker> {
        let (channel, theirs) = handover::channel()?;
        let mut command = Command::new(program);
        let process = command.arg0("icefield").args(&self.arguments).stdin(theirs).kill_on_drop(true).spawn()?;
        // The command holds the worker's end of the channel, which would hide that the worker has exited.
        drop(command);
        handover::send(&channel, &self.listeners)?;
        Ok(Worker { process, missed_heartbeats: 0, channel })
    }

    fn replace(&mut self, worker: &mut Worker, program: String) {
        match self.start(&program) {
            Ok(next) => {
                tracing::info!(program, "a new worker has taken over");
                self.retire(std::mem::replace(worker, next));
                self.program = program;
            }
            Err(error) => tracing::warn!("keeping the current worker: cannot start {program}: {error}"),
        }
    }

    fn retire(&mut self, mut worker: Worker) {
        handover::request_drain(&worker.channel);
        self.draining.spawn(async move {
            while tokio::time::timeout(Duration::from_secs(1), worker.process.wait()).await.is_err() {
                worker.check();
            }
        });
    }
}
