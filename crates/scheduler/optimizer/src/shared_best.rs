use parking_lot::Mutex;

use crate::State;
use crate::state::Quality;

/// The best layout that any thread has found.
#[derive(Debug)]
pub(crate) struct SharedBest {
    best: Mutex<(Quality, Vec<u32>)>,
}

impl SharedBest {
    /// Starts with the layout that the search starts from.
    pub(crate) fn new(state: &State<'_>) -> Self {
        Self { best: Mutex::new((state.quality(), state.replica_nodes().to_vec())) }
    }

    /// Stores a layout if it is the best so far. Returns the stored layout if that one is better.
    pub(crate) fn exchange(&self, quality: Quality, places: &[u32]) -> Option<(Quality, Vec<u32>)> {
        // A thread that panicked while it held the lock cannot have left half a layout, since a layout is replaced in one step.
        let mut best = self.best.lock();
        if quality < best.0 {
            *best = (quality, places.to_vec());
        }
        (best.0 < quality).then(|| best.clone())
    }

    /// Returns the best layout.
    pub(crate) fn into_best(self) -> (Quality, Vec<u32>) {
        self.best.into_inner()
    }
}
