use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use icefield_build::BuildOptions;
use icefield_client::Client;
use icefield_command::{CommandError, Reporter};
use icefield_fs::write_private;
use icefield_nix::NixConfig;
use icefield_pki::LocalToken;
use icefield_spec::Name;
use rustix::process::Signal;
use tokio::sync::mpsc;

use super::process::{ProcessSpec, Supervised};
use super::reserved_port::ReservedPort;
use super::slots::Slots;
use super::stop::kill_replicas;
use crate::{DevGit, Layout, Running, RunningGit, RunningNode, RunningServer};

/// The processes of a dev cluster.
#[derive(Debug)]
pub struct DevCluster {
    layout: Layout,
    slots: Slots,
    /// The token that the cluster accepts.
    token: LocalToken,
    /// The source file that is applied.
    file: PathBuf,
    temporary: bool,
    nix: NixConfig,
    servers: BTreeMap<String, (String, Supervised)>,
    git: Option<(RunningGit, Supervised)>,
    /// The reservations of the servers' ports.
    reserved: Vec<ReservedPort>,
    /// The agents by node, each with the address where it serves DNS.
    nodes: BTreeMap<Name, (SocketAddr, Supervised)>,
    notes: mpsc::UnboundedSender<String>,
}

/// The shutdown timeout of a server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for an agent to stop its replicas. Then it is killed.
const AGENT_TIMEOUT: Duration = Duration::from_secs(12);

impl DevCluster {
    /// Creates a cluster without starting it. `notes` receives a line when one of its processes exits unexpectedly.
    pub fn new(
        layout: Layout,
        file: PathBuf,
        temporary: bool,
        nix: NixConfig,
        notes: mpsc::UnboundedSender<String>,
    ) -> Result<Self, CommandError> {
        let slots = Slots::load(&layout)?;
        let fail = |error: &dyn std::error::Error| CommandError::caused_by("cannot create the cluster's token", error);
        let token = LocalToken::generate().map_err(|error| fail(&error))?;
        write_private(&layout.token(), format!("{}\n", token.reveal()).as_bytes()).map_err(|error| fail(&error))?;
        Ok(Self {
            layout,
            slots,
            token,
            file,
            temporary,
            nix,
            servers: BTreeMap::new(),
            git: None,
            reserved: Vec::new(),
            nodes: BTreeMap::new(),
            notes,
        })
    }

    /// Starts `count` servers, each on its own port. Without `production_timing`, they skip the default waiting times of rollouts.
    pub fn start_servers(&mut self, count: u8, production_timing: bool) -> Result<(), CommandError> {
        let mut peers = Vec::new();
        for number in 1..=count {
            let name = format!("s{number}");
            let (port, reserved) = self.slots.server(&name)?;
            self.reserved.push(reserved);
            peers.push((name, port));
        }
        self.slots.save(&self.layout)?;
        for (name, port) in &peers {
            let mut arguments = self.common_arguments("server");
            arguments.extend(["--name".into(), name.into()]);
            arguments.extend(["--listen".into(), format!("127.0.0.1:{port}").into()]);
            arguments.extend(["--data".into(), self.layout.server(name).into()]);
            arguments.extend((!production_timing).then(|| "--skip-waits".into()));
            for (peer, port) in &peers {
                arguments.extend(["--peer".into(), format!("{peer}=http://127.0.0.1:{port}").into()]);
            }
            let spec = ProcessSpec {
                title: format!("server {name}"),
                arguments,
                log: self.layout.log(name),
                power_off_marker: None,
                stop_signal: Signal::TERM,
                shutdown_timeout: SERVER_TIMEOUT,
            };
            let url = format!("http://127.0.0.1:{port}");
            self.servers.insert(name.clone(), (url, Supervised::start(spec, self.notes.clone())));
        }
        Ok(())
    }

    /// Starts the git endpoint. The servers must have been started.
    pub fn start_git(&mut self, git: &DevGit, build: &BuildOptions) -> Result<RunningGit, CommandError> {
        let (ssh, reserved) = match ReservedPort::take(DevGit::PORT) {
            Ok(reserved) => (DevGit::PORT, reserved),
            Err(_) => self.slots.server("git-ssh")?,
        };
        let (http, reserved_too) = self.slots.server("git-http")?;
        self.reserved.extend([reserved, reserved_too]);
        self.slots.save(&self.layout)?;
        let ports = RunningGit { ssh, http };
        let mut arguments =
            [vec!["git".into()], self.common_arguments("serve"), git.arguments(&self.layout, ports, build)?].concat();
        arguments.extend(["--server".into(), self.urls().join(",").into()]);
        let title = "git endpoint".into();
        let log = self.layout.log("git");
        let spec = ProcessSpec {
            title,
            arguments,
            log,
            power_off_marker: None,
            stop_signal: Signal::TERM,
            shutdown_timeout: SERVER_TIMEOUT,
        };
        self.git = Some((ports, Supervised::start(spec, self.notes.clone())));
        Ok(ports)
    }

    /// Starts agents for those `wanted` nodes that have none yet.
    pub fn start_nodes(&mut self, wanted: &[Name]) -> Result<(), CommandError> {
        let missing: Vec<&Name> = wanted.iter().filter(|name| !self.nodes.contains_key(*name)).collect();
        let directory = self.file.parent().unwrap_or(&self.file).to_path_buf();
        let mut specs = Vec::new();
        for name in missing {
            let (address, ports) = self.slots.node(name.as_str())?;
            let mut arguments = self.common_arguments("agent");
            arguments.extend(["--node".into(), name.as_str().into()]);
            arguments.extend(["--address".into(), address.to_string().into()]);
            arguments.extend(["--ports".into(), ports.to_string().into()]);
            let dns = SocketAddr::from((address, self.slots.dns()?));
            arguments.extend(["--dns".into(), dns.to_string().into()]);
            arguments.extend(["--exec-dir".into(), directory.clone().into()]);
            arguments.extend(["--data".into(), self.layout.node(name.as_str()).into()]);
            arguments.extend(icefield_build::nix_arguments(&self.nix));
            for url in self.urls() {
                arguments.extend(["--server".into(), url.into()]);
            }
            let spec = ProcessSpec {
                title: format!("agent {name}"),
                arguments,
                log: self.layout.log(&format!("node-{name}")),
                power_off_marker: Some(self.layout.power_off_marker(name.as_str())),
                stop_signal: Signal::INT,
                shutdown_timeout: AGENT_TIMEOUT,
            };
            specs.push((name.clone(), dns, spec));
        }
        self.slots.save(&self.layout)?;
        for (name, dns, spec) in specs {
            self.nodes.insert(name, (dns, Supervised::start(spec, self.notes.clone())));
        }
        Ok(())
    }

    /// Stops the agents of nodes that are not `wanted`. Each stops its replicas first; any that remain are killed.
    pub async fn stop_other_nodes(&mut self, wanted: &[Name], reporter: &dyn Reporter) {
        let gone: Vec<Name> = self.nodes.keys().filter(|name| !wanted.contains(name)).cloned().collect();
        let agents: Vec<_> = gone.iter().filter_map(|name| self.nodes.remove(name)).collect();
        stop_all(agents.into_iter().map(|(_, agent)| agent)).await;
        let directories: Vec<PathBuf> = gone.iter().map(|name| self.layout.node(name.as_str())).collect();
        kill_replicas(&directories, reporter);
    }

    /// Returns the common arguments of child processes. The token is passed in a file, because other users can read command lines.
    fn common_arguments(&self, role: &str) -> Vec<OsString> {
        let parent = std::process::id().to_string();
        vec![role.into(), "--die-with-parent".into(), parent.into(), "--plain".into(), self.layout.token().into()]
    }

    /// Returns a client of the cluster.
    pub fn client(&self) -> Client {
        Client::local(&self.token, self.urls())
    }

    /// Returns the token that the cluster accepts.
    pub const fn token(&self) -> &LocalToken {
        &self.token
    }

    /// Returns the URLs of the servers.
    pub fn urls(&self) -> Vec<String> {
        self.servers.values().map(|(url, _)| url.clone()).collect()
    }

    /// Returns the address where one of the nodes serves DNS; `None` if there is no node.
    pub fn dns(&self) -> Option<SocketAddr> {
        self.nodes.values().map(|(dns, _)| *dns).next()
    }

    /// Returns the cluster's running processes.
    pub fn running(&self) -> Running {
        let servers = self.servers.iter().map(|(name, (api, server))| RunningServer {
            name: name.clone(),
            api: api.clone(),
            pid: *server.pid.borrow(),
        });
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|(name, (dns, agent))| RunningNode {
            name: name.to_string(),
            pid: *agent.pid.borrow(),
            dns: Some(*dns),
        });
        Running {
            schema: 1,
            pid: std::process::id(),
            file: self.file.clone(),
            started_in: std::env::current_dir().unwrap_or_default(),
            data: self.layout.root().to_path_buf(),
            temporary: self.temporary,
            servers: servers.collect(),
            nodes: nodes.collect(),
            git: self.git.as_ref().map(|(ports, _)| *ports),
            applied: None,
            forwarded: BTreeMap::new(),
        }
    }

    /// Stops everything. Servers stop first, so that they do not reschedule the replicas of stopping agents.
    pub async fn stop(self, reporter: &dyn Reporter) {
        stop_all(self.servers.into_values().map(|(_, server)| server).chain(self.git.map(|(_, git)| git))).await;
        stop_all(self.nodes.into_values().map(|(_, agent)| agent)).await;
        kill_replicas(&self.layout.nodes(), reporter);
    }
}

/// Stops processes concurrently.
async fn stop_all(processes: impl Iterator<Item = Supervised>) {
    let tasks: Vec<_> = processes.map(|process| tokio::spawn(process.stop())).collect();
    for task in tasks {
        // An error means that the task panicked, so there is nothing left to wait for.
        let _ = task.await;
    }
}
