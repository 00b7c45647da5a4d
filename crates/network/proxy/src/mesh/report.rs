//! Applies each mesh config: opens its listeners, and writes the status report for the agent.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_fs::Durability;
use icefield_spec::{DeniedCall, MeshReport, ServiceName};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::sockets::MeshListeners;
use crate::worker::Proxy;

/// The window in which duplicate denials are suppressed.
const DEDUP_WINDOW: Duration = Duration::from_secs(600);
/// The maximum number of denials reported per window: in total, and per caller and service.
const MAX_DENIALS: (usize, usize) = (500, 10);

/// Recently denied calls.
#[derive(Default)]
pub(crate) struct Denials {
    calls: Mutex<VecDeque<(Instant, DeniedCall)>>,
    changed: Notify,
    /// The time of the last log line about an unidentified caller.
    last_unknown_caller: Mutex<Option<Instant>>,
}

impl Denials {
    pub(super) fn add(&self, call: DeniedCall, report_only: bool) {
        let mut calls = self.recent();
        calls.retain(|(_, known)| known.service != call.service || known.under == call.under);
        let mut alike =
            calls.iter().filter(|(_, known)| known.rule.caller == call.rule.caller && known.service == call.service);
        if calls.len() < MAX_DENIALS.0
            && alike.clone().count() < MAX_DENIALS.1
            && alike.all(|(_, known)| *known != call)
        {
            tracing::warn!("{}: {}", call.service, call.advice(report_only));
            calls.push_back((Instant::now(), call));
            self.changed.notify_one();
        }
    }

    pub(super) fn add_unknown_caller(&self, target: &ServiceName) {
        let mut last = self.last_unknown_caller.lock();
        if last.is_none_or(|last| last.elapsed() > Duration::from_secs(10)) {
            *last = Some(Instant::now());
            tracing::warn!(
                "denied a call to {target}: the caller is not a replica that lists a mesh service in `uses`"
            );
        }
    }

    fn recent(&self) -> parking_lot::MutexGuard<'_, VecDeque<(Instant, DeniedCall)>> {
        let mut calls = self.calls.lock();
        while calls.pop_front_if(|(at, _)| at.elapsed() > DEDUP_WINDOW).is_some() {}
        calls
    }
}

/// Starts the task that listens at the addresses of each table and writes the report, until the worker drains.
///
/// The sockets of the current table are open when this returns, so the previous worker can then be told to stop.
pub(crate) fn watch_table(proxy: Arc<Proxy>) -> JoinHandle<()> {
    let mut sockets = MeshListeners::default();
    sockets.sync(&proxy, &proxy.table().mesh);
    tokio::spawn(async move {
        tokio::select! {
            () = report_loop(&proxy, &mut sockets) => {}
            () = proxy.until_draining() => {}
        }
        sockets.until_closed().await;
    })
}

async fn report_loop(proxy: &Arc<Proxy>, sockets: &mut MeshListeners) {
    let mut changes = proxy.table.changes();
    let mut written = None;
    loop {
        let table = proxy.table();
        let problem = sockets.sync(proxy, &table.mesh);
        let denied = proxy.denials.recent().iter().map(|(_, call)| call.clone()).collect();
        let report = MeshReport { config: table.mesh.identities.config, problem, denied };
        drop(table);
        if written.as_ref() != Some(&report) {
            written = write(MeshReport::FILE, &report)
                .inspect_err(|error| {
                    tracing::warn!(throttled = true, "cannot write the mesh report for the agent: {error}")
                })
                .ok()
                .map(|()| report);
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = proxy.denials.changed.notified() => {}
        }
    }
}

/// Writes a report file for the agent, replacing the previous one.
pub(crate) fn write(file: &str, report: &impl serde::Serialize) -> io::Result<()> {
    icefield_fs::replace(file.as_ref(), &serde_json::to_vec(report)?, 0o644, Durability::ThisBoot)
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Allow, Revision};

    use super::*;

    #[test]
    fn a_flood_hides_no_other_caller_and_new_rules_reset_the_count() {
        let denials = Denials::default();
        let deny = |caller: &str, path: u32, rules: u8| {
            let rule = Allow { paths: vec![format!("/{path}")], ..Allow::everything(caller.parse().unwrap()) };
            denials.add(DeniedCall { service: "api".parse().unwrap(), rule, under: Revision::of(&rules) }, false);
            denials.recent().len()
        };
        assert_eq!((0..1_000).map(|path| deny("noisy", path, 1)).max(), Some(MAX_DENIALS.1));
        assert_eq!(
            [deny("web", 0, 1), deny("web", 0, 1), deny("web", 0, 2)],
            [MAX_DENIALS.1 + 1, MAX_DENIALS.1 + 1, 1]
        );
    }
}
