use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::Condition;
use icefield_spec::Revision;

use crate::state::{Effect, State};

/// The firing conditions last sent to each alert receiver, keyed by the hash of its spec. A new leader uses them to resolve its
/// predecessor's alerts without repeating them.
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
