//! The traffic between services that the mesh has measured. For placement it counts like declared traffic.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{Bytes, Flow, ServiceName};

use crate::state::{Effect, State};

/// The bytes per second of each caller with the services that it calls.
pub type TrafficTable = BTreeMap<ServiceName, BTreeMap<ServiceName, Bytes>>;

impl State {
    /// Returns true if the applied spec has the mesh measure traffic.
    pub fn measures_traffic(&self) -> bool {
        self.spec.as_ref().and_then(|spec| spec.mesh.as_ref()).is_some_and(|mesh| mesh.locality)
    }

    /// Returns the measured traffic of `caller` that counts for placement. Traffic declared by either service overrides the measurement.
    pub(crate) fn measured_traffic(&self, caller: &ServiceName) -> BTreeMap<ServiceName, Bytes> {
        let declared = |name| Some(&self.spec.as_ref()?.services.get(name)?.rules.talks_to);
        let is_undeclared = |one, other| declared(one).is_some_and(|partners| !partners.contains_key(other));
        let flows = if self.measures_traffic() { self.traffic.get(caller) } else { None };
        let flows = flows.into_iter().flatten();
        let flows = flows.filter(|(service, _)| is_undeclared(caller, *service) && is_undeclared(*service, caller));
        flows.map(|(service, rate)| (service.clone(), *rate)).collect()
    }

    /// Records new rates; a rate of 0 removes the flow.
    pub(in crate::state) fn set_traffic(&mut self, changes: Vec<Flow>) -> Effect {
        let traffic = Arc::make_mut(&mut self.traffic);
        for Flow { caller, service, rate } in changes {
            let partners = traffic.entry(caller).or_default();
            match rate {
                0 => partners.remove(&service),
                _ => partners.insert(service, Bytes::new(rate)),
            };
        }
        traffic.retain(|_, partners| !partners.is_empty());
        // Traffic alone moves no replica and forbids no change, so plans and proposals stay valid.
        Effect::Noted
    }
}
