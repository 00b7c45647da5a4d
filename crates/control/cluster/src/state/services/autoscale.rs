//! Replica counts chosen by the autoscaler.
//!
//! Like manual scales, they are written into the applied spec. But they create no history entry, do not change its revision, and do not
//! count as drift.

use std::sync::Arc;

use icefield_api::{ScaleReason, StateVersion};
use icefield_placement::ReplicaId;
use icefield_spec::{Autoscale, Service, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventBatch, EventDetails, SpecEvent};
use crate::state::{Effect, State};

/// A change of one service's number of replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The service to scale.
    pub service: ServiceName,
    /// The replica count that the decision was based on.
    pub from: u32,
    /// The new replica count.
    pub to: u32,
    /// The autoscaler's reason for the change.
    pub reason: ScaleReason,
}

impl State {
    /// Applies the changes that the specs allow and that no manual scale has superseded.
    pub(in crate::state) fn autoscale(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        changes: Vec<ReplicaChange>,
    ) -> Effect {
        let Some(before) = self.spec.clone() else { return Effect::Nothing };
        let mut spec = Spec::clone(&before);
        let mut events = EventBatch::new(at);
        for change in changes.into_iter().filter(|change| self.scales.get(&change.service).is_none()) {
            if let Some(service) = spec.services.get_mut(&change.service)
                && let Some(auto) = &service.autoscale
                && !auto.recommend
                && (auto.clamp(change.to) == change.to || change.to == 0 && auto.idle.is_some())
                && service.replicas == change.from
            {
                service.replicas = change.to;
                events.add(EventDetails::Spec(SpecEvent::Autoscaled(change)));
            }
        }
        if spec == *before {
            return Effect::Nothing;
        }
        let events = self.replace_spec(version, Arc::new(spec), events);
        self.refresh_node_configs(&self.nodes_with_changed_mesh(Some(&before)));
        self.log_all(events);
        Effect::Basis
    }

    /// True if the service has scaled to zero by itself, and so wakes on demand.
    pub(crate) fn is_asleep(&self, name: &ServiceName) -> bool {
        let service = self.spec.as_ref().and_then(|spec| spec.services.get(name));
        service.is_some_and(Service::is_asleep) && self.scales.get(name).is_none()
    }

    /// True if the replica is declared, or is the one that its sleeping service wakes with. Its volumes then stay attached.
    pub(crate) fn keeps_volumes(&self, replica: &ReplicaId) -> bool {
        let service = self.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
        let wakes =
            || replica.index.is_among_first(1) || self.volumes.members(&replica.service).contains_key(&replica.index);
        self.declares_replica(replica) || service.is_some_and(Service::is_asleep) && wakes()
    }

    /// True if the autoscaler has added the replica and it is unplaced. It is removed again unless it finds a node, and must not block an
    /// apply.
    pub(crate) fn is_tentative_replica(&self, replica: &ReplicaId) -> bool {
        let service = self.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
        let min =
            service.and_then(|service| service.autoscale.as_ref()).filter(|auto| !auto.recommend).map(|auto| auto.min);
        min.is_some_and(|min| !replica.index.is_among_first(min))
            && self.scales.get(&replica.service).is_none()
            && self.declares_replica(replica)
            && self.placed.get(replica).is_none()
    }

    /// Overlays autoscaled and manual replica counts on `spec`, which must have the declared ones. A service that switches to `auto()`
    /// starts from its current count.
    pub(in crate::state) fn fill_in_replicas(&self, spec: &mut Spec) {
        let pinned = self.scales.retained_after(spec);
        for (name, service) in &mut spec.services {
            let before = self.spec.as_ref().and_then(|spec| spec.services.get(name)).unwrap_or(service);
            // Users accept a recommendation by changing `min`.
            let has_other_min =
                |auto: &Autoscale| before.autoscale.as_ref().is_some_and(|before| before.min != auto.min);
            let chosen = service.autoscale.as_ref().map(|auto| match auto.recommend && has_other_min(auto) {
                true => auto.min,
                false if auto.idle.is_some() && before.is_asleep() => 0,
                false => auto.clamp(before.replicas),
            });
            service.replicas = pinned.get(name).map(|scale| scale.replicas).or(chosen).unwrap_or(service.replicas);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Command;
    use crate::state::sample::{Sample, name, spec, time};

    fn web(version: &str, min: u32, max: u32) -> Spec {
        let mut spec = spec(&["n1"], &[("web", version, min)]);
        spec.services.values_mut().for_each(|web| web.autoscale = Some(Autoscale::new(min, max)));
        spec
    }

    /// Proposes a change, and returns the number of replicas after it.
    fn change(sample: &mut Sample, from: u32, to: u32) -> u32 {
        let reason = ScaleReason::Load { signal: "cpu".into(), percent: 250 };
        sample.command(Command::Autoscale {
            at: time(5),
            changes: vec![ReplicaChange { service: name("web"), from, to, reason }],
        });
        replicas(sample)
    }

    fn replicas(sample: &Sample) -> u32 {
        sample.state.spec.as_ref().unwrap().services["web"].replicas
    }

    #[test]
    fn a_change_is_an_event_but_no_new_version_of_the_spec() {
        let mut sample = Sample::with(&["n1"], &web("a", 2, 9));
        assert_eq!(change(&mut sample, 2, 5), 5);
        assert_eq!(sample.last_message(), "scaled from 2 to 5 replicas: the load is at 250% of the target for cpu");
        let entry = sample.state.history.back().unwrap();
        assert_eq!((sample.state.history.len(), entry.revision), (1, sample.state.spec.as_ref().unwrap().revision()));
        assert_eq!(*sample.state.spec_of(entry.version).unwrap(), web("a", 2, 9));
        assert_eq!([(2, 7), (5, 10), (5, 1)].map(|(from, to)| change(&mut sample, from, to)), [5; 3]);
    }

    #[test]
    fn unplaced_autoscaled_replicas_do_not_appear_in_plans() {
        let mut sample = Sample::with(&["n1"], &web("a", 2, 90_000));
        change(&mut sample, 2, 5_000);
        let plan = |replicas| {
            let next = sample.state.scaled_spec(&name("web"), Some(replicas)).unwrap();
            crate::view::plan_report(&sample.state, &next.resolve()).unplaced.len()
        };
        assert_eq!([5_000, 5_003].map(plan), [0, 3]);
    }

    #[test]
    fn an_apply_keeps_the_number_within_the_new_bounds() {
        let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[("web", "a", 6)]));
        for (next, expected) in [(web("a", 2, 9), 6), (web("b", 2, 4), 4), (spec(&["n1"], &[("web", "b", 3)]), 3)] {
            sample.apply(&next);
            assert_eq!(replicas(&sample), expected);
        }
        assert_eq!(change(&mut sample, 3, 4), 3);
    }

    #[test]
    fn a_manual_scale_lasts_until_it_is_reset() {
        let mut sample = Sample::with(&["n1"], &web("a", 2, 9));
        let scale =
            |sample: &mut Sample, replicas| sample.done(Command::Scale { at: time(7), service: name("web"), replicas });
        scale(&mut sample, Some(2));
        assert_eq!(change(&mut sample, 2, 5), 2);
        scale(&mut sample, Some(12));
        sample.apply(&web("b", 2, 9));
        assert_eq!(replicas(&sample), 12);
        scale(&mut sample, None);
        assert_eq!((replicas(&sample), change(&mut sample, 9, 8)), (9, 8));
    }
}
