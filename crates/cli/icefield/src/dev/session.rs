use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use console::Term;
use icefield_api::{NodeState, Status};
use icefield_build::{BuildFailure, BuildListener, BuildOptions, BuildOutput, Scope};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_command::rollout::Website;
use icefield_dev_cluster::{
    DevCluster, DevGit, DevSecrets, Forwarders, Layout, MAX_AGENTS, Registry, Running, UNSET_SECRET_PREFIX,
    WatchedFiles, apply, nodes_to_start, remove_leftovers, set_provided, skip_unrunnable, sweep, wait_for_agents,
};
use icefield_nix::{Event, Target};
use icefield_spec::{Name, Revision};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::alarms::{report_crashes, report_excess_memory};
use super::local_drivers;
use super::published::PublishedPorts;
use super::scripts::{Scripts, restart};
use super::tracked_apply::TrackedApply;
use crate::build_view::{BuildView, end_line};
use crate::commands::dashboard;
use crate::compose::build_secrets;
use crate::output::Terminal;
use crate::render;
use crate::render::LiveText;
use crate::source::{Evaluated, Source, SourceErrors};

/// The options of a dev cluster.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The source file to apply.
    pub(crate) source: Source,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// True if the data directory is removed on shutdown.
    pub(crate) temporary: bool,
    /// The number of nodes that get an agent; all if `None`.
    pub(crate) sample: Option<u32>,
    /// The options for builds with Nix.
    pub(crate) build: BuildOptions,
    /// The number of servers.
    pub(crate) servers: u8,
    /// True if rollouts keep their default waiting times.
    pub(crate) production_timing: bool,
    /// The secrets that were given on the command line.
    pub(crate) secrets: DevSecrets,
    /// The git endpoint, if one is wanted.
    pub(crate) git: Option<DevGit>,
}

/// The poll interval for files and processes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The long-poll timeout.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Runs the cluster until Ctrl-C or SIGTERM, then shuts it down.
pub(crate) fn run(options: &Options) -> Result<u8, CommandError> {
    let mut evaluated = options.source.load()?;
    for line in skip_unrunnable(&mut evaluated.spec, &local_drivers(&options.build.nix))? {
        crate::output::line(&line)?;
    }
    let view = BuildView::new(options.build.logs);
    let scope = Scope { directory: options.source.directory(), bases: false };
    let build = BuildOptions { secrets: build_secrets(&evaluated.secrets), ..options.build.clone() };
    let BuildOutput { watched, .. } = build.build(&mut evaluated.spec, &scope, &view)?;
    evaluated.files.extend(watched);
    let nodes = nodes_to_start(&evaluated.spec, options.sample)?;
    reject_second_cluster(options)?;
    let layout = Layout::prepare(&options.data)?;
    let Some(_lock) = layout.lock()? else {
        return Err(already_running(&layout));
    };
    layout.create()?;
    let registry = Registry::open()?;
    sweep(&registry, &Terminal);
    registry.add(layout.root())?;
    registry.select(options.source.path(), &std::env::current_dir()?)?;
    // Single-threaded, because the parent-death signal fires when the spawning thread exits.
    let result = crate::connect::runtime()?.block_on(async {
        let (notes, noted) = mpsc::unbounded_channel();
        let nix = options.build.nix.clone();
        let file = options.source.path().to_path_buf();
        let cluster = DevCluster::new(layout.clone(), file, options.temporary, nix, notes.clone())?;
        let mut session = Session {
            published: PublishedPorts::default(),
            forwarders: Forwarders::default(),
            scripts: Scripts::default(),
            applied: None,
            notes,
            options,
            layout: &layout,
            cluster,
            noted,
            live: LiveText::new(Term::stdout()),
        };
        let mut end = ShutdownSignals::listen()?;
        let result = tokio::select! {
            result = session.run(evaluated, nodes) => result,
            () = end.received() => Ok(0),
        };
        let Session { cluster, mut live, .. } = session;
        // Shutdown must proceed even if stdout is closed.
        let _ = live.note("stopping the cluster …");
        cluster.stop(&Terminal).await;
        result
    });
    remove_leftovers(&registry, &layout, options.temporary, &Terminal);
    result
}

/// Returns the error for a data directory that another cluster is using.
pub(super) fn already_running(layout: &Layout) -> CommandError {
    let pid = layout.read_running().map_or(String::new(), |running: Running| format!(" (PID {})", running.pid));
    CommandError::new(format!("a dev cluster is already running in {}{pid}", layout.root().display()))
        .hint(format!("stop it with `icefield dev --stop --data {}`", layout.root().display()))
}

/// Refuses to start a cluster for a file that has one already, unless a data directory was named. Commands could not tell them apart.
pub(super) fn reject_second_cluster(options: &Options) -> Result<(), CommandError> {
    let running = if options.temporary { Registry::open()?.running() } else { Vec::new() };
    match running.into_iter().find(|running| running.file == options.source.path()) {
        Some(running) => {
            let error = already_running(&Layout::new(running.data));
            Err(error.hint("update it with `icefield apply`, or start a second one with --data DIRECTORY"))
        }
        None => Ok(()),
    }
}

/// The signals that stop a dev cluster: Ctrl-C, SIGTERM, and SIGHUP when the terminal is closed.
struct ShutdownSignals {
    signals: [Signal; 3],
}

impl ShutdownSignals {
    fn listen() -> Result<Self, CommandError> {
        let [interrupt, terminate, hangup] = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        Ok(Self { signals: [signal(interrupt)?, signal(terminate)?, signal(hangup)?] })
    }

    /// Waits for any of the signals. One that came before the call counts too.
    async fn received(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.signals;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// A task that is aborted when this value is dropped.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A running dev cluster and its display.
struct Session<'a> {
    options: &'a Options,
    layout: &'a Layout,
    cluster: DevCluster,
    notes: mpsc::UnboundedSender<String>,
    noted: mpsc::UnboundedReceiver<String>,
    live: LiveText,
    /// The ports that the applied file publishes.
    published: PublishedPorts,
    forwarders: Forwarders,
    scripts: Scripts,
    /// The revision after the last apply of the file.
    applied: Option<Revision>,
}

impl Session<'_> {
    /// Runs until something fails. Drop the future to cancel it.
    async fn run(&mut self, evaluated: Evaluated, nodes: Vec<Name>) -> Result<u8, CommandError> {
        let start = Instant::now();
        self.live.note(&format!("starting servers and {} agents …", nodes.len()))?;
        self.cluster.start_servers(self.options.servers, self.options.production_timing)?;
        self.cluster.start_nodes(&nodes)?;
        if let Some(git) = &self.options.git {
            self.live.note(&self.cluster.start_git(git, &self.options.build)?.push_instructions())?;
        }
        self.write_running()?;
        // The token in the address must not end up in a log.
        let dashboard = if self.live.is_live() {
            dashboard::address(&self.cluster.urls()[0], self.cluster.token())
        } else {
            "`icefield dashboard` prints its address".into()
        };
        self.live.note(&format!("dashboard: {dashboard}"))?;
        if let Some(dns) = self.cluster.dns() {
            let cluster = &evaluated.spec.cluster;
            self.live.note(&format!("DNS for SERVICE.{cluster}.icefield at {} port {}", dns.ip(), dns.port()))?;
        }
        let without_power = nodes.iter().filter(|name| self.layout.power_off_marker(name.as_str()).exists());
        for name in without_power {
            self.live.note(&format!("! node {name} is powered off; start it with `icefield dev start-node {name}`"))?;
        }
        let client = self.cluster.client();
        let files = WatchedFiles::new(evaluated.files.iter().cloned());
        wait_for_agents(&client, &nodes).await;
        self.scripts.follow(&evaluated.spec, self.options.source.directory());
        let live = &mut self.live;
        let secrets = &self.options.secrets;
        set_provided(&client, &secrets.clone().with_defaults(&evaluated.secrets)).await?;
        let applied = apply(&client, evaluated.spec, secrets, |made| note_random_secrets(live, made)).await?.revision;
        self.on_applied(&client, applied).await?;
        self.follow(&client, files, TrackedApply::new(applied, start)).await
    }

    /// Shows the status, and applies the file whenever it changes. Returns only if something fails.
    async fn follow(
        &mut self,
        client: &Client,
        mut files: WatchedFiles,
        mut latest: TrackedApply,
    ) -> Result<u8, CommandError> {
        let (sender, mut statuses) = watch::channel(None);
        let _tasks = [
            tokio::spawn(watch_status(client.clone(), sender)),
            tokio::spawn(report_crashes(client.clone(), statuses.clone(), self.notes.clone())),
            tokio::spawn(report_excess_memory(client.clone(), self.notes.clone())),
        ]
        .map(AbortOnDrop);
        let mut restarts = BTreeMap::new();
        let (outcomes, mut restarted) = mpsc::unbounded_channel::<String>();
        loop {
            tokio::select! {
                Some(outcome) = restarted.recv() => self.live.note(&outcome)?,
                Some(note) = self.noted.recv() => self.live.note(&format!("{} {note}", style("!").yellow()))?,
                _ = statuses.changed() => {
                    let status: Option<Status> = statuses.borrow_and_update().clone();
                    if let Some(status) = status {
                        self.forwarders.update(&status);
                        if self.live.is_live() {
                            self.live.show(&render::status(&status, self.live.rows()))?;
                        }
                        self.print_changes(&status, &mut latest)?;
                        self.start_joining(&status)?;
                    }
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            // A stuck apply produces no status updates.
            if latest.is_overdue()
                && let Some(status) = statuses.borrow().as_ref()
            {
                self.print_changes(status, &mut latest)?;
            }
            self.write_running()?;
            if files.have_changed()
                && let Some(applied) = self.reapply(client, &mut files).await?
            {
                latest = applied;
                // A new website may have been healthy all along.
                statuses.mark_changed();
            }
            for service in self.scripts.changed() {
                self.live.note(&format!("{} restarting {service}, whose script has changed", style("…").yellow()))?;
                let task = tokio::spawn(restart(client.clone(), service.clone(), outcomes.clone()));
                restarts.insert(service, AbortOnDrop(task));
            }
        }
    }

    /// Starts agents for the nodes of a spec that someone has applied manually.
    fn start_joining(&mut self, status: &Status) -> Result<(), CommandError> {
        let joining = status.nodes.iter().filter(|node| node.state == NodeState::Joining);
        let joining: Vec<Name> = joining.map(|node| node.name.clone()).collect();
        let few = status.nodes.len() as u64 <= MAX_AGENTS;
        if self.options.sample.is_none() && few { self.cluster.start_nodes(&joining) } else { Ok(()) }
    }

    /// Evaluates the file and builds what it needs, and shows the progress of the builds.
    async fn evaluate(&mut self, client: &Client) -> Result<Result<Evaluated, SourceErrors>, CommandError> {
        let source = self.options.source.clone();
        let mut build = self.options.build.clone();
        // If the servers do not respond, the apply fails too.
        if let Ok(Some(applied)) = client.spec().await {
            build.pins = icefield_build::ImagePins::of(&applied, None);
        }
        let (lines, mut build_lines) = mpsc::unbounded_channel();
        let stop = Arc::new(AtomicBool::new(false));
        // Dropping this future cancels the builds.
        let _stops = StopOnDrop(Arc::clone(&stop));
        let mut work = tokio::task::spawn_blocking(move || {
            let mut evaluated = match source.evaluate()? {
                Ok(evaluated) => evaluated,
                Err(errors) => return Ok(Err(errors)),
            };
            let scope = Scope { directory: source.directory(), bases: false };
            let listener = BuildLines { lines, stop };
            build.secrets = build_secrets(&evaluated.secrets);
            let built = skip_unrunnable(&mut evaluated.spec, &local_drivers(&build.nix))
                .map_err(BuildFailure::from)
                .and_then(|left_out| {
                    left_out.iter().for_each(|line| listener.note(line));
                    build.build(&mut evaluated.spec, &scope, &listener)
                });
            match built {
                Ok(BuildOutput { watched, .. }) => evaluated.files.extend(watched),
                Err(BuildFailure { error, watched }) => {
                    let files = [evaluated.files, watched].concat();
                    return Ok(Err(SourceErrors { text: error.text(), count: 1, files }));
                }
            }
            Ok::<_, CommandError>(Ok(evaluated))
        });
        loop {
            tokio::select! {
                Some(line) = build_lines.recv() => self.live.note(&line)?,
                done = &mut work => {
                    return done.map_err(|error| CommandError::caused_by("the evaluation was aborted", &error))?;
                }
            }
        }
    }

    /// Applies the file again after a change. A file with errors leaves the cluster as it is.
    async fn reapply(
        &mut self,
        client: &Client,
        files: &mut WatchedFiles,
    ) -> Result<Option<TrackedApply>, CommandError> {
        let evaluated = match self.evaluate(client).await {
            Ok(Ok(evaluated)) => evaluated,
            Ok(Err(errors)) => {
                files.follow(errors.files);
                self.live.note(errors.text.trim_end())?;
                self.live.note(&format!("{} the cluster is unchanged", style("!").yellow()))?;
                return Ok(None);
            }
            Err(error) => return self.reject(&error),
        };
        files.follow(evaluated.files);
        let nodes = match nodes_to_start(&evaluated.spec, self.options.sample) {
            Ok(nodes) => nodes,
            Err(error) => return self.reject(&error),
        };
        self.cluster.start_nodes(&nodes)?;
        wait_for_agents(client, &nodes).await;
        let live = &mut self.live;
        let secrets = &self.options.secrets;
        if !evaluated.secrets.is_empty()
            && let Err(error) = set_provided(client, &secrets.clone().with_defaults(&evaluated.secrets)).await
        {
            return self.reject(&error);
        }
        let start = Instant::now();
        self.scripts.follow(&evaluated.spec, self.options.source.directory());
        // The applied revision may differ from the one that was sent, because it includes the versions of secrets.
        let applied = match apply(client, evaluated.spec, secrets, |made| note_random_secrets(live, made)).await {
            Ok(applied) => applied,
            Err(error) => return self.reject(&error),
        };
        let revision = applied.revision;
        self.on_applied(client, revision).await?;
        self.cluster.stop_other_nodes(&nodes, &Terminal).await;
        self.live.note(&format!("{} rolling out spec {}", style("…").yellow(), revision.short()))?;
        Ok(Some(TrackedApply::new(revision, start)))
    }

    /// Serves the websites of the applied spec, and shows the URLs of its routes. An election in the meantime is no reason to stop the
    /// cluster.
    async fn on_applied(&mut self, client: &Client, revision: Revision) -> Result<(), CommandError> {
        // The servers' spec, because they add the gateway.
        if let Ok(Some(spec)) = client.spec().await {
            self.published = PublishedPorts::of(&spec);
            let mut websites = Website::all(&spec);
            websites.retain(|website| !website.is_on_localhost() && !self.published.has_service(&website.service));
            self.forwarders.serve(websites).await;
        }
        self.applied = Some(revision);
        self.write_running()?;
        let Ok(list) = client.routes().await else { return Ok(()) };
        list.routes.iter().try_for_each(|route| self.live.note(icefield_gitops::describe_route(route).trim_start()))
    }

    /// Shows why a change is not applied.
    fn reject(&mut self, error: &CommandError) -> Result<Option<TrackedApply>, CommandError> {
        self.live.note(error.text().trim_end())?;
        self.live.note(&format!("{} the cluster is unchanged", style("!").yellow()))?;
        Ok(None)
    }

    /// Reports the latest apply's outcome or progress once. Includes the status, unless that is displayed live.
    fn print_changes(&mut self, status: &Status, latest: &mut TrackedApply) -> Result<(), CommandError> {
        let Some(updates) = latest.updates(status) else { return Ok(()) };
        if !self.live.is_live() {
            self.live.show(&render::status(status, usize::MAX))?;
        }
        let urls = [self.published.lines(status), self.forwarders.lines()].concat();
        urls.iter().try_for_each(|line| self.live.note(line))?;
        self.live.note(&updates)
    }

    /// Writes the list of running processes for other commands, if it has changed.
    fn write_running(&self) -> Result<(), CommandError> {
        let running = Running { applied: self.applied, forwarded: self.forwarders.ports(), ..self.cluster.running() };
        if self.layout.read_running().as_ref() == Some(&running) { Ok(()) } else { self.layout.write_running(&running) }
    }
}

/// A listener that sends a line about the end of each build.
struct BuildLines {
    lines: mpsc::UnboundedSender<String>,
    stop: Arc<AtomicBool>,
}

impl BuildListener for BuildLines {
    fn on_event(&self, target: &Target, event: Event<'_>) {
        if let Some(line) = end_line(target, &event) {
            // If the receiver is gone, the builds are being cancelled.
            let _ = self.lines.send(line);
        }
    }

    fn note(&self, line: &str) {
        let _ = self.lines.send(line.to_owned());
    }

    fn stop(&self) -> &AtomicBool {
        &self.stop
    }
}

/// Cancels the running builds on drop.
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Shows the names of secrets that got random values because nobody had set them.
fn note_random_secrets(live: &mut LiveText, made: &[String]) -> Result<(), CommandError> {
    let names = made.join(", ");
    let what = if made.len() == 1 { "a random value" } else { "random values" };
    live.note(&format!(
        "{UNSET_SECRET_PREFIX}{names}: generated {what}; override with `icefield secret set NAME` or --secret"
    ))
}

/// Sends each new status until the receiver is gone.
async fn watch_status(client: Client, sender: watch::Sender<Option<Status>>) {
    let mut seen = None;
    while !sender.is_closed() {
        match client.status(seen, MAX_WAIT).await {
            Ok(status) => {
                if seen != Some(status.index) {
                    seen = Some(status.index);
                    sender.send_replace(Some(status));
                }
            }
            // There is an election, or a server is being restarted.
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
