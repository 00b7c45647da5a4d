//! A volume keeps everything that was written to it, wherever it moves: its replica never runs with an older copy.

use std::collections::BTreeMap;

use icefield_placement::ReplicaId;
use icefield_plan::VolumeId;
use icefield_spec::Name;

pub(crate) const NAME: &str = "volumes keep what was written";

/// The number of writes to the volumes of each replica.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    of_replicas: BTreeMap<ReplicaId, u64>,
    /// The volumes of completed restores, which count on from their snapshots.
    of_restored: BTreeMap<VolumeId, u64>,
}

impl Writes {
    /// Records that a restore has completed with a snapshot that has `writes`. Returns false if that was known.
    pub(crate) fn restore(&mut self, volume: VolumeId, writes: u64) -> bool {
        let is_new = !self.of_restored.contains_key(&volume);
        self.of_restored.entry(volume).or_insert(writes);
        is_new
    }

    /// Records a write to a copy of a replica's volumes that has had `before` writes. Returns their number after it.
    pub(crate) fn write(
        &mut self,
        replica: &ReplicaId,
        volume: VolumeId,
        node: &Name,
        before: u64,
    ) -> Result<u64, String> {
        let last = match self.of_restored.get_mut(&volume) {
            Some(last) => last,
            None => self.of_replicas.entry(replica.clone()).or_default(),
        };
        if *last != before {
            return Err(format!("{replica} has {before} of {last} writes on {node}"));
        }
        *last += 1;
        Ok(*last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_replica_that_continues_with_an_older_copy() {
        let replica = "store/0".parse().unwrap();
        let mut writes = Writes::default();
        let mut write =
            |node: &str, before| writes.write(&replica, VolumeId::derive(&0), &Name::new(node).unwrap(), before);
        assert_eq!((write("n1", 0), write("n1", 1), write("n2", 2)), (Ok(1), Ok(2), Ok(3)));
        assert_eq!(write("n1", 2).unwrap_err(), "store/0 has 2 of 3 writes on n1");
    }
}
