use icefield_api::StateVersion;
use icefield_cluster::State;
use icefield_spec::{Revision, Spec, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use crate::declare::skeleton;
use crate::hub::Hub;
use crate::invariants::acknowledged::{self, Acknowledged};
use crate::invariants::reads::{self, Reads};

/// The requests of all clients and their results, in the order of real time.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<HistoryState>);

#[derive(Debug, Default)]
struct HistoryState {
    reads: Reads,
    acknowledged: Acknowledged,
}

impl History {
    /// Records a request. Returns the newest version that any client knows at this time.
    pub(crate) fn ask(&self) -> StateVersion {
        self.lock().reads.floor()
    }

    /// Records that a spec is proposed. Also returns the newest known version.
    pub(crate) fn propose(&self, spec: &Spec) -> StateVersion {
        let reads = &mut self.lock().reads;
        reads.propose(skeleton(spec));
        reads.floor()
    }

    /// Records that a spec was applied at `version`.
    pub(crate) fn applied(&self, hub: &Hub, floor: StateVersion, version: StateVersion, spec: Spec) {
        let inner = &mut *self.lock();
        inner.reads.record(version);
        hub.check(acknowledged::NAME, inner.acknowledged.spec(floor, version, spec));
    }

    /// Records that the spec with this skeleton was rejected, so that it must never be applied.
    pub(crate) fn refused(&self, skeleton: Revision) {
        self.lock().acknowledged.refused(skeleton);
    }

    /// Records that a change of a node or secret was made. `subject` is that of the event which reports it.
    pub(crate) fn changed(
        &self,
        hub: &Hub,
        floor: StateVersion,
        version: StateVersion,
        at: Timestamp,
        subject: String,
    ) {
        let inner = &mut *self.lock();
        inner.reads.record(version);
        hub.check(acknowledged::NAME, inner.acknowledged.change(floor, version, at, subject));
    }

    /// Records that a client has read this state as the current one.
    pub(crate) fn read(&self, hub: &Hub, floor: StateVersion, state: &State) {
        hub.check(reads::NAME, self.lock().reads.check(floor, state));
    }

    /// Checks that the state of a server agrees with all acknowledged writes.
    pub(crate) fn check(&self, state: &State) -> Result<(), String> {
        self.lock().acknowledged.check(state)
    }

    /// Checks that the final state has an event for every acknowledged change of a node or secret.
    pub(crate) fn check_last(&self, state: &State) -> Result<(), String> {
        self.lock().acknowledged.check_changes(state)
    }

    /// Returns the numbers of acknowledged writes and of reads.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.acknowledged.count(), inner.reads.count())
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.0.lock()
    }
}
