use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::Condition;
use icefield_spec::Revision;

use crate::state::{Effect, State};

/// The conditions that each receiver of alerts knows as firing, by the hash of its spec. With them, a new leader resolves
/// the alerts of its predecessor, and does not repeat them.
pub type Notified = BTreeMap<Revision, Arc<Vec<Condition>>>;

impl State {
    pub(in crate::state) fn set_notified(&mut self, receiver: Revision, firing: Vec<Condition>) -> Effect {
        self.notified.insert(receiver, Arc::new(firing));
        let receivers = self.spec.iter().flat_map(|spec| spec.telemetry().alerts);
        let declared: Vec<Revision> = receivers.map(|receiver| Revision::of(&receiver)).collect();
        self.notified.retain(|receiver, firing| declared.contains(receiver) && !firing.is_empty());
        Effect::Noted
    }
}
