//! The names of services and jobs. Since version [`NAMED`] of the commands, they begin with the namespace, so that two
//! namespaces can have a service of the same name.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_api::Heartbeat;
use icefield_placement::ReplicaId;
use icefield_plan::{NAMESPACES_SCHEMA, PlannedUnit};
use icefield_spec::{Name, NotFound, ReplicaIndex, Revision, SameName, ServiceIndex, ServiceName, ServiceRef, Spec};

use super::State;

/// The version of the commands from which on services and jobs are named with their namespaces. Earlier servers and agents
/// know only one service of each name.
pub const NAMED: u32 = 5;

impl State {
    /// Returns true if services and jobs are named with their namespaces.
    pub fn is_named(&self) -> bool {
        self.commands >= NAMED
    }

    /// Returns a declared node whose agent does not know services with namespaces in their names. Lost nodes do not count,
    /// because they may never return.
    pub fn node_without_namespaces(&self) -> Option<&Name> {
        self.node_before(NAMESPACES_SCHEMA)
    }

    /// Returns a declared node whose agent cannot read plans of this schema version. Lost nodes do not count.
    pub fn node_before(&self, plan_schema: u32) -> Option<&Name> {
        let old =
            self.nodes.iter().filter(|(_, record)| !record.lost && !record.removed && record.plan_schema < plan_schema);
        old.map(|(node, _)| node).find(|node| self.declares(node.as_str()))
    }

    /// Gives the services and jobs of `spec` the names that they have in this state.
    ///
    /// # Errors
    /// Two of them would have the same name.
    pub fn adapt_names(&self, spec: &mut Spec) -> Result<(), SameName> {
        if self.is_named() { spec.with_namespaces() } else { spec.without_namespaces() }
    }

    /// Finds the service or job that a person calls `written`, who may change `namespaces` (all if empty). It is the one
    /// of these namespaces, else the one without a namespace, else the only one of that name.
    ///
    /// # Errors
    /// There is none, or several have this name.
    pub fn find_name(&self, written: &ServiceRef, namespaces: &BTreeSet<Name>) -> Result<ServiceName, NotFound> {
        let names: BTreeSet<&ServiceName> = self.services.keys().chain(self.jobs.keys()).collect();
        if written.literal().namespace().is_none() {
            let own = namespaces.iter().map(|own| written.literal().in_namespace(Some(own)));
            let own: Vec<ServiceName> = own.filter(|name| names.contains(name)).collect();
            match own.as_slice() {
                [] => {}
                [only] => return Ok(only.clone()),
                _ => return Err(NotFound::Ambiguous(own)),
            }
        }
        ServiceIndex::of(names).find(written, None).cloned()
    }

    /// Gives the replicas in a report of `node` their names in this state. An agent goes on to report them without their
    /// namespaces until it has the first plan with the new names.
    pub fn complete_names(&self, node: &Name, heartbeat: &mut Heartbeat) {
        if self.is_named() {
            let names = ReportedNames::new(self, node);
            for report in &mut heartbeat.replicas {
                if let Some(name) = names.complete(&report.replica, report.revision) {
                    report.replica = name;
                }
            }
        }
    }

    /// Names all services and jobs with their namespaces.
    ///
    /// Events, the history, the audit log and the outcomes of requests keep the former names.
    pub(super) fn add_namespaces(&mut self) {
        let Some(spec) = self.spec.clone() else { return };
        let services = spec.services.iter().map(|(name, service)| (name, service.namespace.as_ref()));
        let jobs = spec.jobs.iter().map(|(name, job)| (name, job.namespace.as_ref()));
        let of_namespaces =
            services.chain(jobs).filter(|(name, namespace)| namespace.is_some() && name.namespace().is_none());
        let new: BTreeMap<ServiceName, ServiceName> =
            of_namespaces.map(|(name, namespace)| (name.clone(), name.in_namespace(namespace))).collect();
        // What is left of removed services keeps its name until it is gone.
        let renamed = |name: &ServiceName| new.get(name).unwrap_or(name).clone();
        let renamed_replica = |id: &ReplicaId| ReplicaId::new(renamed(&id.service), id.index);

        // There is no `..`, so that a new field does not compile before it is clear whether it names services.
        let Self {
            spec,
            services,
            placed,
            ties,
            moves,
            left,
            holders,
            jobs,
            scales,
            rebalance,
            kept_specs,
            history,
            version: _,
            basis: _,
            former_lease: _,
            nodes: _,
            bases: _,
            systems: _,
            attempts: _,
            commands: _,
            troubles: _,
            risks: _,
            traffic: _,
            events: _,
            routine: _,
            last_event: _,
            trust: _,
            secrets: _,
            audit: _,
            requests: _,
            // These exist only once names have namespaces.
            reservations: _,
            unreachable: _,
            releases: _,
            repositories: _,
            follows: _,
        } = self;
        if let Some(spec) = spec {
            let mut next = Spec::clone(spec);
            // Until now all names were different, so they still are.
            let _ = next.with_namespaces();
            *spec = Arc::new(next.resolve().into_spec());
            if let Some(entry) = history.back_mut() {
                entry.revision = spec.revision();
            }
        }
        let rename_units = |units: &mut BTreeMap<Revision, PlannedUnit>| {
            units.values_mut().for_each(|planned| planned.service = renamed(&planned.service));
        };
        *services = std::mem::take(services).into_iter().map(|(name, record)| (renamed(&name), record)).collect();
        services.values_mut().for_each(|record| rename_units(&mut record.units));
        *jobs = std::mem::take(jobs).into_iter().map(|(name, record)| (renamed(&name), record)).collect();
        jobs.values_mut().for_each(|record| rename_units(&mut record.units));
        placed.rename(renamed_replica);
        ties.rename(renamed);
        *moves = std::mem::take(moves).into_iter().map(|(replica, one)| (renamed_replica(&replica), one)).collect();
        left.add_namespaces();
        holders.rename(renamed_replica);
        scales.rename(renamed);
        for change in rebalance.iter_mut().flat_map(|rebalance| &mut rebalance.left) {
            change.replica = renamed_replica(&change.replica);
        }
        kept_specs.add_namespaces();

        let nodes: Vec<Name> = self.nodes.keys().cloned().collect();
        self.refresh(&nodes);
    }
}

/// The names of the replicas on one node, for reports that may still lack the namespaces.
pub(crate) struct ReportedNames<'a> {
    state: &'a State,
    node: &'a Name,
    /// The replicas that are placed there, by their name without the namespace, their index and their revision. It is
    /// made for the first report that needs it. A node may report thousands of replicas that it does not have, and
    /// searching all placed ones for each would hold up the leader.
    placed: OnceCell<BTreeMap<(&'a str, ReplicaIndex, Revision), &'a ReplicaId>>,
}

impl<'a> ReportedNames<'a> {
    pub(crate) const fn new(state: &'a State, node: &'a Name) -> Self {
        Self { state, node, placed: OnceCell::new() }
    }

    /// Returns the full name of a replica that is reported without its namespace; `None` if its name is right.
    pub(crate) fn complete(&self, reported: &ReplicaId, revision: Revision) -> Option<ReplicaId> {
        let Self { state, node, .. } = self;
        if reported.service.namespace().is_some() || state.placed.get(reported).is_some_and(|at| at.node == **node) {
            return None;
        }
        let placed = self.placed.get_or_init(|| {
            let placed = state.placed.on_node(node.as_str());
            placed.map(|(id, assignment)| ((id.service.name(), id.index, assignment.revision), id)).collect()
        });
        placed.get(&(reported.service.as_str(), reported.index, revision)).map(|id| (*id).clone())
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::{RebalanceStatus, RunCause, StateVersion};
    use icefield_placement::{Assignment, Change, ChangeKind};
    use icefield_spec::{Affinity, Dependency, Job, Quota, Volume};

    use super::*;
    use crate::state::sample::{Sample, name, replica, spec, time, unit};
    use crate::state::{Applied, Command, JobStep, RebalanceStep};

    const NODES: [&str; 2] = ["n1", "n2"];

    fn upgrade(sample: &mut Sample) {
        sample.done(Command::Upgrade { commands: NAMED });
    }

    /// Returns a spec with "zweb", "zdb" and the job "zjob" in the namespace "shop", and "plain" in none.
    fn shop() -> Spec {
        let mut spec = spec(&NODES, &[("zweb", "a", 2), ("zdb", "a", 1), ("plain", "a", 1)]);
        spec.namespaces.insert(name("shop"), Quota::default());
        for service in ["zweb", "zdb"] {
            spec.services.get_mut(service).unwrap().namespace = Some(name("shop"));
        }
        let data = (name("data"), Volume::default());
        spec.services.get_mut("zdb").unwrap().unit.volumes.extend([data]);
        let web = spec.services.get_mut("zweb").unwrap();
        web.after = vec![Dependency::Service(name("zdb"))];
        web.unit.uses = vec![name("zdb"), name("plain")];
        web.rules.keep_from = vec![Affinity { service: name("zdb"), label: "node".into() }];
        spec.jobs.insert(name("zjob"), Job { namespace: Some(name("shop")), ..Job::new(unit("a")) });
        spec
    }

    /// Returns a state in which every part names a service or job of a namespace.
    fn full() -> Sample {
        let mut sample = Sample::with(&NODES, &shop());
        sample.done(Command::Upgrade { commands: NAMED - 1 });
        sample.place("zweb/0", "n1");
        sample.place("zdb/0", "n2");
        sample.place("plain/0", "n2");
        sample.done(Command::Scale { at: time(1), service: name("zweb"), replicas: Some(3) });
        let revision = sample.state.jobs["zjob"].revision;
        let start = JobStep::Start { cause: RunCause::Declared, revision, next: None };
        sample.done(Command::Job { at: time(2), job: name("zjob"), step: start });
        sample.done(Command::Job { at: time(2), job: name("zjob"), step: JobStep::Attempt { run: 1 } });
        let to = |node, revision| Assignment { node: name(node), revision, ports: BTreeMap::new() };
        let kind = ChangeKind::Place { to: to("n1", revision) };
        let attempt = Change { replica: replica("zjob/0"), kind, reason: "x".into() };
        sample.done(Command::Place { at: time(3), seen: sample.state.version, changes: vec![attempt] });
        let web = sample.state.services["zweb"].target;
        let kind = ChangeKind::Move { from: name("n1"), to: to("n2", web) };
        let change = Change { replica: replica("zweb/0"), kind, reason: "x".into() };
        let step = RebalanceStep::Start { seen: sample.state.version, changes: vec![change], reservations: Vec::new() };
        // The move would break a rule, so the test puts it there.
        if let Applied::Refused(_) = sample.command(Command::Rebalance { at: time(4), step: step.clone() }) {
            let RebalanceStep::Start { changes, .. } = step else { return sample };
            let (started, moves, done) = (time(4), 1, 0);
            sample.state.rebalance = Some(crate::state::Rebalance { started, moves, done, left: changes });
        }
        sample
    }

    #[test]
    fn every_part_of_the_state_gets_the_new_names() {
        let mut sample = full();
        let before = sample.state.clone();
        upgrade(&mut sample);
        let state = &sample.state;
        let mut stored = serde_json::to_value(state).unwrap();
        for past in ["events", "routine", "history", "audit", "requests"] {
            stored.as_object_mut().unwrap().remove(past);
        }
        let whole = stored.to_string();
        for (field, part) in stored.as_object().unwrap() {
            let text = part.to_string();
            for (at, _) in text.match_indices("zweb").chain(text.match_indices("zdb")).chain(text.match_indices("zjob"))
            {
                // A unit keeps the name by which it uses another service, because that is part of its revision.
                let is_written = text[..at].ends_with("\"uses\":[\"");
                assert!(is_written || text[..at].ends_with("shop/"), "{field}: …{}", &text[at.saturating_sub(60)..]);
            }
        }
        for part in ["services", "placed", "ties", "holders", "jobs", "scales", "rebalance", "spec"] {
            assert!(stored[part].to_string().contains("shop/z"), "the test must have a name in {part}: {whole}");
        }
        assert_eq!(state.rebalance.as_ref().unwrap().status(), RebalanceStatus { started: time(4), moves: 1, left: 1 });
        assert_eq!(state.services["shop/zweb"].target, before.services["zweb"].target, "nothing is restarted");
        assert_eq!(state.services["plain"], before.services["plain"]);
        let rules = &state.spec.as_ref().unwrap().services["shop/zweb"].rules;
        assert_eq!(rules.keep_from[0].service, "shop/zdb");
        let plan = state.node_plan(&name("n1")).unwrap().plan;
        assert_eq!(plan.replicas[&replica("shop/zweb/0")].uses.values().collect::<Vec<_>>(), ["shop/zdb"]);
        assert_eq!(serde_json::from_value::<State>(serde_json::to_value(state).unwrap()).unwrap(), *state);
        // The same file is still in force.
        let again = Command::Apply { at: time(9), spec: Box::new(shop()), expect: None };
        assert!(matches!(sample.command(again), Applied::Unchanged(_)));
    }

    #[test]
    fn without_namespaces_nothing_changes_on_disk_or_on_the_wire() {
        let mut declared = spec(&NODES, &[("web", "a", 2), ("db", "a", 1)]);
        let web = declared.services.get_mut("web").unwrap();
        (web.unit.uses, web.after) = (vec![name("db")], vec![Dependency::Service(name("db"))]);
        let mut sample = Sample::with(&NODES, &declared);
        sample.done(Command::Upgrade { commands: NAMED - 1 });
        sample.place("web/0", "n1");
        let text = |state: &State| {
            let (plan, commands, version) = (state.node_plan(&name("n1")), 0, StateVersion::default());
            serde_json::to_string(&(plan, State { commands, version, basis: version, ..state.clone() })).unwrap()
        };
        let before = text(&sample.state);
        upgrade(&mut sample);
        assert_eq!(text(&sample.state), before);
    }

    #[test]
    fn namespaces_share_no_names_once_all_know_them() {
        let mut two = Spec::clone(&shop());
        two.namespaces.insert(name("bank"), Quota::default());
        let web = icefield_spec::Service { namespace: Some(name("bank")), ..two.services["plain"].clone() };
        two.with_namespaces().unwrap();
        two.services.insert(name("bank/zweb"), web);
        let mut sample = Sample::with(&NODES, &shop());
        assert_eq!(sample.state.adapt_names(&mut two.clone()), Err(SameName(name("zweb"))));
        upgrade(&mut sample);
        sample.apply(&two);
        let find = |written: &str, own: &[&str]| {
            let own = own.iter().map(|text| name(text)).collect();
            sample.state.find_name(&written.parse().unwrap(), &own).map_err(|error| error.candidates())
        };
        assert_eq!(find("zweb", &["shop"]), Ok(name("shop/zweb")));
        assert_eq!(find("zweb", &["bank", "other"]), Ok(name("bank/zweb")));
        assert_eq!(find("zweb", &[]), Err("bank/zweb, shop/zweb".into()));
        assert_eq!(find("zweb", &["bank", "shop"]), Err("bank/zweb, shop/zweb".into()));
        assert_eq!(find("bank/zweb", &["shop"]), Ok(name("bank/zweb")));
        assert_eq!(find("zjob", &[]), Ok(name("shop/zjob")), "the only one");
        assert_eq!(find("plain", &["shop"]), Ok(name("plain")));
        assert_eq!(find("nope", &["shop"]), Err(String::new()));
    }

    #[test]
    fn a_report_with_the_former_names_is_understood() {
        let mut sample = full();
        upgrade(&mut sample);
        let revision = sample.state.services["shop/zweb"].target;
        let node = name("n1");
        let names = ReportedNames::new(&sample.state, &node);
        let current = |reported: &str, revision| names.complete(&replica(reported), revision);
        assert_eq!(current("zweb/0", revision), Some(replica("shop/zweb/0")));
        assert_eq!(current("zweb/1", revision), None, "it is not there");
        assert_eq!(current("zweb/0", Revision::of("x")), None);
        assert_eq!(current("shop/zweb/0", revision), None);
    }
}
