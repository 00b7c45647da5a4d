//! The replicated state. Everything here is pure: the log contains commands, and every server applies them with the
//! same result.
//!
//! `command` lists all commands. Most subjects have a file with their record (`rollout_record`, `job_record`) and a
//! file that carries out their commands (`rollout`, `job`). Node plans are not stored: `generation` computes them from
//! the rest of the state, and gives a node a new generation when its plan has changed.

mod anew;
mod apply_spec;
mod audit;
mod author;
mod base;
mod base_record;
mod base_step;
mod command;
mod event;
mod expected;
mod fingerprint;
mod folders;
mod found_volumes;
mod generation;
mod holders;
mod job;
mod job_record;
mod job_step;
mod journal;
mod lease;
mod left_volumes;
mod moves;
mod names;
mod node;
mod node_record;
mod note;
mod packages;
mod past_specs;
mod place;
mod placed;
mod rebalance;
mod refusal;
mod register;
mod request;
mod requests;
mod restart;
mod rollout;
mod rollout_record;
mod rollout_steps;
mod rollout_subject;
#[cfg(test)]
pub(crate) mod sample;
mod scale;
mod secrets;
mod service_record;
mod shortlist;
mod steer;
mod subject;
mod systems;
mod ties;
mod troubles;
mod trust;
mod volume_step;
mod volumes;

pub use audit::Audit;
pub use author::Author;
pub use base_record::{BaseNode, BaseRecord, SwitchProgress};
pub use base_step::BaseStep;
pub use command::{Applied, Command, RebalanceStep, RolloutStep};
pub use event::{
    EventDetails, EventRecord, JobEvent, NodeEvent, PlacementEvent, RebalanceEvent, RolloutEvent, SecretEvent,
    SpecEvent, SystemEvent, TroubleEvent, TrustEvent, UntieReason, VolumeEvent,
};
pub use expected::{ExpectedState, Outdated, ago};
pub use fingerprint::Fingerprint;
pub use folders::NamedVolumeProblem;
pub use holders::Holders;
pub use job_record::JobRecord;
pub use job_step::JobStep;
pub use lease::FormerLease;
pub use left_volumes::{LeftVolume, LeftVolumes};
pub use moves::{MoveEnd, VolumeMove, VolumeMoves};
pub use names::NAMED;
pub(crate) use names::ReportedNames;
pub use node_record::NodeRecord;
pub use packages::packages_of;
pub use past_specs::KeptSpecs;
pub use placed::{Decision, Placed};
pub use rebalance::Rebalance;
pub use refusal::{
    AccessRefusal, JobRefusal, NodeRefusal, PlaceRefusal, Refusal, RestartRefusal, RolloutRefusal, SecretRefusal,
    SpecRefusal, TrustRefusal, Unknown, VolumeRefusal,
};
pub use request::{Proposal, Request};
pub use requests::Requests;
pub use restart::Restart;
pub use rollout_record::Rollout;
pub use rollout_subject::{RolloutSubject, RolloutTarget};
pub use scale::Scales;
pub use secrets::{Grant, KeyRecord, MissingSecret, SecretId, SecretRecord, SecretStep, Secrets, Version};
pub use service_record::ServiceRecord;
pub use shortlist::Shortlist;
pub use ties::Ties;
pub use troubles::{TroubleStep, Troubles};
pub use trust::{
    Enrolment, JoinRecord, JoinTokenUse, POOLED, PoolGrant, Renewal, Secret, Trust, TrustStep, UserRecord, VALIDITY,
};
pub use volume_step::{MOVABLE, VolumeStep};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use icefield_api::{HistoryEntry, StateVersion, SystemEntry};
use icefield_placement::ReplicaId;
use icefield_spec::{Name, ServiceName, Spec};
use serde::{Deserialize, Serialize};

/// The replicated state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct State {
    /// The number of the last command that changed anything.
    pub version: StateVersion,
    /// The last version with a change that placement depends on: of the spec, a node, a rollout or the placement itself.
    /// Never more than [`Self::version`].
    pub basis: StateVersion,
    /// The spec in force.
    pub spec: Option<Arc<Spec>>,
    /// A longer lease than that of the spec in force, which nodes may still rely on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_lease: Option<FormerLease>,
    /// The record of each service. That of a service that is gone stays while replicas of it are placed.
    pub services: BTreeMap<ServiceName, ServiceRecord>,
    /// Every node whose agent has ever registered. A record is never dropped, because the numbers of a node's
    /// generations must not start again.
    pub nodes: BTreeMap<Name, NodeRecord>,
    /// The placement of all replicas.
    pub placed: Placed,
    /// The nodes that replicas are tied to by their volumes.
    #[serde(default, skip_serializing_if = "Ties::is_empty")]
    pub ties: Ties,
    /// The volumes that move to another node.
    #[serde(default, skip_serializing_if = "VolumeMoves::is_empty")]
    pub moves: VolumeMoves,
    /// The volumes that were left behind.
    #[serde(default, skip_serializing_if = "LeftVolumes::is_empty")]
    pub left: LeftVolumes,
    /// The nodes that may be running singletons.
    #[serde(default, skip_serializing_if = "Holders::is_empty")]
    pub holders: Holders,
    /// The record of each base that declares a system.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bases: BTreeMap<Name, BaseRecord>,
    /// The systems that each node was asked to run, with their outcomes, newest last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub systems: BTreeMap<Name, VecDeque<SystemEntry>>,
    /// The record of each job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<ServiceName, JobRecord>,
    /// The number of attempts of jobs so far, and the index of the next one.
    #[serde(default)]
    pub attempts: u32,
    /// The newest version of the commands that all servers read; see [`Command::Upgrade`]. 0 before version 3. A new
    /// behaviour of existing commands starts with it, so that the state stays the same on all servers during an
    /// upgrade.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub commands: u32,
    /// The troubles of machines that have been logged as events. So there is one event of each, whichever server leads.
    #[serde(default, skip_serializing_if = "Troubles::is_empty")]
    pub troubles: Troubles,
    /// The services whose number of replicas a user has set.
    #[serde(default, skip_serializing_if = "Scales::is_empty")]
    pub scales: Scales,
    /// The rebalancing that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,
    /// The specs that were put in force, newest last.
    pub history: VecDeque<HistoryEntry>,
    /// The newest past specs, without the one in force.
    #[serde(default, skip_serializing_if = "KeptSpecs::is_empty")]
    pub kept_specs: KeptSpecs,
    /// The last events, newest last.
    pub events: VecDeque<EventRecord>,
    /// The events of successful scheduled runs of jobs.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub routine: VecDeque<EventRecord>,
    /// The number of the newest event.
    pub last_event: u64,
    /// The authorities, machines and tokens that the cluster trusts.
    #[serde(default, skip_serializing_if = "no_trust")]
    pub trust: Arc<Trust>,
    /// The sealed secrets.
    #[serde(default, skip_serializing_if = "no_secrets")]
    pub secrets: Arc<Secrets>,
    /// The audit log.
    #[serde(default, skip_serializing_if = "Audit::is_empty")]
    pub audit: Audit,
    /// The outcomes of the last requests.
    #[serde(default, skip_serializing_if = "Requests::is_empty")]
    pub requests: Requests,
}

/// The version of the commands from which on the state stores refusals and events as data. Servers of earlier releases
/// store them in words.
pub const TYPED: u32 = 4;

/// The extent of the changes that a command has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The state is as wanted already.
    Nothing,
    /// Something has changed that placement does not depend on.
    Noted,
    /// Something has changed that placement depends on.
    Basis,
}

impl State {
    /// Applies the command that leads to `version`. Equal states and commands lead to equal states, and a refused
    /// command changes nothing. Only the first command of a request is carried out; repetitions get the same outcome.
    /// Commands that users have asked for are recorded in the audit log.
    pub fn apply(&mut self, version: StateVersion, proposal: impl Into<Proposal>) -> Applied {
        let Proposal { mut command, request, author } = proposal.into();
        if let Some(first) = request.as_ref().and_then(|request| self.requests.outcome(request)) {
            return first;
        }
        let before = self.before();
        let mut lasting = None;
        // The spec must be complete before it is compared with the one in force.
        if let Command::Apply { spec, .. } = &mut command {
            if let Err(same) = self.adapt_names(spec) {
                return Applied::Refused(Refusal::Worded(same.to_string()));
            }
            lasting = Some(self.scales.lasting(spec));
            let everything = BTreeSet::new();
            let namespaces = author.as_ref().map_or(&everything, |author| &author.namespaces);
            let empty = Spec::empty(spec.cluster.clone());
            let declared = std::mem::replace(&mut **spec, empty);
            match self.complete(declared, namespaces) {
                Ok(complete) => **spec = complete.into_spec(),
                Err(missing) => return Applied::Refused(SpecRefusal::MissingSecrets(missing).into()),
            }
        }
        let applied = self.carry_out_for(version, command, author);
        if let (Applied::Done(_) | Applied::Unchanged(_), Some(lasting)) = (&applied, lasting)
            && lasting != self.scales
        {
            (self.scales, self.version) = (lasting, version);
        }
        self.keep_spec(version, before);
        // A client makes a new plan after this outcome, and may then repeat its request.
        if let Some(request) = request
            && !matches!(applied, Applied::Outdated(_))
        {
            self.requests.remember(request, self.storable(applied.clone()));
        }
        applied
    }

    /// Returns an outcome as the state stores it: in the words of a refusal until all servers read it as data.
    fn storable(&self, applied: Applied) -> Applied {
        match applied {
            Applied::Refused(refusal) if self.commands < TYPED => Applied::Refused(refusal.worded()),
            applied => applied,
        }
    }

    /// Refuses a command that changes something outside its author's namespaces.
    ///
    /// # Errors
    /// The change, and the namespaces that the author may change.
    pub fn check_author(&self, command: &Command, author: &Author) -> Result<(), AccessRefusal> {
        match command {
            Command::Apply { spec, .. } => self.check_namespaces(spec, author),
            Command::Steer { service, .. } | Command::Scale { service, .. } => self.check_namespace_of(service, author),
            Command::Job { job, .. } => self.check_job(job, author),
            Command::Secret { step, .. } => step.changes().map_or(Ok(()), |id| author.check_secret(id)),
            _ => Ok(()),
        }
    }

    fn carry_out_for(&mut self, version: StateVersion, command: Command, author: Option<Author>) -> Applied {
        let Some(author) = author else { return self.carry_out(version, command) };
        if let Err(refusal) = self.check_author(&command, &author) {
            return Applied::Refused(refusal.into());
        }
        let is_spec = matches!(command, Command::Apply { .. });
        let scaled = if let Command::Scale { service, .. } = &command { Some(service.clone()) } else { None };
        let last = self.last_event;
        let applied = self.carry_out(version, command);
        if let Applied::Done(_) = applied {
            self.sign_events(last, &author.who);
            if let Some(service) = scaled {
                self.scales.sign(&service, &author.who);
            }
            if let Some(entry) = self.history.back_mut().filter(|entry| entry.version == version) {
                entry.by = Some(author.who.clone());
            }
            let revision = self.history.back().filter(|_| is_spec).map(|entry| entry.revision);
            self.audit.add(author.facts(revision, "done".into()));
        }
        applied
    }

    fn carry_out(&mut self, version: StateVersion, command: Command) -> Applied {
        let is_spec = matches!(command, Command::Apply { .. });
        let (steered, base) = match &command {
            Command::Rollout { service, .. } | Command::Steer { service, .. } => (Some(service.clone()), None),
            Command::Base { base, .. } => (None, Some(base.clone())),
            _ => (None, None),
        };
        let effect = match command {
            Command::Apply { at, spec, expect } => match self.outdated(at, &spec, expect) {
                Some(outdated) => return Applied::Outdated(outdated),
                None => self.apply_spec(version, at, spec),
            },
            Command::Place { at, seen, changes } => self.place(version, at, seen, changes),
            Command::Register { at, node, address, api, capacity, drivers, plan_schema, started } => {
                let facts = register::NodeFacts { address, api, capacity, drivers, plan_schema, started };
                Ok(self.register(at, node, facts))
            }
            Command::Lease { at, node, lost, reason } => self.lease(at, &node, lost, &reason),
            Command::Node { at, node, action } => self.node(at, &node, action),
            Command::Rollout { at, service, to, seen, step } => {
                self.check_rollout_basis(&service, seen).and_then(|()| self.rollout(version, at, &service, to, step))
            }
            Command::Steer { at, service, action } => self.steer(version, at, &service, action),
            Command::Scale { at, service, replicas } => self.scale(version, at, &service, replicas),
            Command::Base { at, base, to, seen, step } => {
                self.check_base_basis(&base, seen).and_then(|()| self.base(at, &base, to, step))
            }
            Command::System { at, node, entry } => Ok(self.system(at, &node, entry)),
            Command::Job { at, job, step } => self.job(version, at, &job, step),
            Command::Rebalance { at, step } => self.rebalance(at, step),
            Command::Release { at, replica, node, reason } => self.release_holder(at, &replica, &node, &reason),
            Command::Note { at, notes } => Ok(self.note(at, notes)),
            Command::Trust { at, step } => self.trust_step(at, step),
            Command::Secret { at, step } => self.secret_step(version, at, step),
            Command::Upgrade { commands } => Ok(match commands > self.commands {
                true => {
                    let gets_namespaces = !self.is_named() && commands >= NAMED;
                    self.commands = commands;
                    if gets_namespaces {
                        self.add_namespaces();
                    }
                    if gets_namespaces { Effect::Basis } else { Effect::Noted }
                }
                false => Effect::Nothing,
            }),
            Command::Trouble { at, trouble, step } => Ok(self.trouble(at, trouble, step)),
            Command::Volume { at, step } => self.volume_step(version, at, step),
            Command::Audit { facts } => {
                self.audit.add(facts);
                Ok(Effect::Noted)
            }
        };
        match effect {
            Err(refusal) => return Applied::Refused(refusal),
            // The answer to an apply of the spec in force names the version that put it in force.
            Ok(Effect::Nothing) if is_spec => {
                return Applied::Unchanged(self.history.back().map_or(self.version, |entry| entry.version));
            }
            Ok(Effect::Nothing) => return Applied::Unchanged(self.version),
            Ok(Effect::Noted) => {}
            Ok(Effect::Basis) => {
                self.basis = version;
                if let Some(record) = steered.and_then(|service| self.services.get_mut(&service)) {
                    record.basis = version;
                }
                if let Some(record) = base.and_then(|base| self.bases.get_mut(&base)) {
                    record.basis = version;
                }
            }
        }
        self.version = version;
        Applied::Done(version)
    }

    /// Returns true if `replica` is declared, or is the open attempt of a job. A daemon may have any index, because its
    /// replicas follow from the nodes.
    pub fn declares_replica(&self, replica: &ReplicaId) -> bool {
        let declared = self.spec.as_ref().and_then(|spec| spec.services.get(&replica.service));
        let is_declared = declared.is_some_and(|service| match self.services.get(&replica.service) {
            Some(record) if !service.daemon => record.has(replica.index, service.replicas),
            _ => service.daemon || replica.index.is_among_first(service.replicas),
        });
        is_declared || self.declares_attempt(replica)
    }

    /// Returns true if the spec declares `node`.
    pub fn declares(&self, node: &str) -> bool {
        self.spec.as_ref().is_some_and(|spec| spec.fleet_node(node).is_some())
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn no_secrets(secrets: &Arc<Secrets>) -> bool {
    secrets.is_empty()
}

fn no_trust(trust: &Arc<Trust>) -> bool {
    **trust == Trust::default()
}
