use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{RolloutState, SecretValue};
use icefield_secrets::{ClusterKey, ServerKey};
use icefield_spec::{Acme, AcmeChallenge, Gateway, GatewayTls, Job, Run, Schedule, SecretVersion, Spec};

use super::{Grant, KeyRecord, SecretId, SecretStep};
use crate::state::sample::{Sample, name, rejection_message, spec, time};
use crate::state::{Applied, Author, Command, Proposal, RolloutStep};
use crate::view;

/// Gives the state a cluster key that is granted to its only server.
fn with_key(sample: &mut Sample) -> (ClusterKey, ServerKey) {
    let key = ClusterKey::generate().unwrap();
    let server = ServerKey::generate();
    let grant = Grant { public: server.public(), sealed: key.grant(&server.public()).unwrap() };
    let record = KeyRecord {
        id: key.id().clone(),
        granted: BTreeMap::from([("s1".to_owned(), grant)]),
        recovery: Default::default(),
    };
    sample.done(Command::Secret {
        at: time(1),
        step: SecretStep::Key {
            before: None,
            last: SecretVersion::default(),
            record,
            sealed: BTreeMap::new(),
            authorities: BTreeMap::new(),
        },
    });
    (key, server)
}

fn id(text: &str) -> SecretId {
    text.parse().unwrap()
}

fn set(key: &ClusterKey, text: &str, value: &str) -> Command {
    let value = SecretValue::from(value.as_bytes().to_vec());
    let sealed = key.seal(text, &value).unwrap();
    Command::Secret { at: time(5), step: SecretStep::Set { id: id(text), sealed, team: None, by: "user anna".into() } }
}

fn remove(text: &str, force: bool) -> Command {
    Command::Secret { at: time(6), step: SecretStep::Remove { id: id(text), force } }
}

/// Returns a spec whose service "web" uses the secret "db".
fn web(version: &str) -> Spec {
    let mut spec = spec(&["n1", "n2"], &[("web", version, 2), ("api", "a", 1)]);
    spec.services
        .get_mut("web")
        .unwrap()
        .unit
        .secret_env
        .insert("DB".into(), icefield_spec::SecretVariable::Plain(name("db")));
    spec
}

fn apply(spec: &Spec) -> Command {
    Command::Apply { at: time(2), spec: Box::new(spec.clone()), expect: None }
}

/// Returns a state in which both replicas of "web" run and its rollout is done.
fn settled() -> (Sample, ClusterKey) {
    let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[]));
    let (key, _) = with_key(&mut sample);
    sample.done(set(&key, "db", "hunter2"));
    sample.done(apply(&web("a")));
    sample.place("web/0", "n1");
    sample.place("web/1", "n1");
    sample.place("api/0", "n2");
    finish(&mut sample);
    (sample, key)
}

fn finish(sample: &mut Sample) {
    let to = sample.state.services["web"].target;
    sample.done(Command::Rollout {
        at: time(9),
        service: name("web"),
        to,
        seen: sample.state.version,
        step: RolloutStep::Finish,
    });
}

fn versions(sample: &Sample, text: &str) -> Vec<u64> {
    sample.state.secrets.records[&id(text)].versions.keys().map(|version| version.get()).collect()
}

#[test]
fn a_spec_with_a_missing_secret_is_rejected_with_a_hint() {
    let mut sample = Sample::with(&["n1"], &spec(&["n1"], &[]));
    let reason = rejection_message(sample.command(apply(&web("a"))));
    assert!(reason.contains("service web references secret \"db\""), "{reason}");
    assert!(reason.contains("`icefield secret set db`"), "{reason}");
    let (key, _) = with_key(&mut sample);
    sample.done(set(&key, "db", "x"));
    sample.done(apply(&web("a")));
    let mut other = web("a");
    other.namespaces.insert(name("shop"), Default::default());
    other.services.get_mut("web").unwrap().namespace = Some(name("shop"));
    let reason = rejection_message(sample.command(apply(&other)));
    assert!(reason.contains("`icefield secret set db --namespace shop`"), "a namespace has its own: {reason}");
}

#[test]
fn another_value_is_another_revision_of_the_services_that_use_it_alone() {
    let (mut sample, key) = settled();
    let before = sample.state.services.clone();
    sample.done(set(&key, "other", "x"));
    assert_eq!(sample.state.services, before, "nobody uses it");
    sample.done(set(&key, "db", "hunter3"));
    let web = &sample.state.services["web"];
    let api = &sample.state.services["api"];
    assert_eq!((web.rollout.state, web.rollout.from), (RolloutState::Progressing, Some(before["web"].target)));
    assert_ne!(web.target, before["web"].target);
    assert_eq!(api, &before["api"]);
    assert_eq!(sample.state.spec.as_ref().unwrap().services["web"].unit.secrets["db"].get(), 3);
    // Files have no versions of secrets.
    assert!(matches!(sample.command(apply(&self::web("a"))), Applied::Unchanged(_)));
}

#[test]
fn a_version_is_retained_while_a_rollback_may_need_it() {
    let (mut sample, key) = settled();
    sample.done(set(&key, "db", "wrong"));
    assert_eq!(versions(&sample, "db"), [1, 2]);
    let to = sample.state.services["web"].target;
    let fail = RolloutStep::Fail { reason: "web/0 cannot log in".into() };
    sample.done(Command::Rollout { at: time(9), service: name("web"), to, seen: sample.state.version, step: fail });
    assert_eq!(versions(&sample, "db"), [1, 2], "it goes back to the first one");
    finish(&mut sample);
    sample.done(set(&key, "db", "right"));
    finish(&mut sample);
    // Both replicas are still placed at the first revision.
    assert_eq!(versions(&sample, "db"), [1, 3]);
}

#[test]
fn a_node_gets_only_the_secrets_in_its_config() {
    let (sample, key) = settled();
    let of = |node: &str| view::secrets_of(&sample.state, &name(node));
    let numbers: Vec<u64> = of("n1").keys().map(|version| version.get()).collect();
    assert_eq!(numbers, [1]);
    assert!(of("n2").is_empty() && of("unknown").is_empty());
    let (id, version) = of("n1")[&SecretVersion::new(1)];
    assert_eq!(key.open(&id.to_string(), &version.sealed).unwrap().reveal(), b"hunter2");
}

#[test]
fn removing_a_used_secret_requires_force() {
    let (mut sample, key) = settled();
    let reason = rejection_message(sample.command(remove("db", false)));
    assert!(reason.starts_with("secret db is used by web;"), "{reason}");
    assert!(rejection_message(sample.command(remove("nothing", false))).contains("secret nothing not found"));
    sample.done(remove("db", true));
    assert!(view::secrets_of(&sample.state, &name("n1")).is_empty());
    sample.done(set(&key, "db", "again"));
    assert_eq!(sample.state.services["web"].rollout.state, RolloutState::Progressing);
}

#[test]
fn a_job_that_is_run_once_keeps_the_version_that_it_has() {
    let (mut sample, key) = settled();
    let mut spec = web("a");
    for (job, schedule) in
        [("migrate", None), ("report", Some(Schedule { cron: "0 3 * * *".into(), timezone: "UTC".into() }))]
    {
        let mut unit = spec.services["api"].unit.clone();
        unit.secret_env.insert("DB".into(), icefield_spec::SecretVariable::Plain(name("db")));
        spec.jobs.insert(name(job), Job { schedule, ..Job::new(unit) });
    }
    sample.done(apply(&spec));
    sample.done(set(&key, "db", "hunter3"));
    let jobs = &sample.state.spec.as_ref().unwrap().jobs;
    assert_eq!(["migrate", "report"].map(|job| jobs[job].unit.secrets["db"].get()), [1, 2]);
    let (takers, keepers) = sample.state.consumers_of(&id("db"));
    assert_eq!((takers, keepers), (vec![name("web"), name("report")], vec![name("migrate")]));
    let reported = sample.state.events.iter().rev().find(|event| event.subject() == "secret db").unwrap();
    assert_eq!(reported.message(), "set: version 2; updating web, report; pending until the next apply for migrate");
}

#[test]
fn secrets_of_others_keep_no_deployer_of_a_namespace_from_applying() {
    let (mut sample, key) = settled();
    let mut spec = web("a");
    let mut unit = spec.services["api"].unit.clone();
    unit.secret_env.insert("DB".into(), icefield_spec::SecretVariable::Plain(name("db")));
    spec.jobs.insert(name("migrate"), Job::new(unit));
    spec.namespaces.insert(name("shop"), Default::default());
    spec.services.get_mut("api").unwrap().namespace = Some(name("shop"));
    sample.done(apply(&spec));
    let mut replicas = 1;
    let mut scale = |sample: &mut Sample| {
        replicas += 1;
        spec.services.get_mut("api").unwrap().replicas = replicas;
        let author = Author {
            at: time(1),
            actor: "user sam".into(),
            from: "::1".into(),
            operation: "apply".into(),
            subject: "/v1/apply".into(),
            namespaces: BTreeSet::from([name("shop")]),
        };
        sample.command(Proposal { command: apply(&spec), request: None, author: Some(author), clock_error: None })
    };
    // The job of another namespace has done its work with the earlier version.
    sample.done(set(&key, "db", "hunter3"));
    let versions = |sample: &Sample| sample.state.spec.as_ref().unwrap().jobs["migrate"].unit.secrets.clone();
    let before = versions(&sample);
    assert!(matches!(scale(&mut sample), Applied::Done(_)));
    sample.done(remove("db", true));
    assert!(matches!(scale(&mut sample), Applied::Done(_)));
    assert_eq!(versions(&sample), before);
}

#[test]
fn a_deployer_of_a_namespace_sets_its_secrets_alone() {
    let mut sample = Sample::default();
    let (key, _) = with_key(&mut sample);
    let mut by = |command: Command, namespace: &str| {
        let author = Author {
            at: time(1),
            actor: "user fred".into(),
            from: "::1".into(),
            operation: "secret-set".into(),
            subject: "/v1/secrets".into(),
            namespaces: BTreeSet::from([name(namespace)]),
        };
        sample.command(Proposal { command, request: None, author: Some(author), clock_error: None })
    };
    let reason = rejection_message(by(set(&key, "db", "x"), "shop"));
    assert!(reason.starts_with("user fred may only change secrets in namespaces shop"), "{reason}");
    assert!(matches!(by(set(&key, "shop/db", "x"), "shop"), Applied::Done(_)));
    assert!(matches!(by(remove("shop/db", false), "bank"), Applied::Rejected(_)));
    let audit = serde_json::to_string(&sample.state.audit).unwrap();
    assert!(audit.contains("secret-set") && !audit.contains("sealed"), "{audit}");
}

#[test]
fn key_rotation_is_atomic() {
    let (mut sample, key) = settled();
    let next = ClusterKey::generate().unwrap();
    let server = ServerKey::generate();
    let change = |sample: &Sample, last: u64| {
        let rewrapped = sample.state.secrets.records.iter().flat_map(|(id, record)| {
            let versions = record.versions.iter();
            versions.map(|(number, version)| (*number, key.rewrap(&id.to_string(), &version.sealed, &next).unwrap()))
        });
        let grant = Grant { public: server.public(), sealed: next.grant(&server.public()).unwrap() };
        let record = KeyRecord {
            id: next.id().clone(),
            granted: BTreeMap::from([("s2".to_owned(), grant)]),
            recovery: Default::default(),
        };
        let before = Some(key.id().clone());
        Command::Secret {
            at: time(7),
            step: SecretStep::Key {
                before,
                last: SecretVersion::new(last),
                record,
                sealed: rewrapped.collect(),
                authorities: BTreeMap::new(),
            },
        }
    };
    let early = change(&sample, 1);
    sample.done(set(&key, "late", "x"));
    assert!(matches!(sample.command(early), Applied::Rejected(_)), "one more was set meanwhile");
    let change = change(&sample, 2);
    sample.done(change);
    let names: Vec<&String> = sample.state.secrets.servers.keys().collect();
    assert_eq!(names, ["s2"]);
    let (id, version) = sample.state.secrets.version(SecretVersion::new(1)).unwrap();
    assert_eq!(next.open(&id.to_string(), &version.sealed).unwrap().reveal(), b"hunter2");
    assert!(matches!(sample.command(set(&key, "db", "x")), Applied::Rejected(_)), "sealed with the key before");
}

#[test]
fn a_backup_target_needs_the_secrets_of_its_own_namespace() {
    let (mut sample, key) = settled();
    let url = "https://s3.example.com/bucket".to_owned();
    let target = icefield_spec::BackupTarget::S3 { url, access_key: name("s3"), secret_key: name("s3"), region: None };
    let policy = icefield_spec::BackupPolicy { target: Some(target), ..Default::default() };
    let mut spec = Spec { backup: Some(Box::new(policy.clone())), ..web("a") };
    let reason = rejection_message(sample.command(apply(&spec)));
    assert!(reason.contains("the backup target of the cluster references secret \"s3\""), "{reason}");
    sample.done(set(&key, "s3", "x"));
    sample.done(apply(&spec));
    assert!(rejection_message(sample.command(remove("s3", false))).contains("used by a backup target"));

    let mut db = spec.services["api"].clone();
    db.namespace = Some(name("shop"));
    db.unit.volumes.insert(name("data"), Default::default());
    db.backups.insert(name("data"), Some(policy));
    spec.namespaces.insert(name("shop"), Default::default());
    spec.services.insert(name("shop/db"), db);
    let reason = rejection_message(sample.command(apply(&spec)));
    assert!(reason.contains("`icefield secret set s3 --namespace shop`"), "{reason}");
}

#[test]
fn a_generated_value_replaces_none_and_gets_the_planned_version() {
    let (mut sample, key) = settled();
    let before = sample.state.secrets.records[&id("db")].clone();
    let planned = sample.state.assuming_secrets([id("new")].into()).secrets.newest(&id("new")).unwrap().0;
    let values =
        ["db", "new"].map(|text| (id(text), key.seal(text, &icefield_secrets::generate_value().unwrap()).unwrap()));
    sample.done(Command::Secret {
        at: time(9),
        step: SecretStep::Generate { values: values.into(), team: None, by: String::new() },
    });
    assert_eq!(sample.state.secrets.records[&id("db")], before);
    assert_eq!(sample.state.secrets.newest(&id("new")).unwrap().0, planned);
}

#[test]
fn an_apply_generates_only_missing_secrets_of_its_own_stack_and_namespaces() {
    let (sample, _) = settled();
    let mut spec = web("a");
    spec.services.get_mut("web").unwrap().generated_secrets =
        ["db", "new", icefield_spec::GIT_HOST_KEY].map(name).into();
    assert_eq!(sample.state.secrets_to_generate(&spec, &BTreeSet::new(), None), [id("new")].into());
    assert!(sample.state.secrets_to_generate(&spec, &[name("shop")].into(), None).is_empty());
    assert!(sample.state.secrets_to_generate(&spec, &BTreeSet::new(), Some(&"shop".parse().unwrap())).is_empty());
}

#[test]
fn only_nodes_with_a_replica_of_a_gateway_get_its_tls_keys() {
    let issued = format!("{}shop", Acme::secret_prefix(&name("public")));
    let acme =
        Acme { email: "ops@a.test".into(), directory: Acme::LETS_ENCRYPT.into(), challenge: AcmeChallenge::Http };
    for (tls, secret) in
        [(GatewayTls::Secrets { secrets: vec![name("site")] }, "site"), (GatewayTls::Acme(acme), &issued)]
    {
        let mut sample = Sample::with(&["n1", "n2"], &spec(&["n1", "n2"], &[]));
        let (key, _) = with_key(&mut sample);
        sample.done(set(&key, secret, "a key"));
        let mut declared = spec(&["n1", "n2"], &[("public", "a", 0), ("api", "a", 1)]);
        let service = declared.services.get_mut("public").unwrap();
        service.daemon = true;
        service.unit.run = Run::Gateway {};
        service.gateway = Some(Gateway { tls: Some(tls), domain: Some("a.test".into()), ..Gateway::default() }.into());
        sample.done(apply(&declared));
        let readable = |sample: &Sample| ["n1", "n2"].map(|node| view::secrets_of(&sample.state, &name(node)).len());
        sample.place("api/0", "n2");
        sample.place("public/0", "n1");
        assert_eq!(readable(&sample), [1, 0]);
        sample.remove("public/0");
        assert_eq!(readable(&sample), [0, 0]);
    }
}
