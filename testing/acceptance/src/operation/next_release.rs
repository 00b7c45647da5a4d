//! An upgrade to a release that does not exist yet: this source, changed as CONTRIBUTING.md says to add a feature.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_lab::cluster::built_program;

use super::{Disruption, Expected};
use crate::fleet::{Fleet, HOME, PROGRAM};
use crate::{Scenario, wait_for};

/// The changes: a file, a text that it has once, and the replacement, in which `$0` is that text.
///
/// The spec gets a field `motd`. From cluster version 2 on, every node config has one too, even if the spec does not.
const CHANGES: [(&str, &str, &str); 13] = [
    ("Cargo.toml", concat!("\nversion = \"", env!("CARGO_PKG_VERSION")), "$0-next"),
    ("crates/model/api/src/protocol/cluster_version.rs", "SUPPORTED: Self = Self(", "$01 + "),
    ("crates/model/spec/src/spec.rs", "pub struct Spec {", NEW_FIELD),
    ("crates/model/spec/src/spec.rs", "schema: SCHEMA_VERSION,", "$0 motd: None,"),
    ("crates/control/cluster/src/access/namespaces.rs", "let Spec {", "$0 motd: _,"),
    ("crates/control/cluster/src/access/scope.rs", "let Spec {", "$0 motd,"),
    ("crates/control/cluster/src/access/scope.rs", "telemetry: None,", "$0 motd,"),
    ("crates/control/cluster/src/view/stack.rs", "let Spec {", "$0 motd: _,"),
    (
        "crates/control/cluster/src/view/stack.rs",
        "compare_routes(&mut changes, before, after);",
        r#"$0 if before.motd != after.motd { changes.push(change(ChangedObject::Push, &"motd", ChangeAction::Update, String::new())); }"#,
    ),
    ("crates/model/plan/src/node_config.rs", "pub struct NodeConfig {", NEW_FIELD),
    ("crates/model/plan/src/node_config.rs", "schema: NODE_CONFIG_SCHEMA,", "$0 motd: None,"),
    (
        "crates/control/cluster/src/state/commands/cluster_version.rs",
        "pub fn required_version(_spec: &Spec) -> ClusterVersion {",
        "$0 if _spec.motd.is_some() { return ClusterVersion::SUPPORTED; }",
    ),
    (
        "crates/control/cluster/src/state/nodes/generation.rs",
        "self.fill_volumes(&mut plan);",
        "$0 if self.cluster_version == icefield_api::ClusterVersion::SUPPORTED {
            plan.motd = Some(self.spec.as_ref()?.motd.clone().unwrap_or_default());
        }",
    ),
];
const NEW_FIELD: &str =
    r#"$0 #[doc = "A greeting."] #[serde(default, skip_serializing_if = "Option::is_none")] pub motd: Option<String>,"#;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the text of a file with one of the [`CHANGES`].
fn changed(file: &Path, old: &str, new: &str) -> String {
    let text = fs::read_to_string(file).unwrap();
    assert_eq!(text.matches(old).count(), 1, "adapt the next release to {}: {old}", file.display());
    text.replace(old, &new.replace("$0", old))
}

/// Builds the next release, and returns its program. That takes minutes.
pub fn build_next_release() -> PathBuf {
    let target = built_program().ancestors().nth(2).unwrap().to_owned();
    let source = target.join("next-release");
    let sh = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(repository()).env("SOURCE", &source).env("CARGO", env!("CARGO"));
        // Build scripts watch the variables that Cargo gives this test, and would run again in every build.
        for (name, _) in
            std::env::vars().filter(|(name, _)| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            shell.env_remove(name);
        }
        // The dependencies are the same, and have been compiled there.
        assert!(shell.env("CARGO_BUILD_BUILD_DIR", &target).status().unwrap().success(), "{script}");
    };
    sh(r#"rm -rf "$SOURCE"; mkdir "$SOURCE"; tar -c --exclude=./target --exclude=./.git . | tar -xC "$SOURCE""#);
    for (file, old, new) in CHANGES {
        fs::write(source.join(file), changed(&source.join(file), old, new)).unwrap();
    }
    sh(r#"cd "$SOURCE"; CARGO_INCREMENTAL=0 "$CARGO" build --offline --quiet --bin icefield --target-dir target"#);
    source.join("target/debug/icefield")
}

pub(super) fn upgrade(scenario: &mut Scenario, next: &Path) -> Expected {
    let operator = scenario.fleet.operator();
    operator.run(&format!("cp {PROGRAM} previous"));
    scenario.fleet.laptop.copy_program_from(next);
    let upgrade = |more: &str| operator.try_run(&format!("icefield cluster upgrade --yes --healthy-for 2s {more}"));

    // There and back again. Each release must continue from the log and the files of the other.
    for program in [PROGRAM, "./previous"] {
        upgrade(&format!("--to {program}")).unwrap();
        check_running(&scenario.fleet, program);
        scenario.app.push_release(&scenario.fleet);
        scenario.settle();
    }

    let Scenario { fleet, app, .. } = &mut *scenario;
    upgrade(&fleet.machines.keys().map(|name| format!("--only {name} ")).collect::<String>()).unwrap();
    operator.run(r#"icefield check --json | sed '1s/{/{"motd": "hello",/' > next.json"#);
    let use_feature = || operator.try_run("icefield apply --yes --no-wait next.json");
    // The leader may not have heard yet that the last server's upgrade is confirmed.
    wait_for("a refusal that names only the node", || {
        let refusal = use_feature().unwrap_err();
        refusal.contains(&format!("needs a newer Icefield than node/{HOME}")).then_some(()).ok_or(refusal)
    });
    app.push_release(fleet);

    // A lost node does not hold the cluster back. It returns to a config that it cannot read.
    fleet.home.shell().run("systemctl stop icefield-agent");
    fleet.wait_for_status("the older node to be lost", |status| status.check_node(HOME, "lost"));
    // A server with a pending rollback holds the cluster version back.
    let (name, server) = fleet.machines.first_key_value().unwrap();
    server.shell().run("systemd-run --unit icefield-upgrade --on-active 1h true");
    let plan = || operator.try_run("icefield plan next.json").err().filter(|error| error.contains("needs a newer"));
    wait_for("the refusal", || plan().filter(|error| error.contains(&format!("server/{name}"))).ok_or(String::new()));
    server.shell().run("systemctl stop icefield-upgrade.timer");
    wait_for("the end of the refusal", || plan().map_or(Ok(()), Err));
    let applied = use_feature().unwrap();
    assert!(applied.contains("no longer be rolled back") && applied.contains("applied spec"), "{applied}");
    fleet.home.shell().run("systemctl start icefield-agent");
    fleet.wait_for_status("its condition", |status| status.check_condition("config-rejected", "motd"));
    upgrade("").unwrap();
    scenario.settle();

    // Now there is no way back, and the attempt does no harm.
    assert!(operator.try_run("./previous cluster upgrade --yes").unwrap_err().contains("too late to roll back"));
    assert!(upgrade("--to ./previous").unwrap_err().contains("too late to roll back"));
    let address = scenario.fleet.addresses()[0];
    let install = operator.try_run(&format!("./previous install --on ssh://root@{address} --as-server --git --yes"));
    assert!(install.unwrap_err().contains("use the newer release"));
    check_running(&scenario.fleet, PROGRAM);
    Disruption::None.with_event("leader", "server ")
}

/// Checks that all services of Icefield run a copy of `program`, which is on the operator's machine.
pub(super) fn check_running(fleet: &Fleet, program: &str) {
    let size = fleet.operator().run(&format!("stat -c %s {program}"));
    for (name, machine) in fleet.nodes() {
        let units = if name == HOME { &["agent"][..] } else { &["server", "agent", "git"] };
        for unit in units {
            let running =
                machine.shell().run(&format!("stat -L -c %s /proc/$(systemctl show -P MainPID icefield-{unit})/exe"));
            assert_eq!(running, size, "icefield-{unit} on {name} runs another program");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changes_fit_the_source() {
        for (file, old, new) in CHANGES {
            changed(&repository().join(file), old, new);
        }
    }
}
