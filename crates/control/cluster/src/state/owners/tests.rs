use std::sync::Arc;

use icefield_api::{OrphanReason, RepositoryChange, SecretValue, Stack, VolumeOwner};
use icefield_plan::{Epoch, VolumeId};
use icefield_secrets::ClusterKey;
use icefield_spec::{Quota, Service};

use super::*;
use crate::access::Scope;
use crate::state::sample::{Sample, name, rejection_message, service, spec, time};
use crate::state::{Applied, BackupSubject, KeyRecord, Proposal, Usage, VolumeRecord, VolumeStep, VolumeUpdate};

const OPERATOR: &[&str] = &[];
const BLOG: &[&str] = &["blog"];

/// A cluster whose fleet declares the team `blog`.
struct Teams {
    sample: Sample,
    key: ClusterKey,
}

fn fleet(namespaces: &[&str]) -> Spec {
    let mut fleet = spec(&["n1"], &[]);
    fleet.namespaces.extend(namespaces.iter().map(|team| (name(team), Quota::default())));
    fleet
}

/// Returns the command that gives a stack these services.
fn declare(stack: &str, services: &[&str]) -> Command {
    let stack = Stack::new(stack.parse().unwrap());
    let namespace = stack.name.namespace().unwrap();
    let mut part = spec(&[], &[]);
    for own in services {
        let declared = Service { namespace: Some(namespace.clone()), ..service("a", 1) };
        part.services.insert(name(&format!("{namespace}/{own}")), declared);
    }
    Command::Declare { at: time(5), stack, spec: Arc::new(part), expect: None }
}

impl Teams {
    fn new() -> Self {
        let mut sample = Sample::with(&["n1"], &fleet(BLOG));
        let key = ClusterKey::generate().unwrap();
        let record = KeyRecord { id: key.id().clone(), granted: BTreeMap::new(), recovery: Default::default() };
        Arc::make_mut(&mut sample.state.secrets).key = Some(record);
        Self { sample, key }
    }

    fn run(&mut self, teams: &[&str], command: Command) -> Applied {
        let text = String::new;
        let namespaces = teams.iter().map(|team| name(team)).collect();
        let author =
            Author { at: time(5), actor: text(), from: text(), operation: text(), subject: text(), namespaces };
        self.sample.command(Proposal { author: Some(author), ..command.into() })
    }

    #[track_caller]
    fn done(&mut self, teams: &[&str], command: Command) {
        let applied = self.run(teams, command);
        assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    }

    #[track_caller]
    fn refused(&mut self, teams: &[&str], command: Command, reason: &str) {
        let before = self.sample.state.clone();
        let message = rejection_message(self.run(teams, command));
        assert!(message.contains(reason), "{message}");
        assert_eq!(self.sample.state, before);
    }

    fn set_secret(&self, id: &str, team: Option<&str>) -> Command {
        let sealed = self.key.seal(id, &SecretValue::from(b"value".to_vec())).unwrap();
        let step = SecretStep::Set { id: id.parse().unwrap(), sealed, team: team.map(name), by: String::new() };
        Command::Secret { at: time(5), step }
    }

    /// Lets the node report a volume of `owner` that nothing uses.
    fn add_volume(&mut self, owner: &str, reason: OrphanReason) {
        let owner: VolumeOwner = owner.parse().unwrap();
        let usage = Usage::Orphaned { since: time(5), reason };
        let record = VolumeRecord::new(VolumeId::derive(&1), name("n1"), Epoch::FIRST, name("data"), usage);
        let step =
            VolumeStep::Sync { seen: self.sample.state.version, updates: vec![VolumeUpdate::Put(owner, record)] };
        self.sample.done(Command::Volume { at: time(5), step });
    }

    fn blog_can_read(&self, namespace: &str) -> bool {
        Scope::new(&self.sample.state, &[name("blog")].into()).has_namespace(Some(namespace))
    }
}

fn remove_secret(id: &str) -> Command {
    Command::Secret { at: time(5), step: SecretStep::Remove { id: id.parse().unwrap(), force: true } }
}

#[test]
fn an_operators_namespace_does_not_fall_to_the_team_whose_name_is_its_prefix() {
    let cluster = &mut Teams::new();
    let assert_foreign = |cluster: &mut Teams| {
        assert!(!cluster.blog_can_read("blog-admin"));
        cluster.refused(BLOG, declare("blog@admin", &["db"]), "belongs to another team");
        cluster.refused(BLOG, cluster.set_secret("blog-admin/key", Some("blog")), "belongs to another team");
        cluster.refused(BLOG, cluster.set_secret("blog-admin/key", None), "may only change secrets");
        cluster.refused(BLOG, remove_secret("blog-admin/key"), "may only change secrets");
    };
    cluster.done(OPERATOR, cluster.set_secret("blog-admin/key", None));
    assert_foreign(cluster);
    cluster.done(OPERATOR, declare("blog-admin", &["db"]));
    assert_foreign(cluster);
    cluster.done(OPERATOR, declare("blog-admin", &[]));
    assert_foreign(cluster);

    // Its logs are still on the nodes.
    cluster.done(OPERATOR, remove_secret("blog-admin/key"));
    cluster.done(BLOG, declare("blog@other", &["db"]));
    assert_foreign(cluster);
    cluster.done(OPERATOR, cluster.set_secret("blog-admin/key", Some("blog")));
    cluster.done(BLOG, declare("blog@admin", &["db"]));
}

#[test]
fn an_operator_gives_nothing_to_a_squatter_without_naming_its_team() {
    let cluster = &mut Teams::new();
    cluster.done(BLOG, declare("blog@admin", &["db"]));
    let step = RepositoryStep::Move { branch: "main".parse().unwrap(), to: None };
    let change = RepositoryChange { ticket: 1, step };
    for command in [
        cluster.set_secret("blog-admin/key", None),
        cluster.set_secret("blog-admin-qa/key", Some("blog-admin")),
        declare("blog-admin", &["web"]),
        declare("blog-admin@qa", &["web"]),
        Command::Apply { at: time(5), spec: Box::new(fleet(&["blog", "blog-admin"])), expect: None },
        Command::Repository { at: time(5), name: "blog-admin".parse().unwrap(), by: String::new(), change },
    ] {
        cluster.refused(OPERATOR, command, "blog-admin is an environment of the team blog, and has services or jobs");
    }
    cluster.done(OPERATOR, cluster.set_secret("blog-admin/key", Some("blog")));
    assert!(cluster.blog_can_read("blog-admin"));

    cluster.done(OPERATOR, declare("blog@admin", &[]));
    cluster.refused(OPERATOR, declare("blog-admin", &["web"]), "and has secrets;");
    cluster.done(OPERATOR, remove_secret("blog-admin/key"));
    cluster.done(OPERATOR, declare("blog-admin", &["web"]));
    assert!(!cluster.blog_can_read("blog-admin"));
}

#[test]
fn a_deleted_branch_keeps_its_team_while_it_has_volumes_or_backups() {
    let cluster = &mut Teams::new();
    for branch in ["blog@volume", "blog@backup", "blog@empty"] {
        cluster.done(BLOG, declare(branch, &["db"]));
    }
    cluster.add_volume("blog-volume/db/0", OrphanReason::Released);
    let subject = BackupSubject::new(&"blog-backup/gone/0".parse().unwrap(), &name("data"));
    for branch in ["blog@volume", "blog@backup", "blog@empty"] {
        cluster.done(BLOG, declare(branch, &[]));
    }
    cluster.sample.state.backups.records.insert(subject, Arc::default());
    cluster.done(BLOG, declare("blog@next", &["db"]));

    let state = &mut cluster.sample.state;
    *state = serde_json::from_str(&serde_json::to_string(state).unwrap()).unwrap();
    state.reset_after_restore("s1", time(6));
    let known = Vec::from_iter(state.owners.keys().map(Name::as_str));
    assert_eq!(known, ["blog", "blog-backup", "blog-next", "blog-volume"]);
    assert!(cluster.blog_can_read("blog-volume") && cluster.blog_can_read("blog-backup"));
    cluster.refused(OPERATOR, declare("blog-volume", &["db"]), "and has volumes;");
    cluster.refused(OPERATOR, declare("blog-backup", &["db"]), "and has backups;");
}

#[test]
fn only_an_operator_gives_a_team_to_volumes_that_the_state_did_not_know() {
    let cluster = &mut Teams::new();
    cluster.add_volume("blog-admin/db/0", OrphanReason::Unrecorded);
    assert!(!cluster.blog_can_read("blog-admin"));
    cluster.refused(BLOG, declare("blog@admin", &["db"]), "volumes of an unknown team");
    cluster.done(OPERATOR, declare("blog@admin", &["db"]));
    assert!(cluster.blog_can_read("blog-admin"));
}

#[test]
fn a_team_claims_only_names_that_are_left_for_its_branches() {
    let cluster = &mut Teams::new();
    cluster.done(BLOG, cluster.set_secret("blog-eu-old/key", Some("blog")));
    cluster.sample.apply(&fleet(&["blog", "blog-eu"]));
    assert!(cluster.blog_can_read("blog-eu-old"), "a new team takes nothing over");
    cluster.refused(&["blog-eu"], declare("blog-eu@old", &["db"]), "belongs to another team");
    for stack in ["blog@eu", "blog@eu-new"] {
        cluster.refused(BLOG, declare(stack, &["db"]), "belongs to another team");
    }
    for stack in ["bank", "blog-x", "blog-eu-old"] {
        cluster.refused(BLOG, declare(stack, &["db"]), "may only use namespaces blog");
    }
    cluster.refused(BLOG, cluster.set_secret("blogger/key", Some("blog")), "named blog-BRANCH");
    cluster.refused(BLOG, cluster.set_secret("blog-eu-new/key", Some("blog-eu")), "may only change secrets");
    cluster.done(BLOG, declare("blog@europe", &["db"]));
    let own = cluster.sample.state.with_environments([name("blog")].into(), Some(&name("blog-eu-new")));
    assert_eq!(own, ["blog", "blog-eu-old", "blog-europe"].map(name).into());
}

#[test]
fn a_node_config_names_the_team_until_the_last_replica_is_gone() {
    let cluster = &mut Teams::new();
    for (stack, replica) in [("blog", "blog/db/0"), ("blog@qa", "blog-qa/db/0")] {
        cluster.done(BLOG, declare(stack, &["db"]));
        cluster.sample.place(replica, "n1");
    }
    cluster.done(BLOG, declare("blog@qa", &[]));
    cluster.done(BLOG, declare("blog@next", &["db"]));
    let generation = cluster.sample.state.node_config(&name("n1")).unwrap();
    assert_eq!(generation.config.teams, [(name("blog"), name("blog")), (name("blog-qa"), name("blog"))].into());
    assert_eq!(generation.hash, generation.config.hash());
}
