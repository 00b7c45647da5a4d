use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Long polls that wait for a change in a value of type `T`. A key of type `K` identifies the part that each one watches.
///
/// One task checks them after a change. Waking tens of thousands of tasks to check for themselves would cost far more.
pub(crate) struct Waiters<K, T>(Mutex<WaiterList<K, T>>);

struct WaiterList<K, T> {
    next: u64,
    all: BTreeMap<(K, u64), (Condition<T>, oneshot::Sender<()>)>,
}

type Condition<T> = Box<dyn Fn(&T) -> bool + Send>;

/// A registered waiter, removed on drop.
pub(crate) struct Waiter<'a, K: Ord, T> {
    list: &'a Waiters<K, T>,
    id: (K, u64),
    woken: oneshot::Receiver<()>,
}

impl<K, T> Default for Waiters<K, T> {
    fn default() -> Self {
        Self(Mutex::new(WaiterList { next: 0, all: BTreeMap::new() }))
    }
}

impl<K: Ord + Clone, T> Waiters<K, T> {
    /// Adds a waiter. The caller must check the current value afterwards, because only later ones wake it.
    pub(crate) fn add(&self, key: K, has_changed: impl Fn(&T) -> bool + Send + 'static) -> Waiter<'_, K, T> {
        let (wake, woken) = oneshot::channel();
        let mut list = self.0.lock();
        list.next += 1;
        let id = (key, list.next);
        list.all.insert(id.clone(), (Box::new(has_changed), wake));
        Waiter { list: self, id, woken }
    }

    /// Returns true if anything waits under `key`.
    pub(super) fn contains(&self, key: &K) -> bool {
        self.0.lock().all.range((key.clone(), 0)..=(key.clone(), u64::MAX)).next().is_some()
    }

    /// Wakes the waiters of `key` for which `value` has changed, and returns their number.
    pub(super) fn wake(&self, key: &K, value: &T) -> usize {
        let own = (key.clone(), 0)..=(key.clone(), u64::MAX);
        let due: Vec<_> = self.0.lock().all.extract_if(own, |_, (has_changed, _)| has_changed(value)).collect();
        due.into_iter().filter_map(|(_, (_, wake))| wake.send(()).ok()).count()
    }
}

impl<K: Ord, T> Waiter<'_, K, T> {
    /// Waits for the change.
    pub(crate) async fn wait_for_wakeup(&mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl<K: Ord, T> Drop for Waiter<'_, K, T> {
    fn drop(&mut self) {
        self.list.0.lock().all.remove(&self.id);
    }
}
