use icefield_spec::{Millis, Name, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, NodeEvent};
use crate::state::{Effect, NotFound, Rejection, State};

/// A longer lease that was declared until recently. A leader may have granted it to nodes that run singletons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerLease {
    /// The lease duration.
    pub lease: Millis,
    /// The time until which a node may rely on it. There is a margin, because the clocks of
    /// two servers may differ.
    pub until: Timestamp,
}

impl State {
    /// Keeps the lease of `before` if the spec that replaces it at `at` declares a shorter one.
    pub(in crate::state) fn shorten_lease(&mut self, at: Timestamp, before: Option<&Spec>, after: &Spec) {
        /// The maximum clock skew between two servers.
        const MAX_CLOCK_SKEW: Millis = Millis::new(600_000);
        self.former_lease = self.former_lease.filter(|former| at < former.until);
        let Some(lease) = before.and_then(|before| before.lease).filter(|lease| Some(*lease) > after.lease) else {
            return;
        };
        let lease = self.former_lease.map_or(lease, |former| former.lease.max(lease));
        self.former_lease = Some(FormerLease { lease, until: at + MAX_CLOCK_SKEW });
    }

    pub(in crate::state) fn lease(
        &mut self,
        at: Timestamp,
        node: &Name,
        lost: bool,
        reason: &str,
    ) -> Result<Effect, Rejection> {
        let record = self.nodes.get_mut(node).ok_or_else(|| NotFound::Node(node.clone()))?;
        if record.lost == lost {
            return Ok(Effect::Nothing);
        }
        record.lost = lost;
        self.unreachable.remove(node);
        self.end_outages(|other| other == node);
        let reason = reason.to_owned();
        let event = if lost { NodeEvent::Lost { reason } } else { NodeEvent::Returned { reason } };
        self.log(at, EventDetails::Node { node: node.clone(), event });
        Ok(Effect::Basis)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Millis;

    use crate::state::sample::{Sample, name, spec, time};
    use crate::state::{Applied, Command, NotFound};

    fn lease(node: &str, lost: bool) -> Command {
        Command::Lease { at: time(1), node: name(node), lost, reason: "no heartbeat for 3s".into() }
    }

    #[test]
    fn a_node_is_lost_once_and_returns_once() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
        sample.done(lease("n1", true));
        assert_eq!(sample.last_message(), "lost: no heartbeat for 3s");
        assert!(matches!(sample.command(lease("n1", true)), Applied::Unchanged(_)));
        sample.done(lease("n1", false));
        assert!(!sample.state.nodes["n1"].lost);
        assert_eq!(sample.generation("n1"), 1, "a lease changes no plan");
    }

    #[test]
    fn a_lease_that_is_shortened_is_remembered_for_a_while() {
        let mut sample = Sample::default();
        let mut apply = |at, lease: Option<u64>| {
            let declared = icefield_spec::Spec { lease: lease.map(Millis::new), ..spec(&["n1"], &[]) };
            sample.done(Command::Apply { at, spec: Box::new(declared), expect: None });
            sample.state.former_lease.map(|former| (former.lease.get(), former.until.millis()))
        };
        assert_eq!(apply(time(0), None), None);
        assert_eq!(apply(time(0), Some(60_000)), None);
        assert_eq!(apply(time(1_000), Some(5_000)), Some((60_000, 601_000)));
        assert_eq!(apply(time(2_000), None), Some((60_000, 602_000)), "the longest of all");
        assert_eq!(apply(time(3_000), Some(9_000)), Some((60_000, 602_000)));
        assert_eq!(apply(time(700_000), Some(10_000)), None);
    }

    #[test]
    fn an_unknown_node_is_rejected() {
        let mut sample = Sample::default();
        assert_eq!(sample.command(lease("n9", true)), Applied::Rejected(NotFound::Node(name("n9")).into()));
    }
}
