use std::sync::Arc;

use super::group::Group;
use super::id::ServiceId;
use super::state::State;
use crate::rules::{self, ServiceRules};

/// Compiles a service's rules, and recompiles those of every service that it references or used to reference.
pub(crate) fn compile(state: &mut State, service: ServiceId) {
    let before = std::mem::take(&mut state.world.services[service.at()].referenced);
    groups(state, service);
    let after = &state.world.service(service).referenced;
    let others: Vec<ServiceId> = before.iter().chain(after).copied().filter(|other| *other != service).collect();
    for other in others {
        let referenced_by = &mut state.world.services[other.at()].referenced_by;
        referenced_by.retain(|id| *id != service);
        if state.world.service(service).referenced.contains(&other) {
            state.world.services[other.at()].referenced_by.push(service);
        }
        // `anti_affinity` and `talks_to` apply to both services, so the other service's rules change too.
        groups(state, other);
        state.work_queue.services.insert(other);
    }
}

fn groups(state: &mut State, service: ServiceId) {
    let demands = state.world.service(service).demands.clone();
    let rules = ServiceRules::new(state, service, &demands);
    let made = demands.into_iter().map(|demand| {
        let need = state.world.resources.amounts(demand.cpu, demand.memory, &demand.resources);
        let quota = demand.namespace.as_ref().and_then(|namespace| state.world.find_quota(namespace));
        let mut group = Group::new(service, demand, need, quota);
        group.anti_affine_services = rules.anti_affine_services();
        rules::compile(state, &mut group, &rules);
        Arc::new(group)
    });
    let made = made.collect();
    let own = &mut state.world.services[service.at()];
    own.groups = made;
    own.referenced = rules.referenced().to_vec();
}
