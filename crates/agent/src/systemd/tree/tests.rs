use icefield_spec::{Bytes, Cpu, Run};
use serde_json::{Value, json};

use super::*;

fn tree(manifest: &Value, manager: &SystemdConfig, users: &[&str]) -> Result<UnitOrder, String> {
    let manifest: Manifest = serde_json::from_value(manifest.clone()).unwrap();
    let run = Run::Nixos { modules: Vec::new(), nixpkgs: None, closures: BTreeMap::new() };
    let unit = Unit::new(run, Cpu::from_millis(200), Bytes::new(1 << 20));
    let variables = BTreeMap::from([("PORT_HTTP".to_owned(), "80".to_owned())]);
    let revision = serde_json::from_value(json!("ab".repeat(32))).unwrap();
    let input = TreeInput {
        manager,
        cluster: &"shop".parse().unwrap(),
        node: &"n1".parse().unwrap(),
        id: &"db/0".parse().unwrap(),
        revision: &revision,
        unit: &unit,
        user: None,
        variables: &variables,
        secrets: None,
        log: Path::new("/data/log"),
    };
    let accounts =
        MachineAccounts { users: users.iter().map(|name| (*name).to_owned()).collect(), groups: BTreeSet::new() };
    let order = of_manifest(&input, &manifest, &accounts, |path| format!("/real{path}"));
    order.map_err(|error| error.to_string())
}

fn manifest() -> Value {
    json!({
        "units": {
            "postgres.service": {"text": "[Unit]\nAfter=setup.service\n[Service]\nUser=pg\nExecStart=/x\n", "path": "/s/p", "wanted": true},
            "setup.service": {"text": "[Service]\nType=oneshot\nExecStart=/y\n", "path": "/s/s", "wanted": false},
            "db.service": {"text": "[Service]\nExecStart=/z\n", "path": "/s/d", "wanted": true}
        },
        "etc": {"pg/pg.conf": "/s/conf"},
        "users": {"pg": {"uid": null, "isSystemUser": true}},
        "groups": {"pg": {"gid": null, "members": []}}
    })
}

#[test]
fn a_tree_is_one_target_with_names_of_its_own() {
    let order = tree(&manifest(), &SystemdConfig::system(), &[]).unwrap();
    let stem = "icefield-n1-db-0-ababababab";
    let at = |name: &str| order.files[&format!("{stem}{name}")].clone();
    assert_eq!((order.main.clone(), order.others.len()), (Some(format!("{stem}-db.service")), 1));
    assert_eq!(order.watched, [format!("{stem}-db.service"), format!("{stem}-postgres.service")]);
    assert_eq!(at("-setup.service"), UnitFile::Link("/real/s/s".into()), "it names none of the others");
    let UnitFile::Text(text) = at("-postgres.service") else { panic!() };
    assert!(text.contains(&format!("After={stem}-setup.service\n")), "{text}");
    let UnitFile::Text(text) = at(".target") else { panic!() };
    assert!(text.ends_with(&format!("Wants={stem}-db.service {stem}-postgres.service\n")), "{text}");
    let UnitFile::Text(text) = at("-postgres.service.d/50-icefield.conf") else { panic!() };
    for line in ["DynamicUser=yes", "BindReadOnlyPaths=/real/s/conf:/etc/pg/pg.conf", "Environment=PORT_HTTP=80"] {
        assert!(text.contains(&format!("{line}\n")), "{text}");
    }
    assert_eq!(order.bound, ["/etc/pg", "/etc/pg/pg.conf"].map(PathBuf::from));
    let UnitFile::Text(text) = at("-db.service.d/50-icefield.conf") else { panic!() };
    assert!(!text.contains("DynamicUser") && text.contains(&format!("Slice={stem}.slice\n")), "{text}");
    // The machine has that user already.
    let order = tree(&manifest(), &SystemdConfig::system(), &["pg"]).unwrap();
    assert!(!format!("{:?}", order.files).contains("DynamicUser"));
}

#[test]
fn where_no_service_stays_what_wakes_them_stands_for_the_replica_or_what_was_done() {
    let once = json!({"text": "[Service]\nType=oneshot\nExecStart=/y\n", "path": "/s/s", "wanted": true});
    let timer = json!({"text": "[Timer]\nOnCalendar=daily\n", "path": "/s/t", "wanted": true});
    let stem = "icefield-n1-db-0-ababababab";
    let units = json!({"units": {"save.service": once, "save.timer": timer, "prepare.service": once}});
    let order = tree(&units, &SystemdConfig::system(), &[]).unwrap();
    assert_eq!((&order.main, &order.watched), (&None, &vec![format!("{stem}-save.timer")]));
    assert_eq!(order.others, [format!("{stem}-prepare.service"), format!("{stem}-save.service")]);
    let UnitFile::Text(target) = &order.files[&format!("{stem}.target")] else { panic!() };
    assert!(target.ends_with(&format!("Wants={stem}-prepare.service {stem}-save.service {stem}-save.timer\n")));
    let text = |order: &UnitOrder, name: &str| match &order.files[&format!("{stem}-{name}.d/50-icefield.conf")] {
        UnitFile::Text(text) => text.clone(),
        UnitFile::Link(at) => panic!("{at}"),
    };
    // A timer starts it again and again, so it must not stay active.
    assert!(!text(&order, "save.service").contains("RemainAfterExit"));
    let units = json!({"units": {"prepare.service": once, "db.service": once}});
    let order = tree(&units, &SystemdConfig::system(), &[]).unwrap();
    assert_eq!((&order.main, order.watched.len(), order.others.len()), (&None, 2, 0));
    assert!(text(&order, "prepare.service").contains("\nRemainAfterExit=yes\n"));
}

#[test]
fn what_talks_to_a_socket_keeps_its_output() {
    let units = json!({"units": {
        "echo.socket": {"text": "[Socket]\nListenStream=7\nAccept=yes\n", "path": "/s/o", "wanted": true},
        "echo@.service": {"text": "[Service]\nStandardInput=socket\nExecStart=/e\n", "path": "/s/e", "wanted": false},
        "named.service": {"text": "[Service]\nStandardOutput=fd:echo.socket\nExecStart=/e\n", "path": "/s/n", "wanted": false},
        "other.service": {"text": "[Service]\nStandardInput=null\nExecStart=/e\n", "path": "/s/m", "wanted": false}
    }});
    let order = tree(&units, &SystemdConfig::system(), &[]).unwrap();
    let text = |name: &str| match &order.files[&format!("icefield-n1-db-0-ababababab-{name}.d/50-icefield.conf")] {
        UnitFile::Text(text) => text.clone(),
        UnitFile::Link(at) => panic!("{at}"),
    };
    for name in ["echo@.service", "named.service"] {
        let text = text(name);
        assert!(!text.contains("StandardOutput") && text.contains("\nStandardError=append:/data/log\n"), "{text}");
    }
    assert!(text("other.service").contains("\nStandardOutput=append:/data/log\nStandardError=inherit\n"));
}

#[test]
fn what_is_the_whole_machines_is_refused() {
    let refused = |change: &dyn Fn(&mut Value)| {
        let mut changed = manifest();
        change(&mut changed);
        tree(&changed, &SystemdConfig::system(), &[]).unwrap_err()
    };
    let uid = refused(&|all| all["users"]["pg"]["uid"] = json!(71));
    assert_eq!(
        uid,
        "it has the user pg with a number of its own, which the whole machine shares; declare it in the node's base"
    );
    assert!(refused(&|all| all["groups"]["pg"]["members"] = json!(["x"])).contains("the group pg"));
    let mount = json!({"text": "[Mount]", "path": "/s/m"});
    assert!(refused(&|all| all["units"]["srv.mount"] = mount.clone()).contains("the unit srv.mount"));
    assert!(refused(&|all| all["etc"]["../x"] = json!("/s/x")).contains("not below /etc"));
    let idle = refused(&|all| {
        for name in ["postgres.service", "db.service"] {
            all["units"][name]["wanted"] = json!(false);
        }
    });
    assert!(idle.starts_with("none of its units starts with the system"), "{idle}");
    let of_user = tree(&manifest(), &SystemdConfig::user("/run/user/7"), &[]).unwrap_err();
    assert!(of_user.contains("postgres.service is to run as pg"), "{of_user}");
}
