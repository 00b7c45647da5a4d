use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use icefield_api::Status;
use icefield_command::rollout::Website;
use icefield_spec::ServiceName;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The ports to choose from. The one before is that of the dev gateway.
const PORTS: Range<u16> = 7781..7881;

/// Gives each website a port on 127.0.0.1, which leads to its healthy replicas. Their own addresses change with each rollout and failover.
#[derive(Debug, Default)]
pub struct Forwarders(BTreeMap<ServiceName, Forwarder>);

#[derive(Debug)]
struct Forwarder {
    website: Website,
    port: u16,
    endpoints: watch::Sender<Vec<(String, u16)>>,
    task: JoinHandle<()>,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Forwarders {
    /// Serves exactly these websites. Those that had a port keep it; any for which no port is free get none.
    pub async fn serve(&mut self, websites: Vec<Website>) {
        self.0.retain(|name, _| websites.iter().any(|website| website.service == *name));
        let mut ports = PORTS;
        for website in websites {
            if let Some(known) = self.0.get_mut(&website.service) {
                known.website = website;
                continue;
            }
            for port in ports.by_ref() {
                if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
                    let (endpoints, current) = watch::channel(Vec::new());
                    let task = tokio::spawn(accept(listener, current));
                    self.0.insert(website.service.clone(), Forwarder { website, port, endpoints, task });
                    break;
                }
            }
        }
    }

    /// Sends new connections to the replicas that are healthy in `status`.
    pub fn update(&self, status: &Status) {
        for forwarder in self.0.values() {
            forwarder.endpoints.send_replace(forwarder.website.endpoints(status));
        }
    }

    /// Returns the port of each website.
    pub fn ports(&self) -> BTreeMap<ServiceName, u16> {
        self.0.iter().map(|(name, forwarder)| (name.clone(), forwarder.port)).collect()
    }

    /// Returns a line with the URL of each website.
    pub fn lines(&self) -> Vec<String> {
        self.0.values().flat_map(|forwarder| forwarder.website.lines("localhost", forwarder.port)).collect()
    }
}

async fn accept(listener: TcpListener, endpoints: watch::Receiver<Vec<(String, u16)>>) {
    for turn in (0..usize::MAX).cycle() {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(forward(client, endpoints.clone(), turn))),
            // This process may be out of file descriptors.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Connects `client` to the first replica that accepts, beginning with number `turn`. It waits for one during a restart.
async fn forward(mut client: TcpStream, mut endpoints: watch::Receiver<Vec<(String, u16)>>, turn: usize) {
    const MAX_WAIT: Duration = Duration::from_secs(10);
    let connect = async {
        loop {
            let current = endpoints.borrow_and_update().clone();
            for (address, port) in current.iter().cycle().skip(turn % current.len().max(1)).take(current.len()) {
                if let Ok(replica) = TcpStream::connect((address.as_str(), *port)).await {
                    return Some(replica);
                }
            }
            endpoints.changed().await.ok()?;
        }
    };
    let Ok(Some(mut replica)) = tokio::time::timeout(MAX_WAIT, connect).await else { return };
    // Either side may close or reset its connection at any time.
    let _ = client.set_nodelay(true).and(replica.set_nodelay(true));
    let _ = tokio::io::copy_bidirectional(&mut client, &mut replica).await;
}
