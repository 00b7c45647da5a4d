//! The thread that watches the proxy's config files and rebuilds the routing table when they change.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fs, io};

use icefield_spec::ProxyConfig;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;
use tokio::runtime::Handle;

use crate::ProxyFiles;
use crate::certificates::Certificates;
use crate::directory::ReplicaRegistry;
use crate::http::{Users, UsersBySecret};
use crate::limits::RateLimiter;
use crate::mesh::{Identities, MeshTable};
use crate::table::{CurrentTable, Table};

/// The interval at which the table is rebuilt regardless, to re-resolve the host names of nodes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// File metadata that changes whenever the agent replaces the file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStamp(u64, i64, i64, u64);

impl FileStamp {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self(found.ino(), found.mtime(), found.mtime_nsec(), found.len()))
    }
}

/// Reads the configuration. Errors omit its content, which holds secrets.
pub(crate) fn read_config(path: &Path) -> io::Result<ProxyConfig> {
    let failed = |cause: &dyn std::fmt::Display| io::Error::other(format!("cannot read {}: {cause}", path.display()));
    serde_json::from_slice(&fs::read(path).map_err(|error| failed(&error))?).map_err(|_| failed(&"unknown format"))
}

pub(crate) struct ConfigWatcher {
    files: ProxyFiles,
    config: ProxyConfig,
    stamp: Option<FileStamp>,
    certificates: Arc<Certificates>,
    users: UsersBySecret,
    rates: Arc<RateLimiter>,
    identities: Arc<Identities>,
    directory: ReplicaRegistry,
    /// The runtime that serves the traffic.
    runtime: Handle,
}

impl ConfigWatcher {
    /// Loads the files, and starts the thread that watches them. It ends only if it panics.
    pub(crate) fn start(files: &ProxyFiles, runtime: Handle) -> io::Result<(CurrentTable, JoinHandle<()>)> {
        let events = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK).ok();
        let events = events.filter(|events| watch(events, files));
        if events.is_none() {
            tracing::warn!("cannot watch the routes and endpoints with inotify; polling them instead");
        }
        let stamp = FileStamp::of(&files.config);
        let config = read_config(&files.config)?;
        let certificates = Arc::new(Certificates::of(&config));
        let identities = Arc::new(Identities::of(&config));
        let users = Users::by_secret(&config);
        let rates = Arc::default();
        let directory = ReplicaRegistry::default();
        let mut watcher =
            Self { files: files.clone(), config, stamp, certificates, users, rates, identities, directory, runtime };
        let table = CurrentTable::new(watcher.next_table());
        let current = table.clone();
        let thread = std::thread::Builder::new()
            .name("follower".into())
            .spawn(move || watcher.run(events.as_ref(), &current))?;
        Ok((table, thread))
    }

    #[tracing::instrument(name = "config_watcher", skip_all)]
    fn run(mut self, events: Option<&OwnedFd>, current: &CurrentTable) {
        let mut refreshed = Instant::now();
        loop {
            let has_changed = wait_for_change(events);
            let now = Instant::now();
            let is_due = now - refreshed > REFRESH_INTERVAL;
            if is_due {
                refreshed = now;
                self.rates.sweep(now);
                self.directory.refresh_hosts();
            }
            if has_changed || is_due {
                self.reread_config();
                current.set(self.next_table());
            }
            self.directory.sweep(now);
        }
    }

    fn reread_config(&mut self) {
        let stamp = FileStamp::of(&self.files.config);
        if std::mem::replace(&mut self.stamp, stamp) == stamp {
            return;
        }
        match read_config(&self.files.config) {
            Ok(config) => {
                // The mesh's configuration changes with each replica, which would flood the log.
                if config.mesh.is_none() {
                    tracing::info!("reloaded routes and certificates");
                }
                self.identities = Arc::new(Identities::of(&config));
                self.certificates = Arc::new(Certificates::of(&config));
                self.users = Users::by_secret(&config);
                self.config = config;
            }
            Err(error) => tracing::warn!("keeping the current routes: {error}"),
        }
    }

    fn next_table(&mut self) -> Table {
        let mut services = self.config.gateway.services();
        services.extend(self.config.mesh.iter().flat_map(|mesh| mesh.targets.keys()));
        self.directory.begin(&self.files.endpoints, &services, self.config.zone.as_deref());
        let certificates = Arc::clone(&self.certificates);
        let rates = Arc::clone(&self.rates);
        let mut table = Table::new(&self.config, &self.users, certificates, rates, |backend| {
            self.directory.balancer(backend, self.config.on_demand.contains(&backend.service))
        });
        if let Some(mesh) = &self.config.mesh {
            table.mesh = MeshTable::new(mesh, Arc::clone(&self.identities), &mut self.directory);
        }
        for replica in self.directory.finish().filter(|replica| replica.load() > 0) {
            self.runtime.spawn(replica.probe_after_removal());
        }
        table.on_demand = self.directory.on_demand();
        table
    }
}

/// Adds inotify watches for the files. Returns false if they must be polled instead.
fn watch(events: &OwnedFd, files: &ProxyFiles) -> bool {
    let watch = |directory: &Path| inotify::add_watch(events, directory, inotify::WatchFlags::MOVED_TO).is_ok();
    files.config.parent().is_some_and(watch) && watch(&files.endpoints)
}

/// Waits for at most a second. Returns true if a file may have changed.
fn wait_for_change(events: Option<&OwnedFd>) -> bool {
    let Some(events) = events else {
        std::thread::sleep(Duration::from_millis(200));
        return true;
    };
    if poll(&mut [PollFd::new(events, PollFlags::IN)], Some(&Timespec { tv_sec: 1, tv_nsec: 0 })) == Ok(0) {
        return false;
    }
    // Debounce: changes come in bursts, and one rebuild covers them all.
    std::thread::sleep(Duration::from_millis(5));
    while rustix::io::read(events, &mut [0_u8; 4_096]).is_ok_and(|length| length > 0) {}
    true
}
