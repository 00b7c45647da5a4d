use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::WatchEndpoints;
use icefield_api::{EndpointUpdate, EndpointWatch, Endpoints};
use icefield_backoff::jitter;
use icefield_dns::Zone;
use icefield_plan::Endpoint;
use icefield_runtime::data::DataDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_spec::{Name, Revision, ServiceName};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::host_names::HostNames;
use super::queried::QueriedServices;
use crate::Timings;
use crate::mesh::{MeshTargets, virtual_endpoints};
use crate::servers::{Servers, retry_delay};

/// The ready replicas of each service whose endpoints are known.
#[derive(Debug)]
pub(crate) struct ReadyEndpoints {
    pub(crate) services: BTreeMap<ServiceName, Vec<Endpoint>>,
    /// True until a server responds. The cache on disk may lack the last changes before a crash or a power cut.
    pub(crate) is_cached: bool,
}

/// Watches service endpoints and updates the DNS zone. In a large cluster, it watches only the services that are queried.
#[derive(Debug)]
pub(crate) struct Discovery {
    dirs: DataDir,
    timings: Timings,
    zone: Arc<RwLock<Zone>>,
    known: KnownEndpoints,
    ready: watch::Sender<ReadyEndpoints>,
    names: HostNames,
    /// The virtual addresses of mesh services.
    mesh: Arc<MeshTargets>,
    /// The server-provided hashes of each service's endpoint list, and of the list of service names.
    revisions: BTreeMap<ServiceName, Revision>,
    directory: Option<Revision>,
    queried: QueriedServices,
}

/// The last known endpoints. They are cached on disk, in case the agent starts while no server is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct KnownEndpoints {
    cluster: Option<Name>,
    services: BTreeMap<ServiceName, Vec<Endpoint>>,
    /// The names of all services, if the cluster is so large that endpoints are only sent on demand.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    listed: BTreeSet<ServiceName>,
}

impl Discovery {
    /// The long-poll timeout.
    const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(60);
    /// The extra time for the response, after which the agent fails over to another server.
    const RESPONSE_GRACE: Duration = Duration::from_secs(1);
    /// The minimum time between two writes to disk.
    const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(5);

    /// Starts from the endpoints that are cached on disk.
    pub(crate) fn open(dirs: &DataDir, timings: Timings) -> Self {
        let known = record::read::<KnownEndpoints>(&dirs.services()).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the cached service endpoints; fetching them from a server");
            None
        });
        let known = known.unwrap_or_default();
        let mut zone = Zone::new();
        if let Some(cluster) = &known.cluster {
            zone.set_cluster(cluster);
        }
        let mut names = HostNames::default();
        known.listed.iter().for_each(|service| zone.list(service));
        for (service, endpoints) in &known.services {
            zone.set(service, endpoints);
            names.replace(&[], endpoints);
        }
        let mut queried = QueriedServices::default();
        queried.update(known.services.keys().cloned().collect(), Instant::now());
        let zone = Arc::new(RwLock::new(zone));
        Self {
            dirs: dirs.clone(),
            timings,
            zone,
            ready: watch::Sender::new(ReadyEndpoints { services: known.services.clone(), is_cached: true }),
            known,
            names,
            mesh: Arc::default(),
            revisions: BTreeMap::new(),
            directory: None,
            queried,
        }
    }

    /// Returns the DNS zone, which [`Discovery::run`] updates.
    pub(crate) fn zone(&self) -> Arc<RwLock<Zone>> {
        Arc::clone(&self.zone)
    }

    /// Returns the endpoints, which [`Discovery::run`] updates.
    pub(crate) fn ready_endpoints(&self) -> watch::Receiver<ReadyEndpoints> {
        self.ready.subscribe()
    }

    /// Watches the endpoints forever. `used` are the services whose endpoints the replicas get in files.
    pub(crate) async fn run(
        mut self,
        servers: Servers,
        mut mesh: watch::Receiver<Arc<MeshTargets>>,
        mut used: watch::Receiver<BTreeSet<ServiceName>>,
    ) {
        mesh.mark_changed();
        let cache_miss = self.zone.read().cache_miss();
        let mut failures = 0;
        let mut written = None::<Instant>;
        let mut is_written = true;
        'request: loop {
            let sent = Instant::now();
            let long =
                jitter(Self::LONG_POLL_TIMEOUT).max(icefield_client::HeartbeatBackoff::long_poll(servers.interval()));
            let wait = if is_written { long } else { Self::MIN_WRITE_INTERVAL };
            let watch = self.watch(&used.borrow_and_update(), wait);
            let followed: BTreeSet<ServiceName> = watch.services.keys().cloned().collect();
            let longest = wait + servers.scale_interval(Self::RESPONSE_GRACE);
            let mut answer = pin!(async {
                let client = servers.connected().await;
                timeout(longest, client.call(WatchEndpoints, [], &watch)).await
            });
            let mut skipped = pin!(servers.wait_for_failover());
            let answered = loop {
                tokio::select! {
                    answered = &mut answer => break answered,
                    () = &mut skipped => continue 'request,
                    () = cache_miss.notified() => if !self.services_to_watch(&used.borrow()).is_subset(&followed) {
                        // Batch a burst of queries for different names into one request.
                        sleep((sent + Duration::from_millis(50)).saturating_duration_since(Instant::now())).await;
                        continue 'request;
                    },
                    Ok(()) = used.changed(), if !self.known.listed.is_empty() => continue 'request,
                    Ok(()) = mesh.changed() => self.set_mesh(Arc::clone(&mesh.borrow())),
                    (name, addresses) = self.names.next() => self.set_addresses(&name, addresses),
                }
            };
            servers.set_follows_endpoints(matches!(answered, Ok(Ok(_))));
            let has_changes = match answered {
                Ok(Ok(update)) => {
                    if update.services.keys().any(|service| used.borrow().contains(service)) {
                        servers.request_leader_heartbeat();
                    }
                    let has_changes = self.directory != Some(update.directory) || !update.services.is_empty();
                    failures = 0;
                    is_written &= !self.apply_update(update);
                    has_changes
                }
                Ok(Err(error)) => {
                    tracing::warn!(throttled = true, %error, "cannot fetch endpoints; using the last known ones");
                    sleep(retry_delay(self.timings.retry, failures)).await;
                    failures = failures.saturating_add(1);
                    true
                }
                // The request has timed out.
                Err(_) => {
                    servers.fail_over();
                    true
                }
            };
            // A server that responds immediately instead of waiting must not be flooded.
            if !has_changes && sent.elapsed() < self.timings.retry {
                sleep(self.timings.retry).await;
            }
            if !is_written && written.is_none_or(|written| written.elapsed() >= Self::MIN_WRITE_INTERVAL) {
                written = Some(Instant::now());
                is_written = self.write();
            }
        }
    }

    /// Returns the services that programs on this node need.
    fn services_to_watch(&mut self, used: &BTreeSet<ServiceName>) -> BTreeSet<ServiceName> {
        let queried = self.zone.read().take_queried();
        &self.queried.update(queried, Instant::now()) | used
    }

    /// Returns the next request. In a large cluster, it first drops the endpoints that nobody has asked for lately.
    fn watch(&mut self, used: &BTreeSet<ServiceName>, wait: Duration) -> EndpointWatch {
        let services_to_watch = self.services_to_watch(used);
        let is_unused =
            |service: &&ServiceName| self.known.listed.contains(*service) && !services_to_watch.contains(*service);
        for service in self.known.services.keys().filter(is_unused).cloned().collect::<Vec<_>>() {
            self.set(&service, None);
        }
        let known = self.known.services.keys().cloned();
        let services = services_to_watch
            .into_iter()
            .chain(known)
            .map(|service| (service.clone(), self.revisions.get(&service).copied()));
        EndpointWatch { directory: self.directory, services: services.collect(), wait: wait.into() }
    }

    /// Applies an incremental update. Returns true if anything changed.
    fn apply_update(&mut self, update: EndpointUpdate) -> bool {
        let mut changed = self.set_cluster(update.cluster);
        self.directory = Some(update.directory);
        if let Some(names) = update.names.or_else(|| Some(update.name_changes?.apply(&self.known.listed))) {
            let listed = if update.on_demand { names.clone() } else { BTreeSet::new() };
            let before = std::mem::replace(&mut self.known.listed, listed);
            changed |= before != self.known.listed;
            let all = before.iter().chain(&names).chain(self.known.services.keys());
            let is_without =
                |service: &&ServiceName| !names.contains(*service) || !self.known.services.contains_key(*service);
            for service in all.filter(is_without).cloned().collect::<BTreeSet<_>>() {
                changed |= self.set(&service, None);
            }
        }
        for (service, difference) in update.services {
            let known = self.revisions.remove(&service).zip(self.known.services.get(&service).cloned());
            // Without its revision, the next request gets the whole list.
            let Some(list) =
                difference.apply(known.map(|(revision, endpoints)| Endpoints { revision, endpoints }).as_ref())
            else {
                continue;
            };
            changed |= self.set(&service, Some(list.endpoints));
            self.revisions.insert(service, list.revision);
        }
        self.ready.send_if_modified(|ready| std::mem::take(&mut ready.is_cached));
        changed
    }

    fn set_cluster(&mut self, cluster: Option<Name>) -> bool {
        let Some(cluster) = cluster.filter(|cluster| self.known.cluster.as_ref() != Some(cluster)) else {
            return false;
        };
        self.zone.write().set_cluster(&cluster);
        self.known.cluster = Some(cluster);
        true
    }

    /// Sets the endpoints of a service, or forgets them. Returns true if that changes the known ones.
    fn set(&mut self, service: &ServiceName, endpoints: Option<Vec<Endpoint>>) -> bool {
        let mut zone = self.zone.write();
        let before = match &endpoints {
            Some(endpoints) if self.known.services.get(service) == Some(endpoints) => return false,
            Some(endpoints) => {
                self.announce(&mut zone, service, endpoints);
                self.known.services.insert(service.clone(), endpoints.clone())
            }
            None => {
                if self.known.listed.contains(service) {
                    zone.list(service)
                } else {
                    zone.remove(service)
                }
                self.revisions.remove(service);
                self.known.services.remove(service)
            }
        };
        let unused =
            self.names.replace(before.as_deref().unwrap_or_default(), endpoints.as_deref().unwrap_or_default());
        unused.iter().for_each(|name| zone.set_host(name, Vec::new()));
        let has_changed = before != endpoints;
        self.ready.send_if_modified(|ready| {
            match endpoints {
                Some(endpoints) => ready.services.insert(service.clone(), endpoints),
                None => ready.services.remove(service),
            };
            has_changed
        });
        has_changed
    }

    fn set_mesh(&mut self, mesh: Arc<MeshTargets>) {
        let before = std::mem::replace(&mut self.mesh, mesh);
        let mut zone = self.zone.write();
        for service in before.keys().chain(self.mesh.keys()).filter(|name| before.get(*name) != self.mesh.get(*name)) {
            self.known
                .services
                .get(service)
                .into_iter()
                .for_each(|endpoints| self.announce(&mut zone, service, endpoints));
        }
    }

    fn announce(&self, zone: &mut Zone, service: &ServiceName, endpoints: &[Endpoint]) {
        match self.mesh.get(service) {
            Some(addresses) => zone.set(service, &virtual_endpoints(addresses, endpoints)),
            None => zone.set(service, endpoints),
        }
    }

    /// Sets the addresses of a node that is known by a host name.
    fn set_addresses(&self, name: &str, addresses: Vec<IpAddr>) {
        self.zone.write().set_host(name, addresses);
    }

    fn write(&self) -> bool {
        let written = record::write(&self.dirs.services(), &self.known, Durability::ThisBoot);
        if let Err(error) = &written {
            tracing::warn!(%error, "cannot cache the service endpoints; after a restart, DNS will need a reachable server");
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::EndpointDelta;
    use icefield_pki::LocalToken;
    use icefield_spec::ReplicaIndex;
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::Security;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    /// Returns a response with the `names` of all services, and with that many endpoints for each of `services`.
    fn update(names: &[&str], services: &[(&str, u32)]) -> serde_json::Value {
        let endpoint = |index| Endpoint {
            index,
            node: name("n1"),
            address: "10.0.0.1".into(),
            ports: BTreeMap::new(),
            protocols: BTreeMap::new(),
            zone: None,
            weight: None,
        };
        let whole =
            |count| EndpointDelta::between(None, &Endpoints::new(ReplicaIndex::first(count).map(endpoint).collect()));
        let services: BTreeMap<_, _> = services.iter().map(|(service, count)| (*service, whole(*count))).collect();
        json!({"cluster": "shop", "on_demand": false, "directory": Revision::of(&names), "names": names, "services": services})
    }

    #[test]
    fn updates_are_applied_and_persisted() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let mut discovery = Discovery::open(&dirs, Timings::default());
        let parsed = |update| serde_json::from_value(update).unwrap();
        let both = update(&["api", "web"], &[("api", 1), ("web", 2)]);
        assert!(discovery.apply_update(parsed(both.clone())));
        assert!(!discovery.apply_update(parsed(both)), "nothing new");
        assert!(discovery.apply_update(parsed(update(&["api", "web"], &[("web", 3)]))));
        assert_eq!(discovery.known.services.len(), 2, "what has not changed stays");
        assert!(discovery.apply_update(parsed(update(&["web"], &[]))));
        assert!(discovery.apply_update(parsed(update(&["db"], &[("db", 0)]))), "what is not named is gone");
        assert_eq!(discovery.known.services.keys().collect::<Vec<_>>(), ["db"]);
        assert!(discovery.write());
        let mut next = Discovery::open(&dirs, Timings::default());
        assert_eq!(next.known, discovery.known);
        assert!(next.ready.borrow().is_cached);
        assert!(!next.apply_update(parsed(update(&["db"], &[("db", 0)]))));
        assert!(!next.ready.borrow().is_cached, "a response without changes confirms the cache");
        std::fs::write(dirs.services(), "junk").unwrap();
        assert_eq!(Discovery::open(&dirs, Timings::default()).known, KnownEndpoints::default());
    }

    #[test]
    fn changes_of_the_directory_list_and_unlist_services() {
        let directory = tempfile::tempdir().unwrap();
        let mut discovery = Discovery::open(&DataDir::new(directory.path()), Timings::default());
        let mut apply = |mut update: serde_json::Value| {
            update["directory"] = json!(Revision::of(&update));
            update["on_demand"] = true.into();
            update["services"] = json!({});
            assert!(discovery.apply_update(serde_json::from_value(update).unwrap()));
        };
        apply(json!({"names": ["api", "web"]}));
        apply(json!({"name_changes": {"added": ["db"], "removed": ["api"]}}));
        assert_eq!(Vec::from_iter(&discovery.known.listed), ["db", "web"]);
    }

    #[tokio::test]
    async fn the_watch_fails_over_from_an_unresponsive_server() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let listen = || TcpListener::bind(("127.0.0.1", 0));
        let mut unresponsive = listen().await.unwrap();
        let mut responsive = listen().await.unwrap();
        let urls = [&unresponsive, &responsive].map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        let servers = Servers::new(&urls, &Security::Plain(LocalToken::generate().unwrap()), &"n1".parse().unwrap());
        if servers.client().preferred() == 1 {
            std::mem::swap(&mut unresponsive, &mut responsive);
        }
        servers.set_interval(Some(Duration::from_millis(500)));
        let following = tokio::spawn(Discovery::open(&dirs, Timings::default()).run(
            servers.clone(),
            watch::channel(Arc::default()).1,
            watch::channel(BTreeSet::new()).1,
        ));
        let (_asked, _) = unresponsive.accept().await.unwrap();
        servers.fail_over();
        let (mut stream, _) = timeout(Discovery::LONG_POLL_TIMEOUT / 2, responsive.accept()).await.unwrap().unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        let body = update(&["web"], &[("web", 2)]).to_string();
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).await.unwrap();
        let known = || record::read::<KnownEndpoints>(&dirs.services()).unwrap();
        let written = async {
            while known().is_none() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Discovery::LONG_POLL_TIMEOUT / 2, written).await.unwrap();
        assert_eq!(known().unwrap().services["web"].len(), 2);
        following.abort();
    }
}
