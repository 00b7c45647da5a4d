//! The thread that reads the proxy's files whenever they change, and makes a new table of them.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use icefield_spec::{Backend, Name, ProxyConfig, ServiceName, ServiceRef};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify;
use serde::Deserialize;

use crate::ProxyFiles;
use crate::balancer::Replica;
use crate::certificates::Certificates;
use crate::limits::RateLimiter;
use crate::table::{CurrentTable, Table};

/// The time after which the table is made anew in any case, with fresh addresses for the nodes that have host names.
const REFRESH: Duration = Duration::from_secs(10);

/// The facts about a file that change whenever the agent replaces it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStamp(u64, i64, i64, u64);

impl FileStamp {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self(found.ino(), found.mtime(), found.mtime_nsec(), found.len()))
    }
}

/// Reads the configuration. The error has nothing of its content, which holds secrets.
pub(crate) fn read_config(path: &Path) -> io::Result<ProxyConfig> {
    let failed = |cause: &dyn std::fmt::Display| io::Error::other(format!("cannot read {}: {cause}", path.display()));
    serde_json::from_slice(&fs::read(path).map_err(|error| failed(&error))?)
        .map_err(|_| failed(&"its format is unknown"))
}

/// An entry of a file of endpoints.
#[derive(Deserialize)]
struct Endpoint {
    address: String,
    ports: BTreeMap<Name, u16>,
}

pub(crate) struct Follower {
    files: ProxyFiles,
    config: ProxyConfig,
    stamp: Option<FileStamp>,
    certificates: Arc<Certificates>,
    rates: Arc<RateLimiter>,
    endpoints: HashMap<ServiceName, Vec<Endpoint>>,
    /// The addresses of nodes by their host names.
    hosts: HashMap<String, Option<IpAddr>>,
    /// The replicas of the current table. The next one takes them over with their connections.
    replicas: HashMap<SocketAddr, Arc<Replica>>,
}

impl Follower {
    /// Reads the files, and starts the thread that follows them.
    pub(crate) fn start(files: &ProxyFiles) -> io::Result<CurrentTable> {
        let events = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK).ok();
        let events = events.filter(|events| watch(events, files));
        let stamp = FileStamp::of(&files.config);
        let config = read_config(&files.config)?;
        let certificates = Arc::new(Certificates::of(&config));
        let (rates, endpoints, hosts, replicas) = Default::default();
        let mut follower =
            Self { files: files.clone(), config, stamp, certificates, rates, endpoints, hosts, replicas };
        let table = CurrentTable::new(follower.next_table());
        let current = table.clone();
        std::thread::Builder::new().name("follower".into()).spawn(move || follower.run(events.as_ref(), &current))?;
        Ok(table)
    }

    fn run(mut self, events: Option<&OwnedFd>, current: &CurrentTable) {
        let mut refreshed = Instant::now();
        loop {
            let has_changed = wait_for_change(events);
            let now = Instant::now();
            let is_due = now - refreshed > REFRESH;
            if is_due {
                refreshed = now;
                self.rates.sweep(now);
                self.hosts.iter_mut().for_each(|(name, address)| *address = look_up(name).or(*address));
            }
            if has_changed || is_due {
                self.reread_config();
                current.set(self.next_table());
            }
            self.replicas.values().for_each(|replica| replica.sweep(now));
        }
    }

    fn reread_config(&mut self) {
        let stamp = FileStamp::of(&self.files.config);
        if std::mem::replace(&mut self.stamp, stamp) == stamp {
            return;
        }
        match read_config(&self.files.config) {
            Ok(config) => {
                tracing::info!("the routes or certificates have changed");
                (self.certificates, self.config) = (Arc::new(Certificates::of(&config)), config);
            }
            Err(error) => tracing::warn!("the routes stay as they are: {error}"),
        }
    }

    fn next_table(&mut self) -> Table {
        let services = self.config.gateway.services();
        self.endpoints.retain(|service, _| services.contains(service));
        for service in services {
            let path = self.files.endpoints.join(format!("{}.json", ServiceRef::from(service.clone()).file_name()));
            // The agent deletes the file of a service a moment before the routes to it go, so the last list stays.
            if let Some(endpoints) = fs::read(path).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
                self.endpoints.insert(service.clone(), endpoints);
            }
        }
        let mut before = std::mem::take(&mut self.replicas);
        let mut lists = HashMap::new();
        let mut replica = |backend: &Backend, endpoint: &Endpoint| {
            let name = &endpoint.address;
            let host =
                name.parse().ok().or_else(|| *self.hosts.entry(name.clone()).or_insert_with(|| look_up(name)))?;
            let address = SocketAddr::new(host, *backend.port_of(&endpoint.ports)?);
            let known = || before.remove(&address).unwrap_or_else(|| Arc::new(Replica::new(address)));
            Some(Arc::clone(self.replicas.entry(address).or_insert_with(known)))
        };
        Table::new(&self.config, Arc::clone(&self.certificates), Arc::clone(&self.rates), |backend| {
            let endpoints = self.endpoints.get(&backend.service).into_iter().flatten();
            let list = || endpoints.filter_map(|endpoint| replica(backend, endpoint)).collect::<Arc<[_]>>();
            Arc::clone(lists.entry((backend.service.clone(), backend.port.clone())).or_insert_with(list))
        })
    }
}

/// Asks for events about the files. Returns false if they must be polled instead.
fn watch(events: &OwnedFd, files: &ProxyFiles) -> bool {
    let watch = |folder: &Path| inotify::add_watch(events, folder, inotify::WatchFlags::MOVED_TO).is_ok();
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
    // Changes come in bursts, and one table is enough for all of them.
    std::thread::sleep(Duration::from_millis(5));
    while rustix::io::read(events, &mut [0_u8; 4_096]).is_ok_and(|length| length > 0) {}
    true
}

fn look_up(name: &str) -> Option<IpAddr> {
    Some((name, 0).to_socket_addrs().ok()?.next()?.ip())
}
