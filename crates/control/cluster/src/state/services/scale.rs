//! Manual overrides of declared replica counts.
//!
//! They are written into the applied spec, so that placement, rollouts, quotas, discovery and views need not know of
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_api::{PlannedScale, Scale, StateVersion};
use icefield_spec::{Service, ServiceName, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, SpecEvent};
use crate::state::{Effect, NotFound, Rejection, SpecRejection, State};

/// The manual scales, by service. Each lasts until an apply changes the declared replica count.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Scales(BTreeMap<ServiceName, Scale>);

impl Scales {
    /// Returns true if no service is scaled.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the manual scale of `service`, if it has one.
    pub fn get(&self, service: &ServiceName) -> Option<&Scale> {
        self.0.get(service)
    }

    /// Returns the manual scales that survive applying `spec`, which must have the declared replica counts.
    pub(in crate::state) fn retained_after(&self, spec: &Spec) -> Self {
        let lasts = |(name, scale): &(&ServiceName, &Scale)| {
            let service = spec.services.get(*name).filter(|service| !service.daemon);
            service.is_some_and(|service| service.replicas == scale.declared)
        };
        Self(self.0.iter().filter(lasts).map(|(name, scale)| (name.clone(), scale.clone())).collect())
    }

    /// Returns `spec` with its declared replica counts restored.
    pub(in crate::state) fn unscaled_spec(&self, spec: &Arc<Spec>) -> Arc<Spec> {
        if self.is_empty() && !spec.services.values().any(Service::is_autoscaled) {
            return Arc::clone(spec);
        }
        let mut spec = Spec::clone(spec);
        spec.reset_autoscaled();
        for (name, scale) in &self.0 {
            if let Some(service) = spec.services.get_mut(name) {
                service.replicas = scale.declared;
            }
        }
        Arc::new(spec)
    }

    /// Returns the manual scales of the services in `spec`, each with its declared count. `spec` must have the declared counts.
    pub fn planned(&self, spec: &Spec) -> Vec<PlannedScale> {
        let planned = |(name, scale): (&ServiceName, &Scale)| {
            let file = spec.services.get(name).filter(|service| !service.daemon)?.replicas;
            Some(PlannedScale { service: name.clone(), scale: scale.clone(), file })
        };
        self.0.iter().filter_map(planned).collect()
    }

    /// Records `actor` as the author of the scale of `service`.
    pub(in crate::state) fn set_author(&mut self, service: &ServiceName, actor: &str) {
        if let Some(scale) = self.0.get_mut(service) {
            scale.by = Some(actor.to_owned());
        }
    }
}

impl State {
    /// Returns the applied spec with `service` scaled to `replicas`; `None` means the declared count.
    ///
    /// # Errors
    /// The service does not exist, is a daemon, is a store that cannot have this count, or is not scaled and so cannot be reset.
    pub fn scaled_spec(&self, service: &ServiceName, replicas: Option<u32>) -> Result<Spec, Rejection> {
        let mut spec = self.spec.as_deref().cloned().ok_or(NotFound::Spec)?;
        let declared = spec.services.get_mut(service).ok_or_else(|| NotFound::Service(service.clone()))?;
        if declared.daemon {
            return Err(SpecRejection::ScaledDaemon { service: service.clone() }.into());
        }
        declared.replicas = match (replicas, self.scales.get(service)) {
            (Some(replicas), _) => replicas,
            (None, Some(scale)) => {
                declared.autoscale.as_ref().map_or(scale.declared, |auto| auto.clamp(scale.replicas))
            }
            (None, None) if declared.autoscale.is_some() => declared.replicas,
            (None, None) => {
                let service = service.clone();
                let replicas = declared.replicas;
                return Err(SpecRejection::NotScaled { service, replicas }.into());
            }
        };
        self.check_volumes(&spec, false).map_err(SpecRejection::Volumes)?;
        Ok(spec)
    }

    /// Scales `service`; `None` resets it to the declared count.
    pub(in crate::state) fn scale(
        &mut self,
        version: StateVersion,
        at: Timestamp,
        service: &ServiceName,
        replicas: Option<u32>,
    ) -> Result<Effect, Rejection> {
        let spec = self.scaled_spec(service, replicas)?;
        let number = |spec: &Spec| spec.services.get(service).map_or(0, |service| service.replicas);
        let before = self.spec.as_deref().map_or(0, number);
        let after = number(&spec);
        let min = spec.services.get(service).and_then(|service| service.autoscale.as_ref()).map(|auto| auto.min);
        let declared = min.or(self.scales.get(service).map(|scale| scale.declared)).unwrap_or(before);
        // Any manual scale suspends the autoscaler, even to the current count.
        let is_reset = if min.is_some() { replicas.is_none() } else { after == declared };
        if before == after && is_reset == self.scales.get(service).is_none() {
            return Ok(Effect::Nothing);
        }
        let former = self.spec.clone();
        let events = self.adopt(version, at, spec.resolve());
        self.refresh_node_configs(&self.nodes_with_changed_mesh(former.as_deref()));
        self.log_all(events);
        if let Some(entry) = self.history.back_mut() {
            entry.scaled_to = Some(after);
            if before == after {
                entry.changed = vec![service.clone()];
            }
        }
        let event = if is_reset {
            self.scales.0.remove(service);
            match min {
                Some(_) => SpecEvent::Unpinned { service: service.clone() },
                None => SpecEvent::Unscaled { service: service.clone(), replicas: after },
            }
        } else {
            self.scales.0.insert(service.clone(), Scale { replicas: after, declared, at, by: None });
            SpecEvent::Scaled { service: service.clone(), from: before, to: after, declared }
        };
        self.log(at, EventDetails::Spec(event));
        Ok(Effect::Basis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::sample::{Sample, name, rejection_message, spec, time};
    use crate::state::{Applied, Author, Command, Proposal};

    fn web(replicas: u32) -> Spec {
        spec(&["n1"], &[("web", "a", replicas)])
    }

    fn scale(sample: &mut Sample, replicas: Option<u32>) -> Applied {
        sample.command(Command::Scale { at: time(7), service: name("web"), replicas })
    }

    fn replicas(sample: &Sample) -> u32 {
        let replicas = sample.state.spec.as_ref().unwrap().services["web"].replicas;
        assert_eq!(sample.state.services["web"].own(replicas).len(), replicas as usize);
        replicas
    }

    #[test]
    fn a_manual_scale_lasts_until_the_declared_count_changes() {
        let mut sample = Sample::with(&["n1"], &web(3));
        assert!(matches!(scale(&mut sample, Some(5)), Applied::Done(_)));
        assert_eq!(replicas(&sample), 5);
        assert_eq!(sample.last_message(), "scaled from 3 to 5 replicas; its spec declares 3");
        let again = Command::Apply { at: time(8), spec: Box::new(web(3)), expect: None };
        assert!(matches!(sample.command(again), Applied::Unchanged(_)));
        sample.apply(&spec(&["n1"], &[("web", "b", 3)]));
        assert_eq!(replicas(&sample), 5, "another change of the file keeps it");
        sample.apply(&web(4));
        assert_eq!((replicas(&sample), sample.state.scales.is_empty()), (4, true));
        sample.apply(&web(3));
        assert_eq!(replicas(&sample), 3);
    }

    #[test]
    fn declaring_the_same_count_clears_a_manual_scale() {
        let mut sample = Sample::with(&["n1"], &web(3));
        scale(&mut sample, Some(5));
        let same = Command::Apply { at: time(8), spec: Box::new(web(5)), expect: None };
        assert!(matches!(sample.command(same), Applied::Unchanged(_)));
        assert!(sample.state.scales.is_empty());
        sample.apply(&web(3));
        assert_eq!(replicas(&sample), 3);
    }

    #[test]
    fn a_deployer_may_apply_while_a_service_of_others_is_scaled() {
        let file = |version: &str| {
            let mut spec = spec(&["n1"], &[("web", "a", 3), ("api", version, 1)]);
            for (service, namespace) in [("web", "front"), ("api", "back")] {
                spec.services.get_mut(service).unwrap().namespace = Some(name(namespace));
            }
            spec
        };
        let mut sample = Sample::with(&["n1"], &file("a"));
        let mut by = |namespace: &str, command: Command| {
            let author = Author {
                at: time(1),
                actor: format!("user of-{namespace}"),
                from: "::1".into(),
                operation: "apply".into(),
                subject: "/v1/apply".into(),
                namespaces: [name(namespace)].into(),
            };
            sample.command(Proposal { command, request: None, author: Some(author), clock_error: None })
        };
        let scale = || Command::Scale { at: time(7), service: name("front/web"), replicas: Some(5) };
        assert!(matches!(by("back", scale()), Applied::Rejected(_)));
        assert!(matches!(by("front", scale()), Applied::Done(_)));
        let apply = |spec: Spec| Command::Apply { at: time(8), spec: Box::new(spec), expect: None };
        assert!(matches!(by("back", apply(file("b"))), Applied::Done(_)));
        let mut other = file("b");
        other.services.get_mut("web").unwrap().replicas = 4;
        assert!(matches!(by("back", apply(other)), Applied::Rejected(_)));
        assert_eq!(sample.state.spec.as_ref().unwrap().services["front/web"].replicas, 5);
        let reported: Vec<_> =
            sample.state.history.iter().map(|entry| (entry.by.as_deref(), entry.scaled_to)).collect();
        assert_eq!(reported, [(None, None), (Some("user of-front"), Some(5)), (Some("user of-back"), None)]);
    }

    #[test]
    fn a_manual_scale_can_be_reset() {
        let mut sample = Sample::with(&["n1"], &web(3));
        assert_eq!(rejection_message(scale(&mut sample, None)), "web is not scaled manually: it has the 3 of its spec");
        scale(&mut sample, Some(5));
        scale(&mut sample, Some(7));
        assert_eq!(sample.state.scales.get(&name("web")).unwrap().declared, 3);
        scale(&mut sample, None);
        assert_eq!((replicas(&sample), sample.state.scales.is_empty()), (3, true));
        let mut daemon = web(0);
        daemon.services.get_mut("web").unwrap().daemon = true;
        sample.apply(&daemon);
        assert!(rejection_message(scale(&mut sample, Some(2))).contains("daemon"));
    }
}
