//! The units on a node match the Nix expression that `icefield node show` prints, with the real Nix and the real systemd.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::{DevCluster, TestEnvironment, all_healthy};
use crate::systemd::Systemd;

const CONFIG: &str = "sandbox = false\nbuild-users-group =\nsubstitute = false\n";

const SPEC: &str = r#"
cluster("shop")
node("node-a", cpu = 2, memory = "1GiB")
service("web",
    run = nix(nix_file("web.nix"), ["web", "$PORT_HTTP"]),
    replicas = 1, cpu = "50m", memory = "64MiB",
    env = {"GREETING": "50% of $ICEFIELD_SERVICE", "COST": "5$$"},
    ports = {"http": dynamic()},
    health = http("/", port = "http", interval = "200ms"))
"#;

/// Returns the settings of a unit by name. An empty value clears the earlier ones.
fn settings(texts: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in texts.iter().flat_map(|text| text.lines()).filter(|line| !line.starts_with(['#', '['])) {
        let Some((name, value)) = line.split_once('=') else { continue };
        let values = all.entry(name.to_owned()).or_default();
        match value {
            "" => values.clear(),
            value => values.push(value.to_owned()),
        }
    }
    all
}

/// Removes the quotes from a word or an assignment, and decodes its percent signs.
fn plain(text: &str) -> String {
    text.trim_matches('"').replace("%%", "%")
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(plain).collect()
}

#[test]
fn node_show_matches_the_running_systemd_units() {
    require::program("nix");
    let systemd = Systemd::start();
    let mut environment = TestEnvironment::new();
    environment.copy_example("nix", "");
    let file = environment.write("icefield.star", SPEC);
    let store = environment.path("store").display().to_string();
    let state = environment.path("state").display().to_string();
    let store = format!("local?store={store}&real={store}&state={state}&log={state}/log");
    environment.set("ICEFIELD_NIX_STORE", store.clone());
    environment.set("NIX_CONFIG", CONFIG);
    environment.set("ICEFIELD_SYSTEMD", "user");
    environment.set("XDG_RUNTIME_DIR", systemd.config().runtime_dir.unwrap().display().to_string());
    let cluster = DevCluster::start(&environment, &file, None);
    cluster.until("all is healthy", all_healthy);

    // Evaluates the whole expression.
    let shown = environment.ok(["node", "show", "node-a", "--target", "nix"]);
    for part in shown.split("### ").skip(1) {
        let (path, text) = part.split_once('\n').unwrap();
        environment.write(&format!("shown/{path}"), text);
    }
    let stand_in = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../delivery/emit/tests/nix");
    for name in ["evaluate.nix", "lib.nix"] {
        environment.write(&format!("shown/test/{name}"), &fs::read_to_string(stand_in.join(name)).unwrap());
    }
    let evaluated = Command::new("nix-instantiate")
        .args(["--eval", "--strict", "--json", "--store", &store, "--argstr", "node", "node-a"])
        .arg(environment.path("shown/test/evaluate.nix"))
        .env("NIX_CONFIG", CONFIG)
        .output()
        .unwrap();
    assert!(evaluated.status.success(), "{}", String::from_utf8_lossy(&evaluated.stderr));
    let config: Value = serde_json::from_slice(&evaluated.stdout).unwrap();

    // The unit of a program has the same settings. Only those for restarts, output and the working directory may differ.
    let units = systemd.units();
    let of = |start: &str, end: &str| {
        units.iter().find(|name| name.starts_with(start) && name.ends_with(end)).unwrap_or_else(|| panic!("{units:?}"))
    };
    let service = of("icefield-node-a-web-", "@0.service");
    let read = |name: &str| fs::read_to_string(systemd.unit(name)).unwrap();
    let mut own = settings(&[read(service), read(&format!("{service}.d/50-icefield.conf"))]);
    let unit = &config["systemd"]["services"]["icefield-web@0"];
    let declared = unit["serviceConfig"].as_object().unwrap();
    assert_eq!(words(&own["ExecStart"][0]), words(declared["ExecStart"].as_str().unwrap()));
    for name in ["Type", "TimeoutStopSec", "CPUWeight", "MemoryMax"] {
        let value = declared[name].as_str().map_or_else(|| declared[name].to_string(), str::to_owned);
        assert_eq!(own[name], [value], "{name}");
    }
    let variables: BTreeMap<String, String> = own["Environment"]
        .iter()
        .map(|assignment| plain(assignment))
        .map(|assignment| assignment.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).unwrap())
        .collect();
    let environment_of = unit["environment"].as_object().unwrap();
    for (name, value) in environment_of.iter().filter(|(name, _)| *name != "ICEFIELD_ENDPOINTS") {
        assert_eq!(variables.get(name), Some(&plain(value.as_str().unwrap())), "{name}");
    }
    assert!(environment_of.len() >= 10 && variables["GREETING"] == "50% of web", "{variables:?}");
    let names = |all: &mut dyn Iterator<Item = &String>| all.cloned().collect::<BTreeSet<_>>();
    let shared = ["ExecStart", "Type", "TimeoutStopSec", "CPUWeight", "MemoryMax"];
    own.retain(|name, _| !shared.contains(&name.as_str()) && name != "Environment");
    let only_own = names(&mut own.keys());
    let only_declared = names(&mut declared.keys().filter(|name| !shared.contains(&name.as_str())));
    let expected = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
    let agents = ["After", "Description", "PartOf", "Restart", "StandardError", "StandardOutput"];
    assert_eq!(only_own, expected(&[&agents[..], &["StartLimitIntervalSec", "WorkingDirectory"]].concat()));
    assert_eq!(only_declared, expected(&["Restart", "RestartMaxDelaySec", "RestartSec", "RestartSteps"]));
    assert_eq!((&own["Restart"], &declared["Restart"]), (&vec!["no".to_owned()], &json!("always")));
    assert_eq!(own["Description"], ["Replica 0 of web"]);
    assert_eq!(unit["description"], "Replica 0 of web");
    assert_eq!(
        (unit["after"].clone(), own["After"].clone()),
        (json!(["network-online.target"]), vec!["network-online.target".into()])
    );
    assert_eq!(own["StartLimitIntervalSec"], [unit["unitConfig"]["StartLimitIntervalSec"].to_string()]);

    for unit in &units {
        if unit.ends_with(".service") {
            assert_eq!(systemd.property(unit, "NeedDaemonReload"), "no", "{unit}");
        }
    }
    cluster.stop();
    assert!(systemd.units().is_empty(), "{:?}", systemd.units());
}
