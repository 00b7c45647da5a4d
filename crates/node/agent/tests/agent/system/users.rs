//! Tests services that run as their own users. All of this needs an agent that is root.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use icefield_agent::{AgentConfig, ServiceUsers, Shutdown};
use icefield_api::ReplicaState;
use icefield_lab::require;
use icefield_spec::{ConfigFile, FileContent, FileMode, Privilege, SystemUser, Unit, Volume};

use crate::fixture::{Fixture, check, free_port, name, sh, until};
use crate::runner::tests;

tests![
    a_service_can_use_all_that_it_is_given,
    services_are_isolated_from_each_other,
    the_variables_of_a_service_reach_no_process_of_root,
    volumes_of_root_pass_to_the_services_own_user,
    a_service_runs_as_a_named_user_only_if_allowed,
    a_root_service_may_drop_privileges,
];

/// Returns a node whose services have their own users, unless they name one of `allowed`.
async fn fixture(allowed: &[&str]) -> Fixture {
    require::root();
    let mut fixture = Fixture::new().await;
    // Services must be able to enter the directory. Temporary directories are closed to other users, unlike that of a real node.
    fs::set_permissions(fixture.path(""), fs::Permissions::from_mode(0o711)).unwrap();
    fixture.start_with(config(&fixture, allowed)).await;
    fixture
}

fn config(fixture: &Fixture, allowed: &[&str]) -> AgentConfig {
    let allowed = allowed.iter().map(|user| Privilege::User(user.parse().unwrap())).collect();
    AgentConfig { users: ServiceUsers::Own { allowed }, ..fixture.config() }
}

/// Returns a unit with a volume that runs `script`.
pub(crate) fn with_volume(script: &str) -> Unit {
    // The shell must expand the variables, not the agent.
    let mut unit = sh(&format!("{script}\nexec sleep 1000").replace('$', "$$"));
    unit.volumes.insert(name("data"), Volume::default());
    unit
}

/// Returns the text that a replica has written to the file `result` in its volume.
pub(crate) async fn result(fixture: &Fixture, replica: &str) -> String {
    let file = fixture.volume(replica).join("data/result");
    until("the result", || fs::read_to_string(&file).is_ok_and(|text| text.ends_with("end\n"))).await;
    fs::read_to_string(file).unwrap()
}

async fn has_log(fixture: &Fixture, replica: &str, log: &str) {
    let file = fixture.replica_path(replica, "log");
    until("what it wrote", || fs::read_to_string(&file).is_ok_and(|text| text == log)).await;
}

async fn a_service_can_use_all_that_it_is_given() {
    let fixture = fixture(&[]).await;
    let script = r#"
        exec 3> "$VOLUME_DATA/result.new"
        echo "user $(id -un) $(id -gn) $USER" >&3
        echo "home $([ "$HOME" = "$PWD" ] && touch "$HOME/x" && echo fine)" >&3
        echo "files $(cat "$FILE_CONF_APP" "$FILE_CONF_KEY") $(ls "$(dirname "$FILE_CONF_APP")" | wc -l)" >&3
        echo to-stderr > /dev/stderr && echo to-stdout > /dev/stdout && echo "output fine" >&3
        grep -E 'NoNewPrivs|Cap(Eff|Bnd|Amb)' /proc/self/status | tr -d '\t' >&3
        most=$(($(cat /proc/sys/kernel/threads-max) * 15 / 100))
        test "$(awk '/Max processes/ { print $3 }' /proc/self/limits)" -le "$most" && echo "processes limited" >&3
        echo end >&3
        mv "$VOLUME_DATA/result.new" "$VOLUME_DATA/result""#;
    let mut unit = with_volume(script);
    let file = |text: &str, mode: &str| ConfigFile {
        content: FileContent::Text { text: text.into() },
        mode: mode.parse::<FileMode>().unwrap(),
        reload: None,
    };
    unit.files = [("conf/app".to_owned(), file("a", "0644")), ("conf/key".to_owned(), file("b", "0400"))].into();
    // The check must run as the same user, because it checks that it owns the directory.
    unit.health = Some(check("test -O \"$VOLUME_DATA\" && test \"$$(id -un)\" = \"$$USER\" && ! test -w /etc"));
    let high = free_port();
    fixture.want_with_ports(1, &[("web/0", &unit, &[("http", high)]), ("low/0", &unit, &[("http", 1)])]);
    let lines = |user: &str, capability: &str| {
        let none = "0".repeat(16);
        format!(
            "user {user} {user} {user}\nhome fine\nfiles ab 2\noutput fine\nCapEff:{capability}\nCapBnd:{capability}\n\
             CapAmb:{capability}\nNoNewPrivs:1\nprocesses limited\nend\n"
        )
        .replace("none", &none)
    };
    assert_eq!(result(&fixture, "web/0").await, lines("web", "none"));
    assert_eq!(result(&fixture, "low/0").await, lines("low", "0000000000000400"), "it may bind its port");
    fixture.healthy("web/0").await;
    has_log(&fixture, "web/0", "to-stderr\nto-stdout\n").await;
}

async fn services_are_isolated_from_each_other() {
    let mut fixture = fixture(&[]).await;
    fixture.want(1, &[("bank/0", &with_volume("echo end > \"$VOLUME_DATA/result\""))]);
    let bank = fixture.healthy("bank/0").await;
    result(&fixture, "bank/0").await;
    let data = fixture.data().display().to_string();
    let volume = fixture.volume("bank/0").display().to_string();
    // Each of these must fail. The script writes down the numbers of those that succeed.
    let tries = [
        format!("cat /proc/{bank}/environ"),
        format!("kill -0 {bank}"),
        "kill -0 $PPID".into(),
        "cat /proc/$PPID/environ".into(),
        "echo $$ > \"$(sed -n 's/^[0-9]*:memory:/\\/sys\\/fs\\/cgroup\\/memory/p' /proc/self/cgroup)/../cgroup.procs\""
            .into(),
        format!("ls {data}"),
        format!("ls {data}/replicas"),
        format!("cat {data}/generation.json"),
        format!("cat {data}/users.json"),
        format!("cat {data}/replicas/bank-0/log"),
        format!("cat {data}/replicas/spy-0/run.json"),
        format!("ls {volume}"),
        format!("cat {volume}/data/result"),
        format!("flock -n {data}/agent.lock true"),
        format!("flock -n {volume}/lock true"),
        "touch \"$(dirname \"$VOLUME_DATA\")/x\"".into(),
    ];
    let script: String = tries
        .iter()
        .enumerate()
        .map(|(number, line)| format!("({line}) > /dev/null 2>&1 && echo {number} >> \"$VOLUME_DATA/new\"\n"))
        .collect();
    let spy = with_volume(&format!(
        "{script}echo end >> \"$VOLUME_DATA/new\"; mv \"$VOLUME_DATA/new\" \"$VOLUME_DATA/result\""
    ));
    fixture.want(2, &[("bank/0", &with_volume("echo end > \"$VOLUME_DATA/result\"")), ("spy/0", &spy)]);
    assert_eq!(result(&fixture, "spy/0").await, "end\n", "these succeeded, by number: {tries:#?}");

    // The next agent gives both services the same users as before.
    let owner = |replica: &str| fs::metadata(fixture.volume(replica).join("data")).unwrap().uid();
    let before = (owner("bank/0"), owner("spy/0"));
    assert!(before.0 != before.1 && before.0 > 65_535 && before.1 > 65_535, "{before:?}");
    fixture.shut_down(Shutdown::Stop).await;
    fixture.start_with(config(&fixture, &[])).await;
    fixture.healthy("spy/0").await;
    let owner = |replica: &str| fs::metadata(fixture.volume(replica).join("data")).unwrap().uid();
    assert_eq!((owner("bank/0"), owner("spy/0")), before);
}

async fn the_variables_of_a_service_reach_no_process_of_root() {
    let fixture = fixture(&[]).await;
    // Like LD_PRELOAD, these control the dynamic linker: each process that gets them creates a file of its own.
    let directory = fixture.path("linker");
    fs::create_dir(&directory).unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).unwrap();
    let mut unit = sh("exec sleep 1000");
    let output = directory.join("log").display().to_string();
    unit.env = [("LD_DEBUG".to_owned(), "files".to_owned()), ("LD_DEBUG_OUTPUT".to_owned(), output)].into();
    unit.health = Some(check("true"));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let files = fs::read_dir(&directory).unwrap();
    let owners: Vec<u32> = files.map(|file| file.unwrap().metadata().unwrap().uid()).collect();
    assert!(!owners.is_empty() && !owners.contains(&0), "{owners:?}");
}

async fn volumes_of_root_pass_to_the_services_own_user() {
    let mut fixture = fixture(&[]).await;
    fixture.shut_down(Shutdown::Stop).await;
    // Without separate users it runs as root, with directories that only root can enter.
    fixture.start().await;
    let old = with_volume(
        "umask 077; mkdir \"$VOLUME_DATA/sub\"; echo kept > \"$VOLUME_DATA/sub/file\"; echo end > \"$VOLUME_DATA/result\"",
    );
    fixture.want(1, &[("db/0", &old)]);
    result(&fixture, "db/0").await;
    let old_process = fixture.healthy("db/0").await;
    fixture.shut_down(Shutdown::Leave).await;
    fixture.start_with(config(&fixture, &[])).await;
    assert_eq!(fixture.healthy("db/0").await, old_process, "a new agent restarts nothing");
    fixture.want(2, &[("db/0", &with_volume("cat \"$VOLUME_DATA/sub/file\" >> \"$VOLUME_DATA/sub/copy\" || exit 7"))]);
    fixture.report("db/0", |report| report.state == ReplicaState::Healthy && report.pid != Some(old_process)).await;
    let copy = fixture.volume("db/0").join("data/sub/copy");
    until("the copy", || fs::read_to_string(&copy).is_ok_and(|text| text == "kept\n")).await;
}

async fn a_service_runs_as_a_named_user_only_if_allowed() {
    let mut fixture = fixture(&["nobody"]).await;
    let beat = fixture.cluster.heartbeat(|_| true).await;
    let allows = |user: &str| beat.drivers.iter().any(|driver| driver.as_str() == user);
    assert!(allows("user:nobody") && !allows("user:root"));
    let as_user = |user: &str| {
        let unit = with_volume(
            "id -un > \"$VOLUME_DATA/new\"; echo end >> \"$VOLUME_DATA/new\"; mv \"$VOLUME_DATA/new\" \"$VOLUME_DATA/result\"",
        );
        Unit { user: Some(user.parse::<SystemUser>().unwrap()), ..unit }
    };
    fixture.want(1, &[("a/0", &as_user("nobody")), ("b/0", &as_user("root"))]);
    assert_eq!(result(&fixture, "a/0").await, "nobody\nend\n");
    let refused = fixture.report("b/0", |report| report.message.is_some()).await.message.unwrap();
    assert!(refused.contains("start its agent with --allow-user root"), "{refused}");
    fixture.shut_down(Shutdown::Leave).await;
    fixture.start_with(config(&fixture, &["nobody", "root"])).await;
    assert_eq!(result(&fixture, "b/0").await, "root\nend\n");
}

async fn a_root_service_may_drop_privileges() {
    let fixture = fixture(&["root"]).await;
    let script = r#"
        chown -R 65534 "$VOLUME_DATA"
        exec setpriv --reuid=65534 --regid=65534 --clear-groups sh -c '
            cat "$FILE_DB_CONF" > "$VOLUME_DATA/new" && echo line > /dev/stderr && echo end >> "$VOLUME_DATA/new"
            mv "$VOLUME_DATA/new" "$VOLUME_DATA/result"; exec sleep 1000'"#;
    let mut unit = with_volume(script);
    unit.user = Some(SystemUser::root());
    let content = FileContent::Text { text: "port = 5432\n".into() };
    unit.files.insert("db.conf".into(), ConfigFile { content, mode: FileMode::DEFAULT, reload: None });
    fixture.want(1, &[("db/0", &unit)]);
    assert_eq!(result(&fixture, "db/0").await, "port = 5432\nend\n");
    has_log(&fixture, "db/0", "line\n").await;
}
