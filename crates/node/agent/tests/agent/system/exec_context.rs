//! Tests the execution context that services declare, as seen from inside their processes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use icefield_agent::{AgentConfig, ServiceUsers};
use icefield_api::ReplicaState;
use icefield_lab::require;
use icefield_spec::{Privilege, ProcessSettings, Unit};
use serde_json::{Value, json};

use super::users::{result, with_volume};
use crate::fixture::{Fixture, check, sh, signal, until};
use crate::runner::tests;

tests![
    process_settings_apply_to_the_replica_and_its_checks,
    a_program_writes_only_to_its_own_directories,
    a_limit_above_that_of_the_agent_is_rejected,
    settings_that_need_root_are_reported,
    root_has_only_the_declared_capabilities,
];

/// Returns a node whose services have their own users, and may have `allowed`.
async fn node(allowed: &[Privilege]) -> Fixture {
    require::root();
    let mut fixture = Fixture::new().await;
    fs::set_permissions(fixture.path(""), fs::Permissions::from_mode(0o711)).unwrap();
    let users = ServiceUsers::Own { allowed: allowed.to_vec() };
    fixture.start_with(AgentConfig { users, ..fixture.config() }).await;
    fixture
}

fn process(declared: Value) -> ProcessSettings {
    serde_json::from_value(declared).unwrap()
}

/// Returns a unit that writes the output of `script` to the file that [`result`] reads.
fn reporting_unit(script: &str, declared: Value) -> Unit {
    let script = format!(
        "({script}) > \"$VOLUME_DATA/new\" 2> /dev/null; echo end >> \"$VOLUME_DATA/new\"\n\
         mv \"$VOLUME_DATA/new\" \"$VOLUME_DATA/result\""
    );
    Unit { process: process(declared), ..with_volume(&script) }
}

async fn process_settings_apply_to_the_replica_and_its_checks() {
    let group = |text: &str| Privilege::Group(text.parse().unwrap());
    let chown = Privilege::Capability("CHOWN".parse().unwrap());
    let fixture = node(&[group("4321"), group("4322"), chown]).await;
    let script = r#"
        echo "groups $(id -g) $(id -G | tr ' ' '\n' | grep -c '^432[12]$')"
        echo "limits $(umask) $(ulimit -n) $(ulimit -Hn) $(ulimit -c) $(nice)"
        touch file; echo "file $(stat -c '%a %g' file)"
        echo "directory ${PWD#"$HOME"/}"
        grep CapEff /proc/self/status | tr -d '\t'"#;
    let declared = json!({
        "group": "4321", "groups": ["4322"], "umask": "077", "limits": {"nofile": 100, "core": 0}, "nice": 7,
        "workdir": "data/$ICEFIELD_INDEX", "capabilities": ["CHOWN"],
    });
    let mut unit = reporting_unit(script, declared);
    let tests = "test $$(id -g) = 4321 && test $$(ulimit -n) = 100 && test $$(umask) = 0077 && test $$(nice) = 7 && test -O file";
    unit.health = Some(check(tests));
    fixture.want(1, &[("web/2", &unit)]);
    let expected =
        "groups 4321 2\nlimits 0077 100 100 0 7\nfile 600 4321\ndirectory data/2\nCapEff:0000000000000001\nend\n";
    assert_eq!(result(&fixture, "web/2").await, expected);
    fixture.healthy("web/2").await;
}

async fn a_program_writes_only_to_its_own_directories() {
    let fixture = node(&[Privilege::User("root".parse().unwrap())]).await;
    let mark = format!("icefield-test-{}", std::process::id());
    // Even root cannot write elsewhere.
    let script = format!(
        r#"
        ls /var/tmp | wc -l
        for path in /etc /usr /run /var "$(dirname "$PWD")" "$(dirname "$VOLUME_DATA")" "$(dirname "$FOREIGN")"; do
            touch "$path/{mark}" && echo "wrote to $path"
        done
        for path in "$PWD" "$VOLUME_DATA" /tmp /var/tmp /dev/shm; do
            test -e "$path/{mark}" && echo "not empty: $path"
            touch "$path/{mark}" || echo "cannot write to $path"
        done
        rm "$PWD/{mark}" "$VOLUME_DATA/{mark}" /dev/shm/{mark}
        echo x > /dev/null && echo x > /dev/stderr && echo streams"#
    );
    let mut unit = reporting_unit(&script, json!({"read_only_root": true, "private_tmp": true}));
    unit.user = Some("root".parse().unwrap());
    unit.env = [("FOREIGN".to_owned(), fixture.path("foreign").display().to_string())].into();
    unit.health =
        Some(check(&format!("test -e /tmp/{mark} && test -e /var/tmp/{mark} && ! touch /etc/{mark} && touch own")));
    fixture.want(1, &[("web/0", &unit)]);
    assert_eq!(result(&fixture, "web/0").await, "0\nstreams\nend\n");
    let first = fixture.healthy("web/0").await;
    for directory in ["/tmp", "/var/tmp"] {
        assert!(!Path::new(directory).join(&mark).exists(), "{directory} is not the machine's");
    }

    // Another start finds nothing of the first.
    fs::remove_file(fixture.volume("web/0").join("data/result")).unwrap();
    signal(first, "KILL");
    assert_eq!(result(&fixture, "web/0").await, "0\nstreams\nend\n");
    fixture.report("web/0", |report| report.state == ReplicaState::Healthy && report.pid != Some(first)).await;
}

async fn a_limit_above_that_of_the_agent_is_rejected() {
    let fixture = Fixture::running().await;
    let mut unit = sh("exec sleep 1000");
    unit.process = process(json!({"limits": {"nofile": 4_000_000_000_u32}}));
    fixture.want(1, &[("web/0", &unit)]);
    let message = fixture.report("web/0", |report| report.message.is_some()).await.message.unwrap();
    assert!(message.contains("the limit nofile = 4000000000 exceeds"), "{message}");
}

async fn settings_that_need_root_are_reported() {
    let fixture = Fixture::running().await;
    let mut unit = sh("umask > umask; exec sleep 1000");
    unit.process = process(json!({"umask": "027", "groups": ["4321"], "private_tmp": true}));
    fixture.want(1, &[("web/0", &unit)]);
    fixture.healthy("web/0").await;
    let message = fixture.report("web/0", |report| report.message.is_some()).await.message.unwrap();
    assert_eq!(message, "runs without its groups, private_tmp, because the agent is not root");
    let umask = fixture.replica_path("web/0", "work/umask");
    until("its umask", || fs::read_to_string(&umask).is_ok_and(|text| text == "0027\n")).await;
}

async fn root_has_only_the_declared_capabilities() {
    let fixture = node(&[Privilege::User("root".parse().unwrap())]).await;
    let mut unit = reporting_unit(
        "id -u; grep -E 'Cap(Eff|Bnd)' /proc/self/status | tr -d '\\t'",
        json!({"capabilities": ["KILL"]}),
    );
    unit.user = Some("root".parse().unwrap());
    fixture.want(1, &[("web/0", &unit)]);
    assert_eq!(result(&fixture, "web/0").await, "0\nCapEff:0000000000000020\nCapBnd:0000000000000020\nend\n");
}
