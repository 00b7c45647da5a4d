//! Scale to zero: follows the gateways' reports of requests. Heartbeats carry the result to the leader.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use icefield_runtime::time::unix_time;
use icefield_spec::{DemandReport, Millis, ServiceName, Timestamp};
use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::mesh::read_from_proxy;
use crate::outbox::Outbox;

/// The interval at which the reports are read if inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running gateway with routes to services that scale to zero.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DemandSource {
    /// The ID of its run. Another run may have a new directory at the same path.
    pub(crate) run: u64,
    /// Its working directory.
    pub(crate) directory: PathBuf,
    pub(crate) idle_timeouts: BTreeMap<ServiceName, Millis>,
}

/// Sends the services with recent requests to the agent's loop, whenever they change.
pub(crate) async fn watch_demand(mut sources: watch::Receiver<Vec<DemandSource>>, events: Outbox<Vec<ServiceName>>) {
    let mut expiries = BTreeMap::new();
    let mut sent: Vec<ServiceName> = Vec::new();
    loop {
        let current = sources.borrow_and_update().clone();
        // Without a watcher, the reports are polled.
        let watcher = if current.is_empty() { None } else { watch_directories(&current).ok() };
        loop {
            update_expiries(&mut expiries, &current, unix_time());
            if !expiries.keys().eq(&sent) {
                sent = expiries.keys().cloned().collect();
                events.send(sent.clone());
            }
            tokio::select! {
                changed = sources.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                () = wait_for_report(watcher.as_ref()), if !current.is_empty() => {}
                () = sleep(DemandReport::INTERVAL.duration()), if !expiries.is_empty() => {}
            }
        }
    }
}

/// Reads the reports, and updates the time until which each service counts as requested.
fn update_expiries(expiries: &mut BTreeMap<ServiceName, Timestamp>, sources: &[DemandSource], now: Timestamp) {
    for source in sources {
        let path = source.directory.join(DemandReport::FILE);
        let Some(report) = read_from_proxy::<DemandReport>(&path) else { continue };
        for service in report.services {
            let Some(&idle) = source.idle_timeouts.get(&service) else { continue };
            // Each change costs a full heartbeat, so short pauses between requests are bridged.
            let expiry = report.at.min(now) + (idle / 10).max(DemandReport::INTERVAL * 2);
            let known = expiries.entry(service).or_insert(expiry);
            *known = expiry.max(*known);
        }
    }
    expiries.retain(|_, expiry| *expiry > now);
}

#[expect(deprecated, reason = "sound for an OwnedFd, which stays what it is; the replacement is unsafe")]
fn watch_directories(sources: &[DemandSource]) -> io::Result<AsyncFd<OwnedFd>> {
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    for source in sources {
        inotify::add_watch(&watcher, &source.directory, inotify::WatchFlags::MOVED_TO)?;
    }
    AsyncFd::new(watcher)
}

async fn wait_for_report(watcher: Option<&AsyncFd<OwnedFd>>) {
    if let Some(watcher) = watcher
        && let Ok(mut ready) = watcher.readable().await
    {
        ready.clear_ready();
        while rustix::io::read(watcher.get_ref(), &mut [0_u8; 4_096]).is_ok_and(|length| length > 0) {}
    } else {
        sleep(POLL_INTERVAL).await;
    }
}
