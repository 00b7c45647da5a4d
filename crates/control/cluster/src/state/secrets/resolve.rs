use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use icefield_spec::{
    LogSink, Name, ResolvedSpec, SecretName, SecretVersion, ServiceName, Spec, StackName, Unit, is_reserved_secret,
};
use serde::{Deserialize, Serialize};

use super::{SecretId, Secrets, set_command_hint};
use crate::state::{AccessRejection, Author, State};

/// A secret that services, jobs or log sinks use and that does not exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingSecret {
    /// The services, jobs and log sinks that use it: `service web`.
    pub users: Vec<String>,
    /// The secret.
    pub id: SecretId,
    /// The team that the secret's namespace is an environment of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
}

impl fmt::Display for MissingSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// The maximum number of consumers listed in the message.
        const MAX_LISTED: usize = 5;
        let SecretId { name, namespace } = &self.id;
        let named: Vec<&str> = self.users.iter().take(MAX_LISTED).map(String::as_str).collect();
        let more = match self.users.len().saturating_sub(MAX_LISTED) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        write!(
            f,
            "{}{more} {} secret {:?}, which does not exist; create it with {}",
            named.join(", "),
            if self.users.len() == 1 { "references" } else { "reference" },
            name.as_str(),
            set_command_hint(name, namespace.as_ref(), self.team.as_ref())
        )
    }
}

impl Secrets {
    /// Writes the newest version of each secret into the units of `spec` that use it. Returns the missing secrets.
    ///
    /// A version is part of the unit. So a new one makes a new revision, which is rolled out like any other.
    pub fn resolve(&self, spec: &mut Spec) -> Vec<MissingSecret> {
        let mut missing = Vec::new();
        for (name, service) in &mut spec.services {
            missing.extend(self.fill(format!("service {name}"), service.namespace.as_ref(), &mut service.unit));
        }
        for (name, job) in &mut spec.jobs {
            missing.extend(self.fill(format!("job {name}"), job.namespace.as_ref(), &mut job.unit));
        }
        for (name, sink) in &mut spec.log_sinks {
            missing.extend(self.fill_sink(name, sink));
        }
        by_secret(missing)
    }

    /// Gives `unit` the versions of `before` if both use the same secrets, and otherwise the newest ones.
    fn keep_or_fill(
        &self,
        user: String,
        namespace: Option<&Name>,
        unit: &mut Unit,
        before: Option<&Unit>,
    ) -> Vec<MissingSecret> {
        match before.filter(|before| before.secret_names() == unit.secret_names()) {
            Some(before) => {
                unit.secrets.clone_from(&before.secrets);
                Vec::new()
            }
            None => self.fill(user, namespace, unit),
        }
    }

    /// Writes the newest version of each secret into one unit.
    fn fill(&self, user: String, namespace: Option<&Name>, unit: &mut Unit) -> Vec<MissingSecret> {
        let (mut versions, missing) = self.newest_of(unit.secret_names(), &user, namespace);
        let pinned = unit.pinned_secrets();
        versions.retain(|name, _| pinned.contains(name));
        if unit.has_optional_secrets() {
            let own = self.records.iter().filter(|(id, _)| id.namespace.as_ref() == namespace);
            let accepted = own.filter(|(id, _)| unit.accepts_secret(&id.name) && !is_reserved_secret(&id.name));
            versions
                .extend(accepted.filter_map(|(id, record)| Some((id.name.clone(), *record.versions.keys().last()?))));
        }
        unit.secrets = versions;
        missing
    }

    /// Writes the newest version of each secret into a log sink.
    fn fill_sink(&self, name: &ServiceName, sink: &mut LogSink) -> Vec<MissingSecret> {
        let user = format!("log sink {name}");
        let (versions, missing) = self.newest_of(sink.secret_names(), &user, sink.namespace.as_ref());
        sink.secrets = versions;
        missing
    }

    /// Returns the newest versions of the secrets `names` of `namespace`, and those that are missing.
    fn newest_of(
        &self,
        names: BTreeSet<SecretName>,
        user: &str,
        namespace: Option<&Name>,
    ) -> (BTreeMap<SecretName, SecretVersion>, Vec<MissingSecret>) {
        let mut versions = BTreeMap::new();
        let mut missing = Vec::new();
        for name in names {
            let id = SecretId { namespace: namespace.cloned(), name };
            match self.newest(&id) {
                Some((number, _)) => {
                    versions.insert(id.name, number);
                }
                None => missing.push(MissingSecret { users: vec![user.to_owned()], id, team: None }),
            }
        }
        (versions, missing)
    }
}

impl SecretId {
    /// Returns the secret that the service or job `user` calls `name`, or that of the cluster.
    pub(super) fn of_user(user: Option<&ServiceName>, name: &SecretName) -> Self {
        let namespace = user.and_then(ServiceName::namespace).and_then(|namespace| Name::new(namespace).ok());
        Self { namespace, name: name.clone() }
    }
}

/// Merges the entries of each secret.
fn by_secret(missing: Vec<MissingSecret>) -> Vec<MissingSecret> {
    let mut all: BTreeMap<SecretId, Vec<String>> = BTreeMap::new();
    for MissingSecret { users, id, .. } in missing {
        all.entry(id).or_default().extend(users);
    }
    all.into_iter().map(|(id, users)| MissingSecret { users, id, team: None }).collect()
}

impl State {
    /// Rejects a whole spec whose fleet's part changes something outside its author's namespaces, as its apply would be. Unlike
    /// [`Self::complete`], it does not reveal which secrets exist.
    ///
    /// # Errors
    /// The first few of these changes.
    pub fn check_fleet_change(&self, spec: &Spec, author: &Author) -> Result<(), AccessRejection> {
        if author.namespaces.is_empty() {
            return Ok(());
        }
        let mut spec = spec.clone();
        self.fill_in_secrets(&mut spec, &self.with_environments(author.namespaces.clone(), None), None);
        self.check_namespaces(&spec.resolve(), author)
    }

    /// Resolves a declared spec: fills in the fixed ports of its dependencies, manual replica counts, and the newest version of each
    /// secret.
    ///
    /// If the author is restricted to `namespaces` (all if empty), services and jobs outside them keep their secret versions. So the author
    /// neither reruns another tenant's finished job because of a new secret, nor fails because another tenant's secret was force-removed.
    /// The same applies to stacks other than `part`.
    ///
    /// # Errors
    /// The missing secrets.
    pub fn complete(
        &self,
        mut spec: Spec,
        namespaces: &BTreeSet<Name>,
        part: Option<&StackName>,
    ) -> Result<ResolvedSpec, Vec<MissingSecret>> {
        self.fill_in_replicas(&mut spec);
        let mut missing = self.fill_in_secrets(&mut spec, namespaces, part);
        missing.extend(self.missing_of_gateways(&spec));
        missing.extend(self.missing_of_backups(&spec));
        for MissingSecret { id, team, .. } in &mut missing {
            let quota = id.namespace.as_ref().and_then(|namespace| spec.namespaces.get(namespace));
            *team = quota.and_then(|quota| quota.team.clone()).filter(|team| id.namespace.as_ref() != Some(team));
        }
        if missing.is_empty() { Ok(spec.resolve()) } else { Err(missing) }
    }

    /// Returns the missing secrets of the gateways and routes that `spec` adds or changes. One that was removed by force stops no other change.
    fn missing_of_gateways(&self, spec: &Spec) -> Vec<MissingSecret> {
        let mut missing = Vec::new();
        for (name, service) in &spec.services {
            let names = service.ingress_secrets();
            if names.is_empty() {
                continue;
            }
            let before = self.spec.as_ref().and_then(|spec| spec.services.get(name));
            let added = before.map_or_else(|| names.clone(), |before| &names - &before.ingress_secrets());
            let kind = if service.gateway.is_some() { "gateway" } else { "service" };
            missing.extend(self.secrets.newest_of(added, &format!("{kind} {name}"), service.namespace.as_ref()).1);
        }
        by_secret(missing)
    }

    /// Returns the missing secrets of the backup targets that `spec` adds or changes.
    fn missing_of_backups(&self, spec: &Spec) -> Vec<MissingSecret> {
        let applied: BTreeSet<_> = self.spec.iter().flat_map(|spec| spec.backup_secrets()).collect();
        let declared: BTreeSet<_> = spec.backup_secrets().collect();
        let missing = declared.difference(&applied).filter_map(|(user, name)| {
            let id = SecretId::of_user(*user, name);
            let user = user.map_or_else(|| "the cluster".to_owned(), ToString::to_string);
            self.secrets.newest(&id).is_none().then(|| MissingSecret {
                users: vec![format!("the backup target of {user}")],
                id,
                team: None,
            })
        });
        by_secret(missing.collect())
    }

    /// True if a declared backup target names the secret.
    pub(super) fn is_backup_secret(&self, id: &SecretId) -> bool {
        self.spec.iter().flat_map(|spec| spec.backup_secrets()).any(|(user, name)| SecretId::of_user(user, name) == *id)
    }

    fn fill_in_secrets(
        &self,
        spec: &mut Spec,
        namespaces: &BTreeSet<Name>,
        part: Option<&StackName>,
    ) -> Vec<MissingSecret> {
        let has_others = !namespaces.is_empty() || part.is_some() || !spec.declared_by.is_empty();
        let Some(in_force) = self.spec.as_deref() else {
            return self.secrets.resolve(spec);
        };
        if !has_others {
            return self.secrets.resolve(spec);
        }
        let owners = &spec.declared_by;
        let is_theirs = |name: &ServiceName, namespace: &Option<Name>| {
            let is_allowed = namespaces.is_empty() || namespace.as_ref().is_some_and(|own| namespaces.contains(own));
            !is_allowed || owners.get(name) != part
        };
        let mut missing = Vec::new();
        for (name, service) in &mut spec.services {
            let before = in_force.services.get(name).filter(|before| before.namespace == service.namespace);
            let before = before.filter(|before| is_theirs(name, &before.namespace)).map(|before| &before.unit);
            let user = format!("service {name}");
            missing.extend(self.secrets.keep_or_fill(user, service.namespace.as_ref(), &mut service.unit, before));
        }
        for (name, job) in &mut spec.jobs {
            let before = in_force.jobs.get(name).filter(|before| before.namespace == job.namespace);
            let before = before.filter(|before| is_theirs(name, &before.namespace)).map(|before| &before.unit);
            let user = format!("job {name}");
            missing.extend(self.secrets.keep_or_fill(user, job.namespace.as_ref(), &mut job.unit, before));
        }
        for (name, sink) in &mut spec.log_sinks {
            let before = if is_theirs(name, &sink.namespace) { in_force.log_sinks.get(name) } else { None };
            match before.filter(|before| before.secret_names() == sink.secret_names()) {
                Some(before) => sink.secrets.clone_from(&before.secrets),
                None => missing.extend(self.secrets.fill_sink(name, sink)),
            }
        }
        by_secret(missing)
    }

    /// Returns the applied spec with the newest version of each secret; `None` if nothing changes.
    ///
    /// Services that use a secret that was removed by force keep their versions. So do jobs without a schedule, because
    /// a new secret is no reason to run them again.
    pub(super) fn spec_with_newest(&self) -> Option<ResolvedSpec> {
        let current = self.spec.as_deref()?;
        if secrets_in(current).all(BTreeMap::is_empty) && !current.units().any(|(_, unit)| unit.has_optional_secrets())
        {
            return None;
        }
        let mut next = current.clone();
        self.secrets.resolve(&mut next);
        let is_incomplete = |unit: &Unit| unit.pinned_secrets().iter().any(|name| !unit.secrets.contains_key(name));
        for (service, before) in next.services.values_mut().zip(current.services.values()) {
            if is_incomplete(&service.unit) {
                service.unit.secrets.clone_from(&before.unit.secrets);
            }
        }
        for (job, before) in next.jobs.values_mut().zip(current.jobs.values()) {
            if job.schedule.is_none() || is_incomplete(&job.unit) {
                job.unit.secrets.clone_from(&before.unit.secrets);
            }
        }
        for (sink, before) in next.log_sinks.values_mut().zip(current.log_sinks.values()) {
            if sink.secrets.len() < before.secrets.len() {
                sink.secrets.clone_from(&before.secrets);
            }
        }
        (next != *current).then(|| next.resolve())
    }

    /// Returns the declared services, jobs and log sinks that use a secret.
    pub(crate) fn users_of(&self, id: &SecretId) -> Vec<ServiceName> {
        let Some(spec) = self.spec.as_deref() else { return Vec::new() };
        let services = spec.services.iter().map(|(name, service)| (name, &service.namespace, &service.unit));
        let jobs = spec.jobs.iter().map(|(name, job)| (name, &job.namespace, &job.unit));
        let uses = |unit: &Unit| {
            unit.secrets.contains_key(&id.name)
                || unit.accepts_secret(&id.name)
                || unit.live_secrets().any(|name| *name == id.name)
        };
        let units = services.chain(jobs).filter(|(_, namespace, unit)| **namespace == id.namespace && uses(unit));
        let sinks = spec
            .log_sinks
            .iter()
            .filter(|(_, sink)| sink.namespace == id.namespace && sink.secrets.contains_key(&id.name));
        units.map(|(name, ..)| name).chain(sinks.map(|(name, _)| name)).cloned().chain(self.gateways_with(id)).collect()
    }

    /// Returns the users of a secret that get a new version at once, and those that keep theirs until the next apply.
    pub fn consumers_of(&self, id: &SecretId) -> (Vec<ServiceName>, Vec<ServiceName>) {
        let jobs = self.spec.as_deref().map(|spec| &spec.jobs);
        let keeps = |name: &ServiceName| jobs.and_then(|jobs| jobs.get(name)).is_some_and(|job| job.schedule.is_none());
        self.users_of(id).into_iter().partition(|name| !keeps(name))
    }
}

/// Returns the secrets of each service, job and log sink.
pub(super) fn secrets_in(spec: &Spec) -> impl Iterator<Item = &BTreeMap<SecretName, SecretVersion>> {
    let services = spec.services.values().map(|service| &service.unit.secrets);
    let jobs = spec.jobs.values().map(|job| &job.unit.secrets);
    services.chain(jobs).chain(spec.log_sinks.values().map(|sink| &sink.secrets))
}
