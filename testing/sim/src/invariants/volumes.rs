//! A volume keeps everything that was written to it, wherever it moves: its replica never runs with an older copy. Only a failover may
//! lose writes, and only those of the last `max_loss`.

use std::collections::BTreeMap;

use icefield_placement::ReplicaId;
use icefield_plan::VolumeId;
use icefield_spec::Name;

use crate::declare::MAX_LOSS;

pub(crate) const NAME: &str = "volumes keep what was written";

/// The writes to the volumes of each replica.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// The time of each write, by replica and key, in milliseconds.
    of_replicas: BTreeMap<(ReplicaId, Name), Vec<u64>>,
    /// The volumes of completed restores, which count on from their snapshots.
    of_restored: BTreeMap<VolumeId, Vec<u64>>,
    /// True if a failover has lost writes, until that is counted.
    pub(crate) has_lost: bool,
}

/// The data in one copy of a volume.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct VolumeContent {
    /// The number of writes.
    pub(crate) writes: u64,
    /// True if it comes from a failover, and has had no write since.
    pub(crate) has_failed_over: bool,
}

impl VolumeContent {
    pub(crate) const fn new(writes: u64) -> Self {
        Self { writes, has_failed_over: false }
    }
}

impl Writes {
    /// Records that a restore has completed with a snapshot that has `writes`. Returns false if that was known.
    pub(crate) fn restore(&mut self, volume: VolumeId, writes: u64) -> bool {
        let is_new = !self.of_restored.contains_key(&volume);
        self.of_restored.entry(volume).or_insert_with(|| vec![0; writes as usize]);
        is_new
    }

    /// Records a write to a copy of a replica's volume, and returns its content afterwards.
    pub(crate) fn write(
        &mut self,
        (replica, key): (&ReplicaId, &Name),
        volume: VolumeId,
        node: &Name,
        before: VolumeContent,
        now: u64,
    ) -> Result<VolumeContent, String> {
        let times = match self.of_restored.get_mut(&volume) {
            Some(times) => times,
            None => self.of_replicas.entry((replica.clone(), key.clone())).or_default(),
        };
        let writes = before.writes as usize;
        if let Some((first, last)) = times.get(writes).zip(times.last()).filter(|_| before.has_failed_over) {
            if last - first > MAX_LOSS {
                return Err(format!("{replica} has lost the writes of {} ms on {node}", last - first));
            }
            self.has_lost = true;
            times.truncate(writes);
        }
        if times.len() != writes {
            return Err(format!("{replica} has {writes} of {} writes on {node}", times.len()));
        }
        times.push(now);
        Ok(VolumeContent::new(before.writes + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_replica_that_continues_with_an_older_copy() {
        let (replica, key) = ("store/0".parse().unwrap(), "data".parse().unwrap());
        let mut writes = Writes::default();
        let mut write = |node: &str, before, has_failed_over, now| {
            let before = VolumeContent { writes: before, has_failed_over };
            writes.write((&replica, &key), VolumeId::derive(&0), &Name::new(node).unwrap(), before, now).map(drop)
        };
        assert_eq!(
            [write("n1", 0, false, 0), write("n1", 1, false, 1), write("n2", 2, false, 9_000)],
            [Ok(()), Ok(()), Ok(())]
        );
        assert_eq!(write("n1", 2, false, 9_500).unwrap_err(), "store/0 has 2 of 3 writes on n1");
        assert_eq!(write("n3", 1, true, 9_500).unwrap_err(), "store/0 has lost the writes of 8999 ms on n3");
        assert_eq!(write("n3", 2, true, 9_500), Ok(()));
    }
}
