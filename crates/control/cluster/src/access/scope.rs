use std::collections::BTreeSet;

use icefield_api::{Condition, ConditionKind, HistoryEntry, Status};
use icefield_spec::{Base, Bytes, Cpu, Job, Name, Quota, Run, Service, ServiceName, Spec, Unit};

use crate::State;
use crate::state::{EventDetails, EventRecord};

/// The part of a cluster that a caller may read: its own namespaces with their environments, and the machines.
///
/// Of other services it learns only names, ports and addresses, which DNS tells every workload anyway.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    state: &'a State,
    namespaces: &'a BTreeSet<Name>,
}

impl<'a> Scope<'a> {
    /// Creates the scope of a caller whose token names the teams `namespaces`. None stands for the whole cluster.
    pub const fn new(state: &'a State, namespaces: &'a BTreeSet<Name>) -> Self {
        Self { state, namespaces }
    }

    /// True if the caller may read everything.
    pub fn is_unrestricted(self) -> bool {
        self.namespaces.is_empty()
    }

    /// True if the caller may read the objects of a namespace. `None` stands for those without one.
    pub fn has_namespace(self, namespace: Option<&str>) -> bool {
        self.has_team(namespace.map(|namespace| self.state.team_of(namespace)))
    }

    fn has_team(self, team: Option<&str>) -> bool {
        self.is_unrestricted() || team.is_some_and(|team| self.namespaces.contains(team))
    }

    /// True if the caller may read a service, job or log sink.
    pub fn has(self, name: &ServiceName) -> bool {
        self.has_namespace(name.namespace())
    }

    /// True if the caller may read an event.
    pub fn has_event(self, event: &EventRecord) -> bool {
        matches!(event.details, EventDetails::Node { .. }) || self.has_team(event.team.as_ref().map(Name::as_str))
    }

    /// Returns the number of the newest event that the caller may read; 0 if there is none.
    pub fn last_event(self) -> u64 {
        if self.is_unrestricted() {
            return self.state.last_event;
        }
        self.state.events_after(0).into_iter().rfind(|event| self.has_event(event)).map_or(0, |event| event.number)
    }

    /// True if the caller may read a condition.
    pub fn has_condition(self, condition: &Condition) -> bool {
        // These are about the cluster or a node, but their messages quote tenants.
        if matches!(condition.kind, ConditionKind::Recovering | ConditionKind::LogSinkFailing) {
            return self.is_unrestricted();
        }
        match condition.subject.split_once('/') {
            None | Some(("server" | "node", _)) => true,
            Some(("volume", owner)) => {
                owner.parse::<icefield_api::VolumeOwner>().is_ok_and(|owner| self.has(&owner.service))
            }
            Some(("service" | "job", name)) => self.has_namespace(namespace_in(name)),
            Some(("objective", name)) => {
                self.has_namespace(name.rsplit_once('/').and_then(|(service, _)| namespace_in(service)))
            }
            Some(_) => self.is_unrestricted(),
        }
    }

    /// Filters a status down to what the caller may read.
    pub fn restrict_status(self, status: &mut Status) {
        if self.is_unrestricted() {
            return;
        }
        status.services.retain(|service| self.has(&service.name));
        status.jobs.retain(|job| self.has(&job.name));
        status.backups.retain(|backup| self.has(&backup.owner.service));
        status.standbys.retain(|standby| self.has(&standby.owner.service));
        status.declared_by.retain(|name, _| self.has(name));
        status.conditions.retain(|condition| self.has_condition(condition));
        status.silences.retain(|silence| silence.subject.is_none() || self.is_unrestricted());
        status.cluster_backup = None;
        status.bases.clear();
        status.reservations.clear();
        for node in &mut status.nodes {
            node.log_sinks.retain(|node_condition| self.has(&node_condition.sink));
            node.message = None;
            node.system = None;
            // Builds need the architecture.
            node.info = icefield_api::NodeInfo { system: node.info.system.clone(), ..Default::default() };
        }
    }

    /// Returns an entry of the history without what others have changed. Clients need each entry to follow their own apply.
    pub fn history_entry(self, entry: &HistoryEntry) -> HistoryEntry {
        let changed: Vec<ServiceName> = entry.changed.iter().filter(|name| self.has(name)).cloned().collect();
        let team = entry.stack.as_ref().map(|name| name.team().as_str());
        if self.has_team(team) || !changed.is_empty() {
            return HistoryEntry { changed, ..entry.clone() };
        }
        HistoryEntry { changed, more_changed: 0, scaled_to: None, by: None, ..entry.clone() }
    }

    /// Returns the part of a spec that the caller may read. That is enough to evaluate and check the caller's own stacks.
    pub fn spec(self, spec: &Spec) -> Spec {
        if self.is_unrestricted() {
            return spec.clone();
        }
        // The pattern has no `..`, so that a new field does not compile until it is considered here.
        let Spec {
            schema,
            cluster,
            lease,
            mut bases,
            nodes,
            pools,
            mut namespaces,
            policy,
            mut services,
            mut jobs,
            mut log_sinks,
            push,
            backup: _,
            telemetry: _,
            network,
            mesh,
            declared_by,
            mut stack_objectives,
            mut ingress,
        } = spec.clone();
        stack_objectives.retain(|name, _| self.has(name));
        ingress.gateways.retain(|name, _| self.has(name));
        ingress.routes.retain(|route| self.has(&route.service));
        ingress.secrets.clear();
        for (_, service) in services.iter_mut().filter(|(name, _)| !self.has(name)) {
            let allow = service.allow.iter().filter(|rule| self.has(&rule.caller)).cloned().collect();
            *service =
                Service { namespace: service.namespace.take(), allow, ..Service::new(0, redacted(&service.unit)) };
        }
        for (_, job) in jobs.iter_mut().filter(|(name, _)| !self.has(name)) {
            *job = Job { namespace: job.namespace.take(), ..Job::new(redacted(&job.unit)) };
        }
        for base in bases.values_mut() {
            *base = Base { time: base.time.take(), ..Default::default() };
        }
        for (_, quota) in namespaces.iter_mut().filter(|(name, _)| !self.has_namespace(Some(name.as_str()))) {
            *quota = Quota { team: quota.team.take(), ..Default::default() };
        }
        log_sinks.retain(|name, _| self.has(name));
        Spec {
            schema,
            cluster,
            lease,
            bases,
            nodes,
            pools,
            namespaces,
            policy,
            services,
            jobs,
            log_sinks,
            push,
            backup: None,
            telemetry: None,
            network,
            mesh,
            declared_by,
            stack_objectives,
            ingress,
        }
    }
}

/// Returns a unit with nothing but the ports of `unit`. It has no command, so it cannot be applied by accident.
fn redacted(unit: &Unit) -> Unit {
    let run = if unit.run.is_proxy() { unit.run.clone() } else { Run::Exec { command: Vec::new() } };
    Unit { ports: unit.ports.clone(), ..Unit::new(run, Cpu::default(), Bytes::default()) }
}

/// Returns the namespace in the name of a service, job or replica: `shop` for `shop/web` and `shop/web/0`, none for `web/0`.
pub(crate) fn namespace_in(name: &str) -> Option<&str> {
    let (namespace, rest) = name.split_once('/')?;
    rest.parse::<u32>().is_err().then_some(namespace)
}
