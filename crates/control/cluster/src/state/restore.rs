use std::sync::Arc;

use icefield_plan::{Epoch, GenerationNumber};
use icefield_spec::Timestamp;

use super::State;

/// The minimum increase of generation numbers after a restore.
const MIN_GENERATION_JUMP: u64 = 1_000_000;

/// 2026-01-01T00:00:00Z as a Unix timestamp, in seconds.
const YEAR_2026: u64 = 1_767_225_600;

impl State {
    /// Prepares the state for a cluster that starts again from it: after a restore of a backup, or with the only server
    /// that is left.
    ///
    /// Agents may have received newer generations than this state knows, and they reject lower numbers. The same applies to job attempts.
    /// So the counters jump by more than the cluster can have issued since, and at least to the current time, which also puts them above
    /// those of another cluster restored from the same backup. New epochs of volumes start at the current time, too. Otherwise, a later
    /// restore of a backup from the abandoned history would take their copies for outdated.
    ///
    /// `me` is the only server of the new cluster, `at` the time.
    pub fn reset_after_restore(&mut self, me: &str, at: Timestamp) {
        for (node, mut record) in std::mem::take(&mut self.nodes) {
            record.generation = GenerationNumber::new(at.millis().max(record.generation.get() + MIN_GENERATION_JUMP));
            self.nodes.insert(node, record);
        }
        self.begin_recovery(at);
        let seconds = u32::try_from((at.millis() / 1_000).saturating_sub(YEAR_2026)).unwrap_or(0);
        self.attempts = seconds.max(self.attempts.saturating_add(MIN_GENERATION_JUMP as u32));
        self.min_volume_epoch = self.min_volume_epoch.max(Some(Epoch::new(seconds.into())));
        if !self.trust.is_empty() {
            Arc::make_mut(&mut self.trust).reset_after_restore(me, at);
        }
    }

    /// Returns the epoch for the copy of a volume that succeeds one with `epoch`.
    pub(super) fn epoch_after(&self, epoch: Epoch) -> Epoch {
        epoch.next().max(self.min_volume_epoch.unwrap_or(Epoch::FIRST))
    }

    /// Drops everything that is sealed, because nobody has the key: the secrets and the CA.
    pub fn drop_sealed(&mut self) {
        Arc::make_mut(&mut self.secrets).drop_all();
        if !self.trust.is_empty() {
            Arc::make_mut(&mut self.trust).drop_ca();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::state::sample::{Sample, spec, time};

    #[test]
    fn generations_are_newer_than_any_that_an_agent_can_have() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let before = sample.generation("n1");
        sample.state.reset_after_restore("s1", time(1));
        assert!(sample.generation("n1") > before + 100_000);
        sample.register("n1", "10.9.9.9");
        assert!(sample.generation("n1") > before + 100_001);
    }

    #[test]
    fn of_two_clusters_from_one_backup_the_later_one_has_the_newer_generations() {
        const HOUR: u64 = 3_600_000;
        let sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        let begun = |at| {
            let mut state = sample.state.clone();
            state.reset_after_restore("s1", at);
            (state.nodes.values().next().unwrap().generation.get(), state.attempts)
        };
        let first = begun(time(1_800_000_000_000));
        let second = begun(time(1_800_000_000_000 + HOUR));
        assert!(second.0 > first.0 + 10_000 && second.1 > first.1 + 1_000, "{first:?} {second:?}");
    }
}
