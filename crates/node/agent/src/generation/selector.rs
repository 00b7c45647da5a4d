use icefield_agent_core::Moment;
use icefield_api::Line;
use icefield_plan::{Generation, GenerationNumber, NodeConfig};
use icefield_runtime::data::DataDir;
use icefield_spec::{Name, StorePath};

use super::crash_guard::{CrashGuard, GuardEvent};
use super::history::GenerationHistory;
use super::store::{GenerationStore, Offer};
use crate::Timings;

/// Chooses the generation that the node applies: the newest one, unless the previous agent crashed on it.
#[derive(Debug)]
pub(crate) struct GenerationSelector {
    store: GenerationStore,
    past: GenerationHistory,
    /// Records on disk which generation is being applied.
    crash_guard: CrashGuard,
    /// The generation that the previous agent crashed on, if it did.
    crashed_on: Option<GenerationNumber>,
    /// A problem with a generation, which is reported to the servers.
    problem: Option<String>,
    /// The reason why the last generation that a server has sent cannot be read.
    unreadable: Option<Line>,
    timings: Timings,
}

impl GenerationSelector {
    /// Restores the state from the data directory.
    pub(crate) fn open(dirs: &DataDir, node: Name, timings: Timings) -> Self {
        let (store, problem) = GenerationStore::open(dirs.generation(), node);
        if let Some(problem) = &problem {
            tracing::warn!("{problem}; fetching the generation from a server");
        }
        let (crash_guard, crashed_on) = CrashGuard::open(dirs.crash_guard());
        Self {
            store,
            past: GenerationHistory::open(dirs.generations()),
            crash_guard,
            crashed_on,
            problem,
            unreadable: None,
            timings,
        }
    }

    /// Returns the generation to apply, if there is one.
    pub(crate) fn current(&self) -> Option<&Generation> {
        self.store.newest()
    }

    /// Returns the node config of the generation to apply, if there is one.
    pub(crate) fn node_config(&self) -> Option<&NodeConfig> {
        self.current().map(|generation| &generation.config)
    }

    /// Returns the node config of the newest generation, if that is not applied for now.
    pub(crate) fn quarantined_config(&self) -> Option<&NodeConfig> {
        self.store.quarantined().map(|generation| &generation.config)
    }

    /// Returns the number of the newest generation, even if it is not applied for now; 0 if there is none.
    pub(crate) fn number(&self) -> GenerationNumber {
        self.store.number()
    }

    /// Returns the error to report to the servers, if any.
    pub(crate) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Returns the closures of the past generations, which stay in the store.
    pub(crate) fn past_closures(&self) -> impl Iterator<Item = &StorePath> {
        self.past.closures()
    }

    /// Returns true if the generation on disk can be applied immediately. If the previous agent crashed on it, servers are asked for a
    /// newer one first. Existing replicas keep running meanwhile.
    pub(crate) fn accept_saved_generation(&mut self, now: Moment) -> bool {
        let Some(number) = self.crashed_on.filter(|number| *number == self.number()) else { return true };
        let problem = format!(
            "the agent crashed soon after applying generation {number}; checking the servers for a newer one first"
        );
        tracing::warn!("{problem}");
        self.problem = Some(problem);
        self.store.quarantine();
        self.crash_guard.wait_for_newer(now + self.timings.wait_for_newer);
        false
    }

    /// Decides on a generation that a server offers. Returns true if it must be applied now.
    pub(crate) fn offer_generation(&mut self, offered: Generation) -> bool {
        self.unreadable = None;
        let (accepted, problem) = match self.store.offer(offered) {
            Ok(Offer::Rejected(rejection)) if rejection.is_unreadable() => {
                self.record_unreadable(&rejection.to_string());
                (false, None)
            }
            Ok(Offer::Accepted) => (true, None),
            Ok(Offer::Known) => (false, None),
            Ok(Offer::Rejected(rejection)) => (false, Some(rejection.to_string())),
            Err(error) => (false, Some(format!("cannot apply a new generation: {error}"))),
        };
        if accepted {
            tracing::info!(generation = %self.number(), "applying generation");
            if let Some(newest) = self.store.newest() {
                self.past.save(newest);
            }
        }
        if let Some(problem) = problem.as_ref().filter(|problem| self.problem.as_ref() != Some(problem)) {
            tracing::warn!("{problem}");
        }
        self.problem = problem;
        accepted
    }

    /// Records that a server has sent a generation that this agent cannot read.
    pub(crate) fn record_unreadable(&mut self, reason: &str) {
        // serde goes on to list all fields that it knows.
        let reason = reason.split_once(", expected one of").map_or(reason, |(start, _)| start);
        self.unreadable = Some(reason.into());
        tracing::error!(throttled = true, reason, "cannot read the node config; upgrade this agent");
    }

    /// Returns the reason of [`Self::record_unreadable`], until a readable generation arrives.
    pub(crate) const fn unreadable(&self) -> Option<&Line> {
        self.unreadable.as_ref()
    }

    /// Accepts the generation that the previous agent crashed on, because there is no newer one. Returns true if it must be applied
    /// now.
    pub(crate) fn accept_quarantined(&mut self, reason: &str) -> bool {
        if !self.store.is_quarantined() {
            return false;
        }
        tracing::warn!(generation = %self.number(), "reapplying generation: {reason}");
        self.store.lift_quarantine();
        self.problem = None;
        true
    }

    /// Records that the agent begins to apply the current generation.
    pub(crate) fn begin(&mut self, now: Moment) {
        if let Some(generation) = self.store.newest() {
            self.crash_guard.begin(generation.number, now + self.timings.stable_after);
        }
    }

    /// Handles expired timers. Returns true if the current generation must be applied now.
    pub(crate) fn check(&mut self, now: Moment) -> bool {
        match self.crash_guard.due(now) {
            Some(GuardEvent::Stable) => {
                self.crash_guard.clear();
                false
            }
            Some(GuardEvent::ServerTimeout) => self.accept_quarantined("no server has reported a newer generation"),
            None => false,
        }
    }

    /// Returns the time at which [`GenerationSelector::check`] has something to do.
    pub(crate) fn next(&self) -> Option<Moment> {
        self.crash_guard.next()
    }

    /// Records a clean shutdown.
    pub(crate) fn shut_down(&mut self) {
        self.crash_guard.shut_down();
    }
}
