//! A node for a test: its directory, its agent, and a stand-in for its cluster.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use icefield_agent::{
    Agent, AgentConfig, AgentError, LogLimits, LogRetention, NixConfig, Security, ServiceUsers, Shutdown, Sources,
    Timings, kill_all,
};
use icefield_api::{Capacity, Heartbeat, ReplicaReport, ReplicaState, VolumeMetadata, VolumeOwner};
use icefield_pki::LocalToken;
use icefield_plan::{
    Epoch, Generation, GenerationNumber, NodeConfig, PlannedReplica, PlannedUnit, PlannedVolume, ReplicaId, VolumeId,
};
use icefield_spec::{Bytes, Cpu, Health, Millis, Name, Probe, Run, Unit};
use icefield_worker::TemplateWorker;

use crate::fake_server::FakeServer;

pub(crate) fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

pub(crate) fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
    text.parse().unwrap()
}

/// Returns a unit that runs `script` in a shell.
pub(crate) fn sh(script: &str) -> Unit {
    exec(&["sh", "-c", script])
}

pub(crate) fn exec(command: &[&str]) -> Unit {
    let run = Run::Exec { command: command.iter().map(|word| (*word).to_owned()).collect() };
    Unit { stop_grace: Millis::new(2_000), ..Unit::new(run, Cpu::from_millis(100), Bytes::new(64 << 20)) }
}

/// Returns a health check that runs `script` often.
pub(crate) fn check(script: &str) -> Health {
    Health {
        probe: Probe::Exec { command: ["sh", "-c", script].map(str::to_owned).to_vec() },
        interval: Millis::new(50),
        timeout: Millis::new(10_000),
        threshold: 2,
        grace: Millis::new(60_000),
    }
}

/// The id of a replica, its unit and its ports.
pub(crate) type DesiredReplica<'a> = (&'a str, &'a Unit, &'a [(&'a str, u16)]);

pub(crate) struct Fixture {
    directory: tempfile::TempDir,
    pub(crate) cluster: FakeServer,
    agent: Option<Agent>,
    pub(crate) log: LogLimits,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { directory, cluster: FakeServer::start().await, agent: None, log: LogLimits::default() }
    }

    /// Returns a node with a running agent.
    pub(crate) async fn running() -> Self {
        let mut fixture = Self::new().await;
        fixture.start().await;
        fixture
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Returns a path in the test's own directory.
    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    pub(crate) fn replica_path(&self, replica: &str, file: &str) -> PathBuf {
        self.data().join("replicas").join(replica.replace('/', "-")).join(file)
    }

    pub(crate) fn config(&self) -> AgentConfig {
        config(&self.data(), &self.cluster.url, self.log)
    }

    pub(crate) async fn try_start(&self) -> Result<Agent, AgentError> {
        Agent::start(self.config()).await
    }

    pub(crate) async fn start(&mut self) {
        self.start_with(self.config()).await;
    }

    pub(crate) async fn start_with(&mut self, config: AgentConfig) {
        self.cluster.forget();
        self.agent = Some(Agent::start(config).await.unwrap());
    }

    /// Drops the agent immediately, as if it were killed.
    pub(crate) fn kill_agent(&mut self) {
        self.agent = None;
    }

    pub(crate) async fn shut_down(&mut self, how: Shutdown) {
        self.agent.take().unwrap().shut_down(how).await.unwrap();
    }

    pub(crate) fn api(&self) -> std::net::SocketAddr {
        self.agent.as_ref().unwrap().api()
    }

    /// Starts an agent in a separate process.
    pub(crate) fn start_process(&self) -> Child {
        self.cluster.forget();
        let program = std::env::current_exe().unwrap();
        let args = [self.data().display().to_string(), self.cluster.url.clone()];
        Command::new(program).arg("agent").args(args).stdin(Stdio::piped()).spawn().unwrap()
    }

    /// Offers generation `number` with these replicas.
    pub(crate) fn want(&self, number: u64, replicas: &[(&str, &Unit)]) {
        let with_ports: Vec<_> = replicas.iter().map(|(id, unit)| (*id, *unit, &[] as &[_])).collect();
        self.want_with_ports(number, &with_ports);
    }

    pub(crate) fn want_with_ports(&self, number: u64, replicas: &[DesiredReplica<'_>]) {
        let generation = generation(number, replicas);
        self.create_volumes(&generation.config);
        self.cluster.offer(generation);
    }

    /// Returns the directory of a replica's volume `data`.
    pub(crate) fn volume(&self, replica: &str) -> PathBuf {
        self.data().join("volumes").join(planned_volume(replica, &name("data")).id.to_string())
    }

    /// Puts the volumes of `node_config` on the disk, as an earlier generation would have.
    fn create_volumes(&self, node_config: &NodeConfig) {
        for (replica, planned) in &node_config.replicas {
            for (key, PlannedVolume { id, epoch, .. }) in &planned.volumes {
                let directory = self.data().join("volumes").join(id.to_string());
                if !directory.exists() {
                    std::fs::create_dir_all(directory.join("data")).unwrap();
                    let metadata = VolumeMetadata::new(*id, *epoch, VolumeOwner::of(replica, false), key.clone());
                    std::fs::write(directory.join("volume.json"), serde_json::to_vec(&metadata).unwrap()).unwrap();
                }
            }
        }
    }

    /// Returns the report on `replica` once `is` accepts it.
    pub(crate) async fn report(&self, replica: &str, is: impl Fn(&ReplicaReport) -> bool) -> ReplicaReport {
        let beat = self.cluster.heartbeat(|beat| report_of(beat, replica).is_some_and(&is)).await;
        report_of(&beat, replica).unwrap().clone()
    }

    /// Returns the PID of `replica` once it is healthy.
    pub(crate) async fn healthy(&self, replica: &str) -> u32 {
        self.report(replica, |report| report.state == ReplicaState::Healthy).await.pid.unwrap()
    }

    /// Waits until `replica` is no longer reported.
    pub(crate) async fn gone(&self, replica: &str) {
        self.cluster.heartbeat(|beat| report_of(beat, replica).is_none()).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.agent = None;
        let killed = kill_all(&self.data());
        assert!(killed.is_ok() || std::thread::panicking(), "{killed:?}");
    }
}

fn report_of<'a>(beat: &'a Heartbeat, replica: &str) -> Option<&'a ReplicaReport> {
    beat.replicas.iter().find(|report| report.replica.to_string() == replica)
}

fn planned_volume(replica: &str, key: &Name) -> PlannedVolume {
    PlannedVolume { id: VolumeId::derive(&(replica, key)), epoch: Epoch::FIRST, preparation: None }
}

pub(crate) fn generation(number: u64, replicas: &[DesiredReplica<'_>]) -> Generation {
    let mut node_config = NodeConfig { address: "127.0.0.1".into(), ..NodeConfig::empty(name("test"), name("n1")) };
    for (id, unit, ports) in replicas {
        let volumes = unit.local_volumes().map(|key| (key.clone(), planned_volume(id, key))).collect();
        let id: ReplicaId = id.parse().unwrap();
        let revision = unit.revision();
        node_config.units.insert(revision, PlannedUnit { service: id.service.clone(), unit: (*unit).clone().into() });
        let ports = ports.iter().map(|(port, number)| (name(port), *number)).collect();
        node_config.replicas.insert(
            id,
            PlannedReplica {
                revision,
                ip: None,
                ports,
                volumes,
                lineage: None,
                secret_versions: BTreeMap::new(),
                restart: 0,
                held: false,
                uses: BTreeMap::new(),
                size: None,
            },
        );
    }
    Generation::new(GenerationNumber::new(number), node_config)
}

/// Returns the token of the cluster in these tests.
pub(crate) fn token() -> LocalToken {
    format!("icefield-local.{}", "a".repeat(52)).parse().unwrap()
}

fn config(data: &Path, server: &str, log: LogLimits) -> AgentConfig {
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".into());
    AgentConfig {
        node: name("n1"),
        servers: vec![server.to_owned()],
        security: Security::Plain(token()),
        data: data.to_owned(),
        address: "127.0.0.1".parse().unwrap(),
        listen: ([127, 0, 0, 1], 0).into(),
        capacity: Capacity { cpu: Cpu::from_millis(4000), memory: Bytes::new(1 << 30), ports: None },
        metrics: None,
        exec_dir: None,
        nix: NixConfig { program: "/nowhere/nix".into(), store: None },
        sources: Sources::default(),
        exchange: None,
        base_env: BTreeMap::from([("PATH".to_owned(), path)]),
        users: ServiceUsers::Agent,
        shim_command: vec![std::env::current_exe().unwrap().into(), "shim".into()],
        templates: TemplateWorker::new(vec![std::env::current_exe().unwrap().into(), "template-worker".into()]),
        secrets_on_disk: true,
        timings: Timings::default(),
        log,
        archived_logs: LogRetention::default(),
        system: None,
        checks_drivers: false,
        guests: Default::default(),
        dns: None,
        host: Default::default(),
        clock: None,
    }
}

/// Runs an agent until its stdin is closed or it is killed.
pub(crate) fn agent_process(args: &[String]) -> ExitCode {
    let [data, server] = args else { return ExitCode::FAILURE };
    let config = config(Path::new(data), server, LogLimits::default());
    block_on(async {
        let agent = Agent::start(config).await.unwrap();
        let end = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin()));
        end.await.unwrap().unwrap();
        agent.shut_down(Shutdown::Leave).await.unwrap();
    });
    ExitCode::SUCCESS
}

/// Returns a free port, and another one each time. It is below the range from which the kernel takes ports for connections.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 10_000 + u16::try_from(std::process::id() % 100).unwrap() * 100;
    loop {
        let port = first + NEXT.fetch_add(1, Ordering::Relaxed);
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            return port;
        }
    }
}

/// Waits until `is` returns true.
pub(crate) async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is() {
        assert!(started.elapsed() < Duration::from_secs(20), "not so: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// True if the process `pid` runs; a zombie does not count.
pub(crate) fn runs(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z')))
}

pub(crate) fn signal(pid: u32, signal: &str) {
    let status = Command::new("kill").arg(format!("-{signal}")).arg(pid.to_string()).status().unwrap();
    assert!(status.success(), "kill -{signal} {pid}");
}

/// Returns the number in `file`, once there is one.
pub(crate) async fn number_in(file: &Path) -> u32 {
    let read = || std::fs::read_to_string(file).ok()?.trim().parse().ok();
    until(&format!("a number in {}", file.display()), || read().is_some()).await;
    read().unwrap()
}

/// Returns the drivers in a heartbeat, without those that depend on Podman or a hypervisor being installed.
pub(crate) fn plain_drivers(beat: &Heartbeat) -> Vec<&str> {
    let names = beat.drivers.iter().map(|driver| driver.as_str());
    names.filter(|name| !["container", "microvm", "nixos"].iter().any(|kind| name.starts_with(kind))).collect()
}
