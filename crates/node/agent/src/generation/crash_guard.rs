use std::path::PathBuf;

use icefield_agent_core::Moment;
use icefield_plan::GenerationNumber;
use icefield_runtime::data::record::{self, Durability};

/// Keeps a marker on disk while a generation is being applied, until the agent has been stable with it for a while.
///
/// If the agent dies before that, the next one finds the marker: the generation may have caused the crash, and could cause a crash loop.
#[derive(Debug)]
pub(super) struct CrashGuard {
    path: PathBuf,
    due: Option<(Moment, GuardEvent)>,
}

/// A timer event of the crash guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardEvent {
    /// The agent has run the newest generation for long enough to consider it safe.
    Stable,
    /// The newest generation is quarantined, and the wait for a newer one has timed out.
    ServerTimeout,
}

impl CrashGuard {
    /// Reads the record at `path`. Also returns the number of the generation that the last agent crashed on, if it did.
    pub(super) fn open(path: PathBuf) -> (Self, Option<GenerationNumber>) {
        // An unreadable record means nothing, and is replaced.
        let found = record::read_or_warn(&path);
        (Self { path, due: None }, found)
    }

    /// Records that the agent applies generation `number` from now on. If it still runs at `stable`, it did not crash on it.
    pub(super) fn begin(&mut self, number: GenerationNumber, stable: Moment) {
        self.due = Some((stable, GuardEvent::Stable));
        if let Err(error) = record::write(&self.path, &number, Durability::ThisBoot) {
            tracing::warn!(%error, "cannot write the crash marker; a crash on this generation will go undetected");
        }
    }

    /// Waits until `until` for a newer generation from the servers. The record on disk stays.
    pub(super) const fn wait_for_newer(&mut self, until: Moment) {
        self.due = Some((until, GuardEvent::ServerTimeout));
    }

    /// Returns the event that is due now, if any.
    pub(super) fn due(&self, now: Moment) -> Option<GuardEvent> {
        self.due.filter(|(at, _)| *at <= now).map(|(_, event)| event)
    }

    /// Returns the time at which the next event is due.
    pub(super) fn next(&self) -> Option<Moment> {
        self.due.map(|(at, _)| at)
    }

    /// Removes the marker on a clean shutdown, so that the next agent applies the generation immediately. It stays if the generation is
    /// still quarantined.
    pub(super) fn shut_down(&mut self) {
        if !matches!(self.due, Some((_, GuardEvent::ServerTimeout))) {
            self.clear();
        }
    }

    /// Deletes the record: the agent did not crash on the generation.
    pub(super) fn clear(&mut self) {
        self.due = None;
        if let Err(error) = record::delete(&self.path) {
            tracing::warn!(%error, "cannot delete the crash marker; after a restart, the agent will wait for a newer generation");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_next_agent_learns_of_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let open = || CrashGuard::open(directory.path().join("taking-up.json"));
        let (mut first, found) = open();
        assert_eq!(found, None);
        let number = GenerationNumber::new(7);
        first.begin(number, Duration::from_secs(10));
        assert_eq!(open().1, Some(number));
        assert_eq!((first.next(), first.due(Duration::from_secs(9))), (Some(Duration::from_secs(10)), None));
        assert_eq!(first.due(Duration::from_secs(10)), Some(GuardEvent::Stable));
        first.clear();
        assert_eq!((first.next(), open().1), (None, None));
    }
}
