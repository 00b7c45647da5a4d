use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::Name;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The open heartbeat streams of this server: at most one per node.
///
/// The limits on requests count a stream only once, however many lines it has. The newest one wins, because the machine of an older one
/// may have died without closing it.
#[derive(Debug, Default, Clone)]
pub(crate) struct OpenStreams(Arc<Mutex<BTreeMap<Name, oneshot::Sender<()>>>>);

/// A node's slot in [`OpenStreams`], released on drop.
pub(crate) struct StreamSlot {
    all: OpenStreams,
    node: Name,
    replaced: oneshot::Receiver<()>,
}

impl OpenStreams {
    /// Takes the slot of `node`, displacing any older stream.
    pub(crate) fn take(&self, node: Name) -> StreamSlot {
        let (sender, replaced) = oneshot::channel();
        self.slots().insert(node.clone(), sender);
        StreamSlot { all: self.clone(), node, replaced }
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<Name, oneshot::Sender<()>>> {
        self.0.lock()
    }
}

impl StreamSlot {
    /// Returns when a newer stream has taken the slot.
    pub(crate) async fn lost(mut self) {
        let _ = (&mut self.replaced).await;
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.replaced.close();
        let mut slots = self.all.slots();
        // An entry that is still open belongs to a newer stream.
        if slots.get(&self.node).is_some_and(oneshot::Sender::is_closed) {
            slots.remove(&self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_newest_stream_of_a_node_stays_and_ended_ones_leave_nothing() {
        let all = OpenStreams::default();
        let [old, other, new] = ["n1", "n2", "n1"].map(|node| all.take(Name::new(node).unwrap()));
        assert!(old.lost().now_or_never().is_some());
        assert_eq!(all.slots().len(), 2);
        assert!([other, new].into_iter().all(|slot| slot.lost().now_or_never().is_none()));
        assert!(all.slots().is_empty());
    }
}
