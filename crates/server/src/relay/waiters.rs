use std::collections::HashMap;
use std::sync::Mutex;

use tokio::sync::oneshot;

use super::lock;

/// Requests that wait until a value of type `T` has news for them.
///
/// One task checks them all after a change. Waking tens of thousands of tasks to check for themselves would cost far more.
pub(crate) struct Waiters<T>(Mutex<WaiterList<T>>);

struct WaiterList<T> {
    next: u64,
    all: HashMap<u64, (Condition<T>, oneshot::Sender<()>)>,
}

type Condition<T> = Box<dyn Fn(&T) -> bool + Send>;

/// A place in the list. Dropping it gives the place up.
pub(crate) struct Waiter<'a, T> {
    list: &'a Waiters<T>,
    id: u64,
    woken: oneshot::Receiver<()>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self(Mutex::new(WaiterList { next: 0, all: HashMap::new() }))
    }
}

impl<T> Waiters<T> {
    /// Adds a waiter. The caller must check the present value afterwards, because only later ones wake it.
    pub(crate) fn add(&self, has_news: impl Fn(&T) -> bool + Send + 'static) -> Waiter<'_, T> {
        let (wake, woken) = oneshot::channel();
        let mut list = lock(&self.0);
        list.next += 1;
        let id = list.next;
        list.all.insert(id, (Box::new(has_news), wake));
        Waiter { list: self, id, woken }
    }

    /// Wakes the waiters for which `value` has news, and returns their number.
    pub(super) fn wake(&self, value: &T) -> usize {
        let due: Vec<_> = lock(&self.0).all.extract_if(|_, (has_news, _)| has_news(value)).collect();
        due.into_iter().filter_map(|(_, (_, wake))| wake.send(()).ok()).count()
    }
}

impl<T> Waiter<'_, T> {
    /// Waits for the news.
    pub(crate) async fn woken(&mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl<T> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        lock(&self.list.0).all.remove(&self.id);
    }
}
