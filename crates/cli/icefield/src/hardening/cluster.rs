//! Section 3: settings that an admin makes for the whole cluster.

use icefield_api::{AuditEntry, CaStatus, JoinTokenStatus, Role, UserTokenStatus};
use icefield_spec::{Isolation, Millis, Quota, Spec, SystemUser, Timestamp, Unit};

use super::{Finding, Outcome};
use crate::commands::install::hosting::DEPLOYER;

const DAY: Millis = Millis::new(24 * 3_600_000);

/// Returns the number of whole days.
fn days(duration: Millis) -> u64 {
    duration.get() / DAY.get()
}

/// The cluster's responses that the checks use.
#[derive(Debug, Clone)]
pub(crate) struct ClusterFacts {
    /// The user tokens.
    pub(crate) tokens: Vec<UserTokenStatus>,
    /// The join tokens.
    pub(crate) join_tokens: Vec<JoinTokenStatus>,
    /// The CAs, and the state of a rotation.
    pub(crate) authorities: CaStatus,
    /// The applied spec.
    pub(crate) spec: Option<Spec>,
    /// The number of secrets.
    pub(crate) secrets: usize,
    /// The entries of the audit log that the cluster keeps.
    pub(crate) audit: Vec<AuditEntry>,
    /// The time of the control plane's last good backup to its target.
    pub(crate) scheduled_backup: Option<Timestamp>,
    /// True if the status shows that the recovery key was exported. It does so only for a cluster with a backup target.
    pub(crate) is_key_exported: bool,
}

/// Checks a cluster at `now`.
pub(crate) fn check(facts: &ClusterFacts, now: Timestamp) -> Vec<Finding> {
    vec![
        token_expiry(&facts.tokens),
        join_tokens(&facts.join_tokens, now),
        quotas(facts.spec.as_ref()),
        backups(facts, now),
        authorities(&facts.authorities, now),
        root_services(facts.spec.as_ref()),
        trusted_teams(facts.spec.as_ref()),
        isolation(facts.spec.as_ref()),
    ]
}

fn trusted_teams(spec: Option<&Spec>) -> Finding {
    let namespaces = spec.into_iter().flat_map(|spec| &spec.namespaces).filter(|(_, quota)| quota.team.is_none());
    let trusted = namespaces.filter_map(|(name, quota)| Some((name, quota.node_grants().next()?)));
    Finding::new(
        "3.7",
        "No team is trusted with the nodes",
        Outcome::Warn,
        trusted
            .map(|(name, grant)| format!("{name} has {grant}, so it can take the ports and requests of others"))
            .collect(),
        "remove the grant, or reserve nodes for that team",
    )
}

/// Names the two levels of isolation. Only a quota keeps untrusted code from hoarding a node's disk.
fn isolation(spec: Option<&Spec>) -> Finding {
    let namespaces = spec.into_iter().flat_map(|spec| &spec.namespaces).filter(|(_, quota)| quota.team.is_none());
    let unbounded =
        namespaces.filter(|(_, quota)| quota.isolation == Isolation::Vm && !quota.resources.contains_key("disk"));
    Finding::new(
        "3.8",
        "Teams of one organisation share a kernel; untrusted code has isolation = \"vm\" and a disk quota",
        Outcome::Warn,
        unbounded.map(|(name, _)| format!("the namespace {name} can declare volumes of any size")).collect(),
        "namespace(NAME, resources = {\"disk\": …})",
    )
}

fn token_expiry(tokens: &[UserTokenStatus]) -> Finding {
    let non_expiring = tokens.iter().filter(|token| token.secrets.iter().any(|(_, expires)| expires.is_none()));
    // The installer discards this user's token. That cannot be verified here, so a warning remains.
    let is_from_install = |token: &UserTokenStatus| {
        token.name.as_str() == DEPLOYER && token.role == Role::Deployer && !token.ssh_keys.is_empty()
    };
    let mut outcome = Outcome::Fail;
    let mut remedy = "icefield auth token rotate NAME";
    if non_expiring.clone().all(is_from_install) {
        outcome = Outcome::Warn;
        remedy = "if `icefield install` created it, nobody has the token; to let its SSH keys expire: icefield auth token rotate NAME";
    }
    Finding::new(
        "3.1",
        "Every user token expires",
        outcome,
        non_expiring.map(|token| format!("the token of {} ({}) never expires", token.name, token.role)).collect(),
        remedy,
    )
}

fn join_tokens(tokens: &[JoinTokenStatus], now: Timestamp) -> Finding {
    let is_long_lived = |token: &&JoinTokenStatus| !token.is_exhausted() && token.expires > now + DAY;
    let line = |token: &JoinTokenStatus| {
        let role = token.role;
        let joins_as = token.name.as_ref().map_or_else(|| format!("any {role}"), |name| format!("the {role} {name}"));
        format!("{} lets a machine join as {joins_as} for {} more days", token.id, days(token.expires - now))
    };
    Finding::new(
        "3.2",
        "No unused join token is long-lived",
        Outcome::Warn,
        tokens.iter().filter(is_long_lived).map(line).collect(),
        "icefield auth join-token revoke ID",
    )
}

fn quotas(spec: Option<&Spec>) -> Finding {
    let namespaces = spec.into_iter().flat_map(|spec| &spec.namespaces);
    let unbounded = namespaces.filter(|(_, quota)| quota.cpu.is_none() || quota.memory.is_none());
    let resource = |quota: &Quota| if quota.memory.is_none() { "memory" } else { "CPU" };
    Finding::new(
        "3.3",
        "Every namespace has a CPU and memory quota",
        Outcome::Warn,
        unbounded
            .map(|(name, quota)| format!("the namespace {name} can use all {} of the nodes", resource(quota)))
            .collect(),
        "namespace(NAME, cpu = …, memory = …)",
    )
}

/// The audit log has an entry for each backup to a file, and for each export of the recovery key.
fn backups(facts: &ClusterFacts, now: Timestamp) -> Finding {
    const TITLE: &str = "A recent backup and its decryption key exist";
    let last = |operation: &str| {
        let mut done = facts.audit.iter().rev().filter(|entry| !entry.facts.outcome.starts_with("rejected"));
        done.find(|entry| entry.facts.operation == operation).map(|entry| entry.facts.at)
    };
    let mut details = Vec::new();
    match last("backup").max(facts.scheduled_backup) {
        None => details.push("the audit log records no backup".to_owned()),
        Some(at) if at + DAY * 7 < now => details.push(format!("the last backup is {} days old", days(now - at))),
        Some(at) if last("ca-rotate").is_some_and(|rotated| at < rotated) => {
            details.push("the last backup would restore a CA that has since been rotated".to_owned());
        }
        Some(_) => {}
    }
    if facts.secrets > 0 && !facts.is_key_exported && last("recovery-key").is_none() {
        details
            .push("the audit log records no export of the recovery key, which a restore of secrets needs".to_owned());
    }
    Finding::new(
        "3.4",
        TITLE,
        Outcome::Warn,
        details,
        "declare cluster(backup = …), and run icefield cluster recovery-key FILE",
    )
}

fn authorities(status: &CaStatus, now: Timestamp) -> Finding {
    let ends = status.authorities.iter().filter(|authority| authority.signs && authority.expires < now + DAY * 90);
    let mut details: Vec<String> =
        ends.map(|one| format!("{} expires in {} days", one.fingerprint, days(one.expires - now))).collect();
    let waits = status.waits_for.iter().map(|identity| format!("a CA rotation is waiting for {identity}"));
    details.extend(waits);
    Finding::new(
        "3.5",
        "The CA is not close to expiry, and no rotation is stuck",
        Outcome::Warn,
        details,
        "see icefield auth ca status; create a new CA with icefield auth ca rotate",
    )
}

fn root_services(spec: Option<&Spec>) -> Finding {
    let is_root = |unit: &Unit| unit.user.as_ref().is_some_and(SystemUser::is_root);
    let services = spec.into_iter().flat_map(|spec| spec.services.iter().map(|(name, service)| (name, &service.unit)));
    let jobs = spec.into_iter().flat_map(|spec| spec.jobs.iter().map(|(name, job)| (name, &job.unit)));
    let root = services.chain(jobs).filter(|(_, unit)| is_root(unit));
    Finding::new(
        "3.6",
        "No service runs as root",
        Outcome::Warn,
        root.map(|(name, _)| format!("{name} can read and change everything on its nodes")).collect(),
        "remove user = \"root\", or use a least-privilege user",
    )
}

#[cfg(test)]
mod tests {
    use icefield_api::{AuditRecord, JoinRole, SCHEMA};
    use icefield_spec::{Bytes, Cpu, Name, Run, Service};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    fn done(operation: &str, at: Timestamp) -> AuditEntry {
        let text = String::new;
        let operation = operation.to_owned();
        let facts = AuditRecord {
            at,
            actor: text(),
            from: text(),
            operation,
            subject: text(),
            revision: None,
            outcome: text(),
        };
        AuditEntry::chained_to(None, facts)
    }

    fn facts() -> ClusterFacts {
        let authorities = CaStatus {
            schema: SCHEMA,
            authorities: Vec::new(),
            phase: None,
            until: None,
            waits_for: Vec::new(),
            outdated_tokens: Vec::new(),
        };
        let audit = vec![done("backup", NOW - DAY), done("recovery-key", NOW - DAY)];
        ClusterFacts {
            tokens: Vec::new(),
            join_tokens: Vec::new(),
            authorities,
            spec: None,
            secrets: 3,
            audit,
            scheduled_backup: None,
            is_key_exported: false,
        }
    }

    #[test]
    fn denied_or_pre_rotation_backups_do_not_count() {
        let outcome = |audit| backups(&ClusterFacts { audit, secrets: 0, ..facts() }, NOW).outcome;
        assert_eq!(outcome(vec![done("ca-rotate", NOW - DAY), done("backup", NOW)]), Outcome::Pass);
        assert_eq!(outcome(vec![done("backup", NOW - DAY), done("ca-rotate", NOW)]), Outcome::Warn);
        let mut refused = done("backup", NOW);
        refused.facts.outcome = "rejected: permission denied: restricted to the role admin".into();
        assert_eq!(outcome(vec![refused]), Outcome::Warn);
    }

    #[test]
    fn each_cluster_weakness_is_reported() {
        assert!(check(&facts(), NOW).iter().all(|one| one.outcome == Outcome::Pass));
        let name = |text| Name::new(text).unwrap();
        let id = "abcdefg2".parse().unwrap();
        let mut spec = Spec::empty(name("shop"));
        spec.namespaces.insert(name("bank"), Quota { host_network: true, ..Quota::default() });
        spec.namespaces.insert(name("guest"), Quota { isolation: Isolation::Vm, ..Quota::default() });
        let run = Run::Exec { command: vec!["web".into()] };
        let mut unit = Unit::new(run, Cpu::from_millis(100), Bytes::new(1 << 20));
        unit.user = Some(SystemUser::root());
        spec.services.insert(name("web").into(), Service::new(1, unit));
        let bad = ClusterFacts {
            tokens: vec![UserTokenStatus {
                ssh_keys: Default::default(),
                name: name("anna"),
                role: Role::Admin,
                namespaces: Default::default(),
                created: Timestamp::EPOCH,
                by: String::new(),
                secrets: vec![(id, None)],
            }],
            join_tokens: vec![JoinTokenStatus {
                id,
                role: JoinRole::Node,
                name: None,
                expires: NOW + DAY * 3,
                by: String::new(),
                used_by: None,
                pool: None,
                joined: 0,
            }],
            spec: Some(spec),
            audit: vec![done("backup", NOW - DAY * 9)],
            ..facts()
        };
        let findings = check(&bad, NOW);
        let failed: Vec<&str> = findings.iter().filter(|one| one.outcome != Outcome::Pass).map(|one| one.id).collect();
        assert_eq!(failed, ["3.1", "3.2", "3.3", "3.4", "3.6", "3.7", "3.8"]);
        assert_eq!(findings[0].outcome, Outcome::Fail);
        assert_eq!(findings[3].details.len(), 2);
    }
}
