//! Has drivers prepare units, for example by unpacking an image. Replicas wait for this as they do for closures, so the previous revision
//! keeps running meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use icefield_backoff::Backoff;
use icefield_plan::NodeConfig;
use icefield_runtime::driver::Drivers;
use icefield_spec::{Revision, Unit};
use tokio::sync::oneshot;

use super::{AgentEvent, Tasks};

/// The initial and maximum backoff. An attempt can cost minutes of disk I/O.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));

/// The result of preparing the unit with this revision.
pub(crate) struct PreparedUnit {
    revision: Revision,
    result: std::io::Result<()>,
}

/// The progress of preparing the planned units.
#[derive(Default)]
pub(super) struct Preparations {
    units: BTreeMap<Revision, Preparation>,
}

#[derive(Default)]
struct Preparation {
    is_running: bool,
    is_done: bool,
    failures: u32,
    last_error: Option<String>,
}

impl Preparations {
    /// Starts to prepare the units of `node_config` that need it. `has_files` is true for a unit whose packages and closures are there.
    pub(super) fn request(
        &mut self,
        node_config: &NodeConfig,
        drivers: &Arc<Drivers>,
        has_files: impl Fn(&Unit) -> bool,
        tasks: &mut Tasks,
    ) {
        self.units.retain(|revision, _| node_config.units.contains_key(revision));
        for (revision, planned) in &node_config.units {
            // A unit without a driver fails at its start, which says what is missing.
            let Some(driver) = planned.unit.run.is_sandboxed().then(|| drivers.of(&planned.unit).ok()).flatten() else {
                continue;
            };
            let state = self.units.entry(*revision).or_default();
            if state.is_done || state.is_running || !has_files(&planned.unit) {
                continue;
            }
            state.is_running = true;
            let delay = match state.failures {
                0 => Duration::ZERO,
                failures => RETRY_BACKOFF.delay(failures - 1),
            };
            let revision = *revision;
            let unit = Arc::clone(&planned.unit);
            let system = node_config.system.clone();
            let drivers = Arc::clone(drivers);
            tasks.spawn(async move {
                tokio::time::sleep(delay).await;
                let result = run_detached(move || driver.prepare(&drivers.host, &unit, &system)).await;
                AgentEvent::UnitPrepared(PreparedUnit { revision, result })
            });
        }
    }

    pub(super) fn record(&mut self, PreparedUnit { revision, result }: PreparedUnit) {
        let Some(state) = self.units.get_mut(&revision) else { return };
        state.is_running = false;
        state.is_done = result.is_ok();
        state.failures += u32::from(result.is_err());
        state.last_error = result.err().map(|error| error.to_string());
    }

    /// Returns what the replicas of a revision wait for, if it is not prepared yet.
    pub(super) fn blocked_reason(&self, revision: &Revision) -> Option<String> {
        let state = self.units.get(revision).filter(|state| !state.is_done)?;
        Some(state.last_error.clone().unwrap_or_else(|| "waiting for its image to be unpacked".into()))
    }

    /// Returns true during the first attempt to prepare a revision.
    pub(super) fn is_running(&self, revision: &Revision) -> bool {
        self.units.get(revision).is_some_and(|state| state.is_running && state.failures == 0)
    }

    /// Returns the last error of each unit that could not be prepared.
    pub(super) fn errors(&self) -> impl Iterator<Item = String> {
        self.units.values().filter_map(|state| state.last_error.clone())
    }
}

/// Has the drivers delete artifacts of packages that were removed.
pub(super) fn prune(drivers: &Arc<Drivers>) {
    let drivers = Arc::clone(drivers);
    tokio::spawn(run_detached(move || {
        drivers.prune();
        Ok(())
    }));
}

/// Runs blocking work on a detached thread, which does not delay the agent's exit.
async fn run_detached(work: impl FnOnce() -> std::io::Result<()> + Send + 'static) -> std::io::Result<()> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(work()))?;
    result.await.map_err(std::io::Error::other)?
}
