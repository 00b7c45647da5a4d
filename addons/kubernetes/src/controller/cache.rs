use std::collections::{BTreeMap, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::runtime::WatchStreamExt as _;
use kube::runtime::watcher::{self, Event};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::Metrics;
use crate::Kubernetes;
use crate::model::{NodeInfo, PodInfo, Snapshot};

/// The TTL of an evicted pod's target node while its replacement has not appeared.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);

/// The cached objects of one kind, by UID.
struct Store<T> {
    /// `None` until the first list is complete.
    objects: Option<HashMap<String, Arc<T>>>,
    /// The buffer for a relist in progress.
    pending_list: HashMap<String, Arc<T>>,
}

impl<T> Default for Store<T> {
    fn default() -> Self {
        Self { objects: None, pending_list: HashMap::new() }
    }
}

impl<T> Store<T> {
    fn update<K: kube::Resource>(
        &mut self,
        event: &Event<K>,
        facts: impl FnOnce(&K, Option<&Arc<T>>) -> Option<Arc<T>>,
    ) {
        let uid = |object: &K| object.meta().uid.clone().unwrap_or_default();
        match (event, &mut self.objects) {
            (Event::Init, _) => self.pending_list.clear(),
            (Event::InitApply(object), _) => {
                self.pending_list.extend(facts(object, None).map(|facts| (uid(object), facts)))
            }
            (Event::InitDone, _) => self.objects = Some(std::mem::take(&mut self.pending_list)),
            (Event::Apply(object), Some(objects)) => {
                let old = objects.remove(&uid(object));
                objects.extend(facts(object, old.as_ref()).map(|facts| (uid(object), facts)));
            }
            (Event::Delete(object), Some(objects)) => drop(objects.remove(&uid(object))),
            (_, None) => {}
        }
    }
}

#[derive(Default)]
struct Contents {
    nodes: Store<NodeInfo>,
    pods: Store<PodInfo>,
    /// The destinations of evicted pods, by the UID of their controller.
    moves: BTreeMap<String, (String, Instant)>,
}

/// The nodes and pods of the cluster, kept up to date by watches.
#[derive(Default)]
pub(super) struct Cache {
    contents: Mutex<Contents>,
    /// Notified when a gated pod appears.
    pub(super) gated: Notify,
}

impl Cache {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
    }

    /// Watches nodes and pods forever.
    pub(super) async fn watch(&self, api: &Kubernetes, metrics: &Metrics) {
        let failed = |error: watcher::Error| {
            tracing::warn!("watch failed: {error}");
            metrics.errors.inc();
        };
        // Reopen watches every minute, in case the connection died silently.
        let config = watcher::Config::default().timeout(60);
        let nodes = watcher::watcher(kube::Api::<Node>::all(api.client.clone()), config.clone()).default_backoff();
        let config = config.fields("status.phase!=Succeeded,status.phase!=Failed");
        let pods = watcher::watcher(kube::Api::<Pod>::all(api.client.clone()), config).default_backoff();
        let mut nodes = pin!(nodes);
        let mut pods = pin!(pods);
        loop {
            tokio::select! {
                Some(event) = nodes.next() => match event {
                    Ok(event) => self.lock().nodes.update(&event, |node, _| NodeInfo::of(node).map(Arc::new)),
                    Err(error) => failed(error),
                },
                Some(event) = pods.next() => event.map_or_else(failed, |event| self.update_pods(&event)),
                else => return,
            }
        }
    }

    fn update_pods(&self, event: &Event<Pod>) {
        let Contents { pods, moves, .. } = &mut *self.lock();
        moves.retain(|_, (_, since)| since.elapsed() < REPLACEMENT_TIMEOUT);
        pods.update(event, |pod, old| {
            let mut facts = PodInfo::of(pod)?;
            let owner = facts.owner.as_ref().map(|(_, uid)| uid.clone()).unwrap_or_default();
            match old {
                // A gate never comes back, so this event is older than the Icefield scheduler's own update.
                Some(old) if facts.is_gated && !old.is_gated => return Some(Arc::clone(old)),
                Some(old) if facts.is_terminating && !old.is_terminating && facts.node.is_some() => {
                    moves.extend(facts.move_to.take().map(|node| (owner, (node, Instant::now()))));
                }
                Some(old) if facts.is_gated => facts.move_to.clone_from(&old.move_to),
                None if facts.is_gated => facts.move_to = moves.remove(&owner).map(|(node, _)| node),
                _ => {}
            }
            if facts.is_gated {
                self.gated.notify_one();
            }
            Some(Arc::new(facts))
        });
    }

    /// True once the node and pod caches have synced.
    pub(super) fn is_complete(&self) -> bool {
        let contents = self.lock();
        contents.nodes.objects.is_some() && contents.pods.objects.is_some()
    }

    /// Returns a snapshot, or `None` if no pod is pending.
    pub(super) fn snapshot(&self) -> Option<Snapshot> {
        let contents = self.lock();
        let nodes = contents.nodes.objects.as_ref()?;
        let pods = contents.pods.objects.as_ref()?;
        let has_work = pods.values().any(|pod| pod.node.is_none());
        has_work.then(|| Snapshot {
            nodes: nodes.values().cloned().collect(),
            pods: pods.values().cloned().collect(),
            ..Snapshot::default()
        })
    }

    /// Records a decision before the watch reports it, so that the next round does not allocate the same capacity twice.
    pub(super) fn assume(&self, uid: &str, chosen: Option<String>) {
        if let Some(pod) =
            self.lock().pods.objects.as_mut().and_then(|pods| pods.get_mut(uid)).filter(|pod| pod.is_gated)
        {
            let pod = Arc::make_mut(pod);
            pod.is_gated = false;
            pod.chosen = chosen;
            pod.move_to = None;
        }
    }
}
