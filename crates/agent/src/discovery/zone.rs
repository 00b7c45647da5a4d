use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use icefield_api::{EndpointChanges, EndpointMark};
use icefield_dns::Zone;
use icefield_plan::Endpoint;
use icefield_spec::{Name, ServiceName};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::host_names::HostNames;
use crate::Timings;
use crate::data::Home;
use crate::data::record::{self, Durability};
use crate::mesh::{MeshTargets, through_mesh};
use crate::servers::{Servers, retry_pause};

/// Follows the endpoints of all services, and updates the DNS zone with them.
#[derive(Debug)]
pub(crate) struct Discovery {
    home: Home,
    timings: Timings,
    zone: Arc<RwLock<Zone>>,
    known: KnownEndpoints,
    names: HostNames,
    /// The addresses that stand for services of the mesh.
    mesh: Arc<MeshTargets>,
}

/// The last known endpoints. They are also on disk, for an agent that starts while no server answers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct KnownEndpoints {
    cluster: Option<Name>,
    services: BTreeMap<ServiceName, Vec<Endpoint>>,
}

impl Discovery {
    /// The time that a server may wait for a change before it answers (long polling).
    const WAIT: Duration = Duration::from_secs(20);
    /// The additional time for an answer. After that, another server is asked.
    const OVERDUE: Duration = Duration::from_secs(1);
    /// The minimum time between two writes to disk.
    const WRITE_APART: Duration = Duration::from_secs(5);

    /// Begins with the endpoints that an earlier agent knew.
    pub(crate) fn open(home: &Home, timings: Timings) -> Self {
        let known = record::read::<KnownEndpoints>(&home.services()).unwrap_or_else(|error| {
            tracing::warn!(%error, "the saved endpoints of services are ignored; a server sends new ones");
            None
        });
        let known = known.unwrap_or_default();
        let mut zone = Zone::new();
        if let Some(cluster) = &known.cluster {
            zone.set_cluster(cluster);
        }
        let mut names = HostNames::default();
        for (service, endpoints) in &known.services {
            zone.set(service, endpoints);
            names.replace(&[], endpoints);
        }
        Self { home: home.clone(), timings, zone: Arc::new(RwLock::new(zone)), known, names, mesh: Arc::default() }
    }

    /// Returns the DNS zone, which [`Discovery::run`] updates.
    pub(crate) fn zone(&self) -> Arc<RwLock<Zone>> {
        Arc::clone(&self.zone)
    }

    /// Follows the endpoints; never returns.
    pub(crate) async fn run(mut self, servers: Servers, mut mesh: watch::Receiver<Arc<MeshTargets>>) {
        mesh.mark_changed();
        let mut mark = None;
        let mut failures = 0;
        let mut written = None::<Instant>;
        let mut is_written = true;
        'request: loop {
            let sent = Instant::now();
            let client = servers.client();
            let wait = if is_written { Self::WAIT } else { Self::WRITE_APART };
            let mut answer = pin!(timeout(wait + Self::OVERDUE, client.changed_endpoints(mark, wait)));
            let mut skipped = pin!(servers.silent_skipped());
            let answered = loop {
                tokio::select! {
                    answered = &mut answer => break answered,
                    () = &mut skipped => continue 'request,
                    Ok(()) = mesh.changed() => self.set_mesh(Arc::clone(&mesh.borrow())),
                    (name, addresses) = self.names.next() => self.set_addresses(&name, addresses),
                }
            };
            match answered {
                Ok(Ok(changes)) => {
                    failures = 0;
                    let is_news = mark != Some(changes.mark);
                    mark = Some(changes.mark);
                    is_written &= !self.apply(changes);
                    // A server that answers at once instead of waiting must not be flooded.
                    if !is_news && sent.elapsed() < self.timings.retry {
                        sleep(self.timings.retry).await;
                    }
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot ask for the endpoints; the last known ones are used");
                    sleep(retry_pause(self.timings.retry, failures)).await;
                    failures = failures.saturating_add(1);
                }
                Err(_) => servers.skip_silent(),
            }
            if !is_written && written.is_none_or(|written| written.elapsed() >= Self::WRITE_APART) {
                written = Some(Instant::now());
                is_written = self.write();
            }
        }
    }

    fn set_mesh(&mut self, mesh: Arc<MeshTargets>) {
        let before = std::mem::replace(&mut self.mesh, mesh);
        let mut zone = self.zone.write().unwrap_or_else(PoisonError::into_inner);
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
            Some(addresses) => zone.set(service, &through_mesh(addresses, endpoints)),
            None => zone.set(service, endpoints),
        }
    }

    /// Sets the addresses of a node that is known by a host name.
    fn set_addresses(&self, name: &str, addresses: Vec<IpAddr>) {
        self.zone.write().unwrap_or_else(PoisonError::into_inner).set_host(name, addresses);
    }

    /// Applies changes. Returns true if they change anything.
    fn apply(&mut self, changes: EndpointChanges) -> bool {
        let EndpointChanges { cluster, whole, services, gone, mark: EndpointMark { .. }, schema: _ } = changes;
        let mut zone = self.zone.write().unwrap_or_else(PoisonError::into_inner);
        let mut changed = false;
        if let Some(cluster) = cluster
            && self.known.cluster.as_ref() != Some(&cluster)
        {
            zone.set_cluster(&cluster);
            self.known.cluster = Some(cluster);
            changed = true;
        }
        let is_gone = |service: &ServiceName| gone.contains(service) || (whole && !services.contains_key(service));
        let left_over: Vec<ServiceName> =
            self.known.services.keys().filter(|service| is_gone(service)).cloned().collect();
        for service in left_over {
            zone.remove(&service);
            let before = self.known.services.remove(&service).unwrap_or_default();
            self.names.replace(&before, &[]).iter().for_each(|name| zone.set_host(name, Vec::new()));
            changed = true;
        }
        for (service, endpoints) in services {
            if self.known.services.get(&service) != Some(&endpoints) {
                self.announce(&mut zone, &service, &endpoints);
                let before = self.known.services.insert(service, endpoints.clone()).unwrap_or_default();
                self.names.replace(&before, &endpoints).iter().for_each(|name| zone.set_host(name, Vec::new()));
                changed = true;
            }
        }
        changed
    }

    fn write(&self) -> bool {
        let written = record::write(&self.home.services(), &self.known, Durability::ThisBoot);
        if let Err(error) = &written {
            tracing::warn!(%error, "the next agent will not know the services before a server answers");
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use icefield_api::SCHEMA;
    use icefield_pki::LocalToken;
    use icefield_spec::ReplicaIndex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::Security;

    fn name<N: std::str::FromStr<Err = icefield_spec::InvalidName>>(text: &str) -> N {
        text.parse().unwrap()
    }

    fn changes(whole: bool, services: &[(&str, u32)], gone: &[&str]) -> EndpointChanges {
        let endpoint = |index| Endpoint {
            index,
            node: name("n1"),
            address: "10.0.0.1".into(),
            ports: BTreeMap::new(),
            protocols: BTreeMap::new(),
            zone: None,
            weight: None,
        };
        EndpointChanges {
            schema: SCHEMA,
            cluster: Some(name("shop")),
            mark: EndpointMark { epoch: 1, index: 1 },
            whole,
            services: services
                .iter()
                .map(|(text, count)| (name(text), ReplicaIndex::first(*count).map(endpoint).collect()))
                .collect(),
            gone: gone.iter().map(|text| name(text)).collect::<BTreeSet<_>>(),
        }
    }

    #[test]
    fn changes_are_applied_and_the_next_agent_knows_them() {
        let folder = tempfile::tempdir().unwrap();
        let home = Home::new(folder.path());
        let mut discovery = Discovery::open(&home, Timings::default());
        assert!(discovery.apply(changes(true, &[("api", 1), ("web", 2)], &[])));
        assert!(!discovery.apply(changes(true, &[("api", 1), ("web", 2)], &[])), "nothing new");
        assert!(discovery.apply(changes(false, &[("web", 3)], &[])));
        assert_eq!(discovery.known.services.len(), 2, "what has not changed stays");
        assert!(discovery.apply(changes(false, &[], &["api"])));
        assert!(discovery.apply(changes(true, &[("db", 0)], &[])), "what is not in the whole is gone");
        assert_eq!(discovery.known.services.keys().collect::<Vec<_>>(), ["db"]);
        assert!(discovery.write());
        let next = Discovery::open(&home, Timings::default());
        assert_eq!(next.known, discovery.known);
        std::fs::write(home.services(), "junk").unwrap();
        assert_eq!(Discovery::open(&home, Timings::default()).known, KnownEndpoints::default());
    }

    #[tokio::test]
    async fn a_silent_server_is_left_once_it_is_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let home = Home::new(folder.path());
        let listen = || TcpListener::bind(("127.0.0.1", 0));
        let (silent, talking) = (listen().await.unwrap(), listen().await.unwrap());
        let urls = [&silent, &talking].map(|listener| format!("http://{}", listener.local_addr().unwrap()));
        let servers = Servers::new(&urls, &Security::Plain(LocalToken::generate().unwrap()));
        let following = tokio::spawn(
            Discovery::open(&home, Timings::default()).run(servers.clone(), watch::channel(Arc::default()).1),
        );
        let (_asked, _) = silent.accept().await.unwrap();
        servers.skip_silent();
        let (mut stream, _) = timeout(Duration::from_secs(5), talking.accept()).await.unwrap().unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
        let body = serde_json::to_string(&changes(true, &[("web", 2)], &[])).unwrap();
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).await.unwrap();
        let known = || record::read::<KnownEndpoints>(&home.services()).unwrap();
        let written = async {
            while known().is_none() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(5), written).await.unwrap();
        assert_eq!(known().unwrap().services["web"].len(), 2);
        following.abort();
    }
}
