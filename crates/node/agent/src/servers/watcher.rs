use std::net::IpAddr;
use std::time::Duration;

use icefield_api::operations::ReportUnreachable;
use icefield_api::{Reach, Unreachable, WatchedNode};
use icefield_client::reach;
use icefield_spec::{Host, Name};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Servers;

/// Probes an assigned peer with TCP handshakes, and reports to the servers when it becomes unreachable.
pub(crate) struct NodeWatcher {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) address: Host,
    pub(crate) watched: watch::Receiver<Option<WatchedNode>>,
}

impl NodeWatcher {
    /// The probe interval, and the bounds of the probe timeout. Within them, the timeout is four times the last round trip.
    const PROBE_INTERVAL: Duration = Duration::from_millis(200);
    const PROBE_TIMEOUT: (Duration, Duration) = (Duration::from_millis(150), Duration::from_secs(1));
    /// The maximum number of reports per outage, and the interval between them.
    const REPORT_LIMITS: (u32, Duration) = (3, Duration::from_millis(300));
    /// The probe interval while the peer is unreachable.
    const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(2);

    pub(crate) async fn run(self) {
        let mut watched = self.watched.clone();
        loop {
            let target = watched.borrow_and_update().clone().filter(|target| !self.shares_kernel(target));
            let watch = async {
                match target {
                    Some(target) => self.watch(&target).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = watch => {}
                changed = watched.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns true if the target is on this machine, where a probe would prove nothing.
    fn shares_kernel(&self, target: &WatchedNode) -> bool {
        *target.api.host() == self.address
            || target.api.host().parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    async fn watch(&self, target: &WatchedNode) {
        let url = target.api.to_string();
        let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
        // A node that has never answered may be behind a firewall, so it is not reported.
        let mut probe_timeout = Self::PROBE_TIMEOUT.1;
        let mut reports = 0;
        let mut asked = Instant::now();
        loop {
            let began = Instant::now();
            match reach(address, probe_timeout).await {
                Reach::Reachable => {
                    probe_timeout = (began.elapsed() * 4).clamp(Self::PROBE_TIMEOUT.0, Self::PROBE_TIMEOUT.1);
                    reports = Self::REPORT_LIMITS.0;
                    sleep_until(began + Self::PROBE_INTERVAL).await;
                }
                Reach::Unreachable if reports > 0 => {
                    reports -= 1;
                    self.report(Unreachable { node: target.node.clone(), waited: probe_timeout.into() }).await;
                    sleep(Self::REPORT_LIMITS.1).await;
                }
                Reach::Unreachable | Reach::Unknown => {
                    probe_timeout = Self::PROBE_TIMEOUT.1;
                    // Once the node is lost, the leader names another one.
                    if asked.elapsed() > self.servers.scale_interval(Self::UNREACHABLE_INTERVAL) {
                        asked = Instant::now();
                        self.servers.request_leader_heartbeat();
                    }
                    sleep(Self::UNREACHABLE_INTERVAL).await;
                }
            }
        }
    }

    async fn report(&self, report: Unreachable) {
        let client = self.servers.client();
        let verdict = timeout(Self::UNREACHABLE_INTERVAL, client.call(ReportUnreachable, [&self.node], &report)).await;
        tracing::debug!(node = %report.node, ?verdict, "the watched node is unreachable");
    }
}
