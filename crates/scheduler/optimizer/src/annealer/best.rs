use crate::State;
use crate::state::Quality;

/// The best layout of one thread's search. While few replicas have moved since, only their previous nodes are stored, so
/// that changes are cheap.
#[derive(Debug)]
pub(super) struct Best {
    quality: Quality,
    /// The best layout itself, if `has_snapshot` is true.
    places: Vec<u32>,
    has_snapshot: bool,
    /// The previous node of each replica that has changed since the best layout, oldest change first.
    undo_log: Vec<(u32, u32)>,
}

impl Best {
    /// Starts with the current layout as the best one.
    pub(super) fn new(state: &State<'_>) -> Self {
        Self {
            quality: state.quality(),
            places: state.replica_nodes().to_vec(),
            has_snapshot: false,
            undo_log: Vec::new(),
        }
    }

    pub(super) fn quality(&self) -> Quality {
        self.quality
    }

    /// Records that a replica has left the node `from`, or was unplaced.
    pub(super) fn record_move(&mut self, replica: u32, from: u32) {
        if !self.has_snapshot {
            self.undo_log.push((replica, from));
        }
    }

    /// True if the current layout exceeds capacities by no more than the best one.
    pub(super) fn is_acceptable(&self, state: &State<'_>) -> bool {
        state.excess() <= self.quality.excess
    }

    /// Compares the current layout with the best one after a change, and makes it the best one if it is better.
    pub(super) fn compare(&mut self, state: &State<'_>) {
        if self.is_acceptable(state) && state.quality() < self.quality {
            self.set_to_current(state.quality());
        } else if self.undo_log.len() > self.places.len() {
            self.replica_nodes(state);
        }
    }

    /// Records that the current layout is the best one.
    pub(super) fn set_to_current(&mut self, quality: Quality) {
        self.quality = quality;
        self.undo_log.clear();
        self.has_snapshot = false;
    }

    /// Returns the best layout. `state` is the current one.
    pub(super) fn replica_nodes(&mut self, state: &State<'_>) -> &[u32] {
        if !self.has_snapshot {
            self.places.copy_from_slice(state.replica_nodes());
            for (replica, from) in self.undo_log.drain(..).rev() {
                self.places[replica as usize] = from;
            }
            self.has_snapshot = true;
        }
        &self.places
    }
}
