use icefield_api::{SystemEntry, SystemState};
use icefield_spec::{Name, Timestamp};

use crate::state::event::{EventDetails, SystemEvent};
use crate::state::{Effect, State};

/// The number of systems that are kept for each node.
const MAX_ENTRIES: usize = 20;

impl State {
    /// Records the outcome of a node's switch to a system. It replaces an earlier outcome of the same switch.
    pub(in crate::state) fn system(&mut self, at: Timestamp, node: &Name, entry: SystemEntry) -> Effect {
        let known = self.systems.entry(node.clone()).or_default();
        if known.back().is_some_and(|last| (last.requested_at, last.outcome) == (entry.requested_at, entry.outcome)) {
            return Effect::Nothing;
        }
        known.retain(|other| other.requested_at != entry.requested_at);
        let system = entry.system.clone();
        let reason = entry.message.clone();
        let event = match entry.outcome {
            SystemState::RolledBack => Some(SystemEvent::RolledBack { system, reason }),
            SystemState::Failed => Some(SystemEvent::Failed { system, reason }),
            _ => None,
        };
        known.push_back(entry);
        while known.len() > MAX_ENTRIES {
            known.pop_front();
        }
        if let Some(event) = event {
            self.log(at, EventDetails::System { node: node.clone(), event });
        }
        Effect::Noted
    }
}
