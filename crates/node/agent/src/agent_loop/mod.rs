//! The agent's main loop: receives events, lets `core` decide, and executes the decisions.

mod event;
mod files;
mod firewall;
mod floating_ips;
mod foreign_ports;
mod log_sinks;
mod memory;
mod mesh;
mod network;
mod preparations;
mod renderer;
mod replicas;
mod report;
mod requirements;
mod resize;
mod runs;
mod server_link;
mod system;
mod tasks;
mod volumes;

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use icefield_agent_core::{Action, InitialState, Moment, NodeState, NodeTarget, decide};
use icefield_cgroup::Cgroups;
use icefield_clock::ClockMonitor;
use icefield_plan::{Generation, NodeLink};
use icefield_runtime::data::private;
use icefield_runtime::data::trash::delete_or_warn;
use icefield_runtime::driver::shut_down_drivers;
use icefield_runtime::freeze::thaw_abandoned;
use icefield_runtime::time::{Alarm, Uptime, unix_time};
use icefield_spec::{ServiceName, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::event::{AgentEvent, HealthCheckEvent};
use self::firewall::NodeFirewall;
use self::floating_ips::FloatingIps;
use self::foreign_ports::ForeignPorts;
use self::memory::{OomChecks, watch_memory};
use self::mesh::NodeMesh;
use self::network::NetworkHandle;
use self::renderer::{RenderedFiles, Renderer};
use self::requirements::Requirements;
use self::runs::Runs;
pub(crate) use self::server_link::Listeners;
use self::server_link::ServerLink;
use self::system::NodeSystem;
use self::tasks::Tasks;
use self::volumes::VolumeScans;
use crate::AgentConfig;
use crate::activation::Activation;
use crate::backups::BackupTasks;
use crate::backups::capture::{Capturer, VolumeGate};
use crate::backups::dump::DumpLoads;
use crate::backups::node_target::NodeTargetServer;
use crate::discovery::Discovery;
use crate::driver_checks::DriverResults;
use crate::files::ReloadSchedule;
use crate::generation::GenerationSelector;
use crate::log_sinks::LogSinks;
use crate::metrics::MetricsCollector;
use crate::outbox::Outbox;
use crate::replica::archived_logs::ArchivedLogs;
use crate::replica::{Adopted, Launcher, Run, Teams, adopt};
use crate::servers::AckedHeartbeat;
use crate::shutdown::{Shutdown, is_host_shutting_down};
use crate::volumes::standby::{StandbyKeepers, StandbySources};
use crate::volumes::{Copies, VolumeHolds, VolumeStore};

/// The agent's main loop.
pub(crate) struct AgentLoop {
    config: AgentConfig,
    generation: GenerationSelector,
    /// The state of all replicas, from which `core` decides.
    state: NodeState,
    runs: Runs,
    launcher: Launcher,
    driver_results: DriverResults,
    requirements: Requirements,
    renderer: Renderer,
    reloads: ReloadSchedule,
    oom_checks: OomChecks,
    foreign_ports: ForeignPorts,
    sizes: resize::ResizeState,
    archived_logs: ArchivedLogs,
    log_sinks: LogSinks,
    system: NodeSystem,
    mesh: NodeMesh,
    /// The on-demand services for which the gateways have recently had requests.
    demand: Vec<ServiceName>,
    network: NetworkHandle,
    firewall: Option<NodeFirewall>,
    floating_ips: FloatingIps,
    resolv_conf_problem: Option<String>,
    holds: VolumeHolds,
    teams: Teams,
    volume_scans: VolumeScans,
    copies: Copies,
    standby_keepers: StandbyKeepers,
    standby_sources: StandbySources,
    capturer: Capturer,
    dump_loads: DumpLoads,
    node_target: NodeTargetServer,
    backups: BackupTasks,
    collector: Arc<MetricsCollector>,
    clock: Option<ClockMonitor>,
    /// Watches service endpoints. `None` once the loop has spawned it.
    discovery: Option<Discovery>,
    tasks: Tasks,
    events: mpsc::UnboundedReceiver<AgentEvent>,
    /// The time when it was told to stop for good. Its volumes switch over to their standbys first.
    departing_since: Option<Moment>,
    stopping: bool,
    monotonic_epoch: Instant,
    /// The agent's start time.
    started: Timestamp,
}

/// The timers that wake an idle agent.
pub(crate) struct Alarms {
    pub(crate) work: Alarm,
    pub(crate) heartbeats: Alarm,
}

impl AgentLoop {
    pub(crate) fn new(
        config: AgentConfig,
        launcher: Launcher,
        generation: GenerationSelector,
        (discovery, link): (Discovery, NodeLink),
        activation: Option<Activation>,
        collector: MetricsCollector,
        clock: Option<ClockMonitor>,
    ) -> Self {
        if let Some(missing) = launcher.groups.missing() {
            tracing::warn!("{missing}");
        }
        let (sender, events) = mpsc::unbounded_channel();
        let context = log_sinks::context(&config);
        let store = VolumeStore::new(launcher.dirs.clone());
        let holds = VolumeHolds::new(store.clone(), Outbox::new(&sender, |()| AgentEvent::VolumesChanged));
        let gate = VolumeGate::default();
        let capturer = Capturer::new(store.clone(), config.shim_command.clone(), gate.clone());
        Self {
            generation,
            state: NodeState::new(config.timings.clone()),
            runs: Runs::new(&config, gate),
            driver_results: DriverResults::initial(&launcher.drivers, config.checks_drivers),
            requirements: Requirements::new(&launcher.dirs),
            renderer: Renderer::new(config.templates.clone()),
            reloads: ReloadSchedule::default(),
            oom_checks: OomChecks::default(),
            foreign_ports: ForeignPorts::default(),
            sizes: resize::ResizeState::default(),
            archived_logs: ArchivedLogs::open(&launcher.dirs, config.archived_logs),
            log_sinks: LogSinks::new(launcher.dirs.clone(), context, Outbox::new(&sender, AgentEvent::LogSinkReported)),
            system: NodeSystem::new(activation),
            mesh: NodeMesh::open(&launcher.dirs),
            demand: Vec::new(),
            network: NetworkHandle::new(link, &launcher.drivers),
            firewall: config.host.firewall.then(NodeFirewall::default),
            floating_ips: FloatingIps::default(),
            resolv_conf_problem: None,
            volume_scans: VolumeScans::new(&store),
            teams: Teams::default(),
            standby_keepers: StandbyKeepers::new(
                store.clone(),
                config.security.clone(),
                Outbox::new(&sender, AgentEvent::StandbyChanged),
            ),
            standby_sources: StandbySources::new(holds.clone(), capturer.clone()),
            capturer,
            dump_loads: DumpLoads::new(holds.clone(), config.shim_command.clone()),
            node_target: NodeTargetServer::new(&launcher.dirs),
            holds,
            copies: Copies::new(store, config.security.clone(), Outbox::new(&sender, AgentEvent::VolumeCopied)),
            backups: BackupTasks::default(),
            collector: Arc::new(collector),
            clock,
            discovery: Some(discovery),
            tasks: Tasks::new(sender),
            events,
            departing_since: None,
            stopping: false,
            monotonic_epoch: Instant::now(),
            started: unix_time(),
            config,
            launcher,
        }
    }

    /// Adopts the replicas that a previous agent left.
    #[tracing::instrument(name = "adopt_replicas", skip_all, fields(node = %self.config.node))]
    pub(crate) async fn adopt(&mut self) -> io::Result<()> {
        for (id, dirs) in self.launcher.dirs.known_replicas()? {
            thaw_abandoned(&dirs);
            let Adopted { found, spec, running } = adopt(&id, &dirs).await;
            let is_starting = matches!(found, InitialState::Starting { .. });
            self.state.adopt(id.clone(), found, self.now());
            let Some(spec) = spec else { continue };
            let mut run = Run::new(Arc::new(spec), dirs);
            match running {
                Some((process, watch)) if is_starting => {
                    self.runs.resume_sandbox(&run, process, watch, &mut self.tasks)
                }
                Some((process, watch)) => {
                    tracing::info!(replica = %id, pid = process.pid(), "adopted");
                    run.adopt(process.clone(), self.state.is_healthy(&id));
                    watch_memory(&mut run);
                    self.runs.wait_for_exit(&run, process, watch, &mut self.tasks);
                }
                None => self.runs.release(&run).await,
            }
            self.runs.insert(id, run);
        }
        Ok(())
    }

    /// Runs until the agent is shut down.
    #[tracing::instrument(name = "agent", skip_all, fields(node = %self.config.node))]
    pub(crate) async fn run(mut self, listeners: Listeners, alarms: Alarms, shutdown: oneshot::Receiver<Shutdown>) {
        if self.has_ruleset() {
            crate::nftables::restore(&self.launcher.drivers.host, self.config.host.blocks_metadata);
        }
        if self.generation.accept_saved_generation(self.now()) {
            self.apply_generation();
        }
        // A previous agent may have exited before it updated the files of its replicas.
        self.schedule_file_check();
        let next = self.reconcile();
        let mut link = self.connect(listeners, alarms.heartbeats);
        match self.handle_events(&link, alarms.work, next, shutdown).await {
            Some(Shutdown::Stop) => self.stop(&mut link).await,
            Some(Shutdown::Leave) => self.leave(&mut link).await,
            // The `Agent` was dropped, which also aborts this task.
            None => {}
        }
    }

    /// Handles events until shutdown is complete. `next` is the time to reconcile again if no event arrives first.
    async fn handle_events(
        &mut self,
        link: &ServerLink,
        mut alarm: Alarm,
        mut next: Option<Instant>,
        mut shutdown: oneshot::Receiver<Shutdown>,
    ) -> Option<Shutdown> {
        while !(self.stopping && self.state.is_stopped()) {
            tokio::select! {
                Some(event) = self.events.recv() => match self.on_routine_check(&event) {
                    // Fast path: the rest of the loop visits all replicas, which would be quadratic if done for every check.
                    Some(check) => {
                        next = Some(next.map_or(check, |next| next.min(check)));
                        continue;
                    }
                    None => self.on_event(event, link),
                },
                () = self.system.changed() => {}
                how = &mut shutdown, if self.departing_since.is_none() => match how {
                    Ok(Shutdown::Stop) => self.departing_since = Some(self.now()),
                    // systemd would stop the replicas last, after the network is already down.
                    Ok(Shutdown::Leave) if is_host_shutting_down().await => self.departing_since = Some(self.now()),
                    Ok(Shutdown::Leave) => return Some(Shutdown::Leave),
                    // The `Agent` was dropped without a shutdown.
                    Err(_) => return None,
                },
                () = sleep_until_deadline(&mut alarm, next) => if self.state.is_steady() && self.next_housekeeping().is_none_or(|due| due > self.now()) {
                    // Only health checks are due, and their start changes no report.
                    next = self.reconcile();
                    continue;
                },
                () = self.tasks.wait_any() => continue,
            }
            if self.generation.check(self.now()) {
                self.apply_generation();
            }
            self.scan_volumes();
            let now = self.now();
            self.stopping |= self.departure().is_some_and(|due| due <= now);
            if self.requirements.next_gc.take_if(|due| *due <= now).is_some() {
                self.release_closures();
            }
            self.update_files();
            self.update_sizes();
            self.check_floating_ips();
            self.check_memory();
            self.archived_logs.check(unix_time(), self.now());
            next = self.reconcile();
            self.publish_state(link);
        }
        Some(Shutdown::Stop)
    }

    /// Returns the time at which a departing agent stops its replicas, unless it does so already.
    fn departure(&self) -> Option<Moment> {
        /// The time for the leader to begin the switchovers. It covers an election, since this machine may have been the leader.
        const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
        /// The time for all of them. systemd kills the agent after 90 s.
        const TIMEOUT: Duration = Duration::from_secs(60);
        let patience = match self.standby_sources.is_switching_over() {
            None => Duration::ZERO,
            Some(false) => BEGIN_TIMEOUT,
            Some(true) => TIMEOUT,
        };
        self.departing_since.filter(|_| !self.stopping).map(|since| since + patience)
    }

    fn on_heartbeat_acked(&mut self, AckedHeartbeat { reply, sent }: AckedHeartbeat, link: &ServerLink) {
        if let Some(fence) = reply.fence {
            self.extend_deadline(sent + fence);
        }
        if reply.generation <= self.generation.number()
            && self.generation.accept_quarantined("the servers have no newer generation")
        {
            self.apply_generation();
        }
        link.dispatch_reply(&reply);
        if !reply.endpoints.is_empty() {
            self.requirements.endpoints.update(reply.endpoints);
            self.request_missing();
            self.schedule_file_check();
        }
    }

    fn on_generation_offered(&mut self, generation: Generation, link: &ServerLink) {
        if self.generation.offer_generation(generation) {
            self.apply_generation();
        }
        link.set_generation(self.generation.number());
    }

    /// Begins to apply the current generation: prepares what its replicas need at their start.
    fn apply_generation(&mut self) {
        self.generation.begin(self.now());
        self.plan_mesh();
        self.plan_network();
        self.sync_floating_ips();
        if let Some(node_config) = self.generation.node_config() {
            self.copies.sync(&node_config.fetches);
            self.standby_keepers.sync(node_config);
            self.standby_sources.sync(node_config);
            self.backups.sync(&node_config.backups);
            self.node_target.set_grants(&node_config.backups.grants);
            self.clock.iter().for_each(|clock| clock.set_receiver(node_config.receiver.as_ref()));
        }
        if let Some(node_config) = self.generation.node_config() {
            self.collector.state().sync(node_config, &self.launcher.dirs, &self.state);
        }
        self.sizes.schedule(self.now());
        self.volume_scans.request();
        self.request_missing();
        self.update_log_sinks();
        // Routes, the addresses of the mesh and the versions of secrets change while replicas run.
        self.schedule_file_check();
        self.release_closures();
    }

    /// Extends the fencing deadline of singletons to `until`.
    fn extend_deadline(&mut self, until: Uptime) {
        self.runs.extend_deadline(until);
        self.state.extend_lease((until - Uptime::now()).duration(), self.now());
    }

    /// Reconciles: decides and executes actions until none is due. Returns when to do so again.
    fn reconcile(&mut self) -> Option<Instant> {
        self.hold_replicas();
        loop {
            let now = self.now();
            let desired = match self.generation.node_config() {
                _ if self.stopping => NodeTarget::Stopped,
                Some(node_config) => NodeTarget::Plan(node_config),
                None => NodeTarget::Unknown,
            };
            let (actions, next) = decide(desired, &mut self.state, now);
            if actions.is_empty() {
                return next.into_iter().chain(self.next_housekeeping()).min().map(|next| self.monotonic_epoch + next);
            }
            for action in actions {
                self.execute(action);
            }
        }
    }

    /// Returns the time of the next housekeeping task outside of `core`.
    fn next_housekeeping(&self) -> Option<Moment> {
        let times = [
            self.reloads.next(),
            self.oom_checks.next(),
            self.generation.next(),
            self.foreign_ports.next(),
            self.sizes.next(),
            self.archived_logs.next(),
            self.volume_scans.next(),
            self.floating_ips.next_sync,
            self.requirements.next_gc,
            self.departure(),
        ];
        times.into_iter().flatten().min()
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Start { id, incarnation } => {
                if let Err(error) = self.start(&id, incarnation) {
                    self.on_not_started(&id, error);
                }
            }
            Action::Stop { id } => self.runs.terminate(&id),
            Action::Kill { id } => self.runs.kill(&id),
            Action::Probe { id, kind, health, routed } => {
                self.runs.check_health(&id, kind, health, routed, self.state.is_healthy(&id), &mut self.tasks)
            }
            Action::Remove { id } => {
                let run = self.runs.remove(&id);
                // The directory of a job's attempt stays.
                if !run.as_ref().is_some_and(|run| run.spec.once) {
                    let dirs = self.launcher.dirs.replica(&id);
                    self.archived_logs.archive(&id, &dirs, (unix_time(), self.now()));
                }
                self.launcher.remove(&id, run.as_ref().map(|run| &*run.spec));
                self.release_closures();
            }
        }
    }

    fn now(&self) -> Moment {
        self.monotonic_epoch.elapsed()
    }

    /// Completes the shutdown after all replicas have stopped.
    async fn stop(&mut self, link: &mut ServerLink) {
        self.generation.shut_down();
        link.disconnect().await;
        self.publish_state(link);
        link.send_leaving().await;
        for (_, run) in self.runs.iter() {
            Cgroups::remove(&run.spec.groups);
            if !run.spec.once {
                // The next agent would mistake this exit for a crash. A job keeps its record, so that it does not run again.
                delete_or_warn(&run.dirs.process());
            }
        }
        self.remove_mesh();
        let datapath = Arc::clone(&self.network.datapath);
        let dirs = self.launcher.dirs.clone();
        let cleanup = tokio::task::spawn_blocking(move || {
            datapath.shut_down();
            private::clear(&dirs);
            shut_down_drivers(&dirs);
        });
        if let Err(error) = cleanup.await {
            tracing::error!(%error, "cannot clean up the network and the drivers; this is a bug in Icefield");
        }
    }

    /// Shuts down and leaves the replicas for the next agent to adopt. The singletons' lease is extended to cover the restart.
    async fn leave(&mut self, link: &mut ServerLink) {
        self.generation.shut_down();
        link.disconnect().await;
        self.publish_state(link);
        if let Some(until) = link.send_restarting().await {
            self.extend_deadline(until);
        }
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
async fn sleep_until_deadline(alarm: &mut Alarm, moment: Option<Instant>) {
    match moment {
        Some(moment) => alarm.at(moment).await,
        None => pending().await,
    }
}
