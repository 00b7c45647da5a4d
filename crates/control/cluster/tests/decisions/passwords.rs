//! The rotation of a password that a server reads from `secret_versions`, and its clients from a variable.

use icefield_api::RolloutAction;
use icefield_cluster::state::SecretStep;
use icefield_cluster::{Command, view};
use icefield_secrets::{KeyId, Sealed};
use icefield_spec::template::Reference;
use icefield_spec::{ConfigFile, FileContent, FileMode, Revision};

use crate::declare::{name, service, spec};
use crate::world::World;

fn settled() -> World {
    let mut world = World::settled(&spec(2, &[]));
    world.set_secret("password");

    let mut db = service("v1", 1);
    let references = vec![Reference::SecretVersions(name("password"))];
    let content = FileContent::Template { template: "{{ secret_versions.password }}".into(), references };
    db.unit.files.insert("passwords".into(), ConfigFile { content, mode: FileMode::SECRET, reload: None });
    let mut web = service("v1", 2);
    web.unit.secret_env.insert("PASSWORD".into(), icefield_spec::SecretVariable::Plain(name("password")));
    web.unit.uses.push(name("db"));
    world.apply(&spec(2, &[("db", db), ("web", web)]));
    world.until(10_000, World::is_settled);
    world
}

/// Returns the versions in the node config of `db/0`, and lets its process accept them.
fn accept(world: &mut World) -> Vec<u64> {
    let replica = "db/0".parse().unwrap();
    let node = world.node_of("db/0").unwrap();
    let generation = world.state.node_config(&node).unwrap();
    assert_eq!(generation.hash, generation.config.hash());
    let versions = &generation.config.replicas[&replica].secret_versions;
    let given = view::secrets_of(&world.state, &node);
    assert!(versions["password"].iter().all(|version| given.contains_key(version)));
    let process = world.agents.get_mut(&node).unwrap().node.processes.get_mut(&replica).unwrap();
    process.secret_versions = Some(Revision::of(versions));
    versions["password"].iter().map(|version| version.get()).collect()
}

#[test]
fn clients_change_over_while_the_server_accepts_both_passwords() {
    let mut world = settled();
    assert_eq!(accept(&mut world), [1]);
    let server = world.state.services["db"].target;
    let clients = world.revisions();

    world.set_secret("password");
    world.run(20_000);
    assert_eq!(world.revisions(), clients);
    let message = world.status().services.remove(1).rollout.unwrap().message;
    assert_eq!(message, "waiting for db/0 to accept the new version of password");
    assert_eq!(accept(&mut world), [1, 2]);
    world.until(10_000, |world| !world.revisions().is_subset(&clients));
    assert_eq!(accept(&mut world), [1, 2]);
    world.until(10_000, World::is_settled);
    assert_eq!(accept(&mut world), [2]);
    assert_eq!(world.state.services["db"].target, server);

    world.rollout_action(RolloutAction::Undo);
    assert_eq!(accept(&mut world), [1, 2]);
}

#[test]
fn a_service_with_env_secrets_follows_the_variables_of_its_own_namespace() {
    let mut world = settled();
    let mut web = service("v1", 1);
    web.unit.env_secrets = true;
    world.apply(&spec(2, &[("web", web)]));
    let mut change = |step| {
        world.propose(Command::Secret { at: world.time(), step });
        world.until(60_000, World::is_settled);
        let given = view::secrets_of(&world.state, &world.node_of("web/0").or(world.node_of("web/1")).unwrap()).len();
        let names = world.state.spec.as_ref().unwrap().services["web"].unit.secrets.keys();
        (names.map(ToString::to_string).collect::<Vec<_>>().join(" "), given)
    };
    let sealed = Sealed { key: KeyId("0".into()), data_key: String::new(), value: String::new() };
    let values = ["API_KEY", "DSN", "backup-key", "other/THEIRS"].map(|id| (id.parse().unwrap(), sealed.clone()));
    assert_eq!(
        change(SecretStep::Import { values: values.into(), team: None, by: String::new() }),
        ("API_KEY DSN".into(), 2)
    );
    assert_eq!(change(SecretStep::Remove { id: "DSN".parse().unwrap(), force: false }), ("API_KEY".into(), 1));
}
