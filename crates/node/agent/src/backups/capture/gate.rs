//! Keeps starts and health checks of replicas apart from the freezes of their volumes.

use icefield_plan::VolumeId;
use icefield_runtime::launch::LaunchSpec;
use tokio::sync::watch;

/// Something that is done with a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// A replica is starting, and not all of its processes can be found yet.
    Start,
    /// A health check is running, which a freeze would fail.
    Check,
    /// The volume's users are frozen, or about to be.
    Freeze,
    /// The volume's capture directory is in use.
    Capture,
}

impl Activity {
    /// A freeze enters despite checks and then waits for them, so that overlapping checks cannot starve it. It cannot do so with starts:
    /// an init step may wait for another user of the volume.
    const fn waits_for(self, other: Self) -> bool {
        matches!(
            (self, other),
            (Self::Start | Self::Check, Self::Freeze) | (Self::Freeze, Self::Start) | (Self::Capture, Self::Capture)
        )
    }
}

/// The current activities on the node's volumes.
#[derive(Debug, Clone, Default)]
pub(crate) struct VolumeGate(watch::Sender<Vec<(VolumeId, Activity)>>);

/// An activity, which lasts until this is dropped.
#[derive(Debug)]
pub(crate) struct GatePermit {
    gate: VolumeGate,
    entries: Vec<(VolumeId, Activity)>,
}

impl VolumeGate {
    /// Like [`Self::enter`], for the volumes of a run.
    pub(crate) fn enter_for(&self, spec: &LaunchSpec, activity: Activity) -> impl Future<Output = GatePermit> + use<> {
        let gate = self.clone();
        let volumes: Vec<_> = spec.incarnation.volumes.values().copied().collect();
        async move { gate.enter(&volumes, activity).await }
    }

    /// Begins an activity on `volumes`, once it conflicts with no other.
    pub(crate) async fn enter(&self, volumes: &[VolumeId], activity: Activity) -> GatePermit {
        let entries: Vec<_> = volumes.iter().map(|id| (*id, activity)).collect();
        let mut changes = self.0.subscribe();
        let try_enter = |all: &mut Vec<(VolumeId, Activity)>| {
            let is_free = !all.iter().any(|(id, other)| volumes.contains(id) && activity.waits_for(*other));
            if is_free {
                all.extend(&entries);
            }
            is_free
        };
        // Waiting cannot fail, because `self` is a sender.
        while !self.0.send_if_modified(try_enter) {
            let _ = changes.changed().await;
        }
        let permit = GatePermit { gate: self.clone(), entries };
        if activity == Activity::Freeze {
            // As above, this cannot fail.
            let _ = changes.wait_for(|all| !volumes.iter().any(|id| all.contains(&(*id, Activity::Check)))).await;
        }
        permit
    }
}

impl Drop for GatePermit {
    fn drop(&mut self) {
        self.gate.0.send_modify(|all| {
            for entry in &self.entries {
                if let Some(at) = all.iter().position(|other| other == entry) {
                    all.swap_remove(at);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_freeze_overlaps_neither_starts_nor_checks() {
        let gate = VolumeGate::default();
        let [own, other] = [1, 2].map(|number| [VolumeId::derive(&number)]);
        let enter = |activity| gate.enter(&own, activity).now_or_never();
        let start = enter(Activity::Start).unwrap();
        let mut freeze = Box::pin(gate.enter(&own, Activity::Freeze));
        assert!(freeze.as_mut().now_or_never().is_none());
        let check = enter(Activity::Check).expect("a slow start holds up nothing but the freeze");
        drop(start);
        assert!(freeze.as_mut().now_or_never().is_none());
        assert!(enter(Activity::Check).is_none());
        drop(check);
        let freeze = freeze.now_or_never().unwrap();
        assert!(enter(Activity::Start).is_none());
        assert!(gate.enter(&other, Activity::Start).now_or_never().is_some());
        drop(freeze);
        assert!(gate.0.borrow().is_empty());
    }
}
