//! Evaluates the files of the `nix` target with the real Nix, and compares the systems with the node configs.

use std::collections::{BTreeMap, BTreeSet};

use icefield_emit::Target;
use icefield_plan::Placement;
use icefield_plan::{Fleet, compile};
use icefield_spec::{NixSource, Run, Spec};
use serde_json::{Value, json};

use crate::common::nix::Nix;
use crate::common::unit_words::split;
use crate::common::{emit, emitted, expected, name, plans, shop};

fn keys(value: &Value) -> BTreeSet<&str> {
    value.as_object().map(|fields| fields.keys().map(String::as_str).collect()).unwrap_or_default()
}

#[test]
fn every_replica_is_a_unit_with_its_command_and_variables() {
    let nix = Nix::of(&emitted(Target::Nix));
    for plan in plans(&shop(true)) {
        let config = nix.node(plan.node.as_str());
        assert_eq!(config["networking"]["hostName"], plan.node.as_str());
        assert_eq!(config["nixpkgs"]["hostPlatform"], plan.system.as_str());
        let services = &config["systemd"]["services"];
        let mut units = BTreeSet::new();
        for id in plan.replicas.keys() {
            let unit = &plan.unit(id).expect("it is planned").unit;
            let unit_name = format!("icefield-{}@{}", id.service, id.index);
            let mut listening = plan.clone();
            if plan.address == plan.node.as_str() {
                // NixOS resolves its own host name to a loopback address.
                listening.address = "0.0.0.0".into();
            }
            let (command, variables) = expected(&listening, id);
            let found = &services[&unit_name];
            let exec_start = || split(found["serviceConfig"]["ExecStart"].as_str().unwrap_or_default(), true);
            let argv = match &unit.run {
                Run::Exec { .. } if command[0] == "python3" => {
                    [vec!["/nix/store/coreutils/bin/env".to_owned()], command].concat()
                }
                // The first word of a command line cannot contain a space, so `env` starts the program.
                Run::Exec { .. } => [vec!["/nix/store/coreutils/bin/env".to_owned()], command].concat(),
                Run::Nix { package, .. } => {
                    let package = if *package == NixSource::Reference("cowsay".into()) { "cowsay" } else { "api" };
                    [vec![format!("/nix/store/{package}/bin/{}", command[0])], command[1..].to_vec()].concat()
                }
                Run::Container(container) => {
                    let icefield_spec::Image::Registry(image) = &container.image else { unreachable!() };
                    let file = "/etc/icefield/endpoints/web.json";
                    let data = "/var/lib/icefield/volumes/store-0/data";
                    let volumes = [
                        &format!("{file}:{file}:ro"),
                        "/etc/icefield/files/store-0/etc/redis.conf:/etc/redis.conf:ro",
                        "/run/credentials/icefield-store@0.service/run_secrets_acl:/run/secrets/acl:ro",
                        &format!("{data}:{data}"),
                    ];
                    let container = json!({"serviceName": unit_name, "image": image, "cmd": command, "environment": variables,
                        "environmentFiles": [], "user": null, "workdir": data, "volumes": volumes,
                        "extraOptions": ["--cgroups=split", "--network=host", "--umask=0027", "--stop-timeout=10"]});
                    let expected = json!({"backend": "podman", "containers": {"icefield-store-0": container}});
                    assert_eq!(config["virtualisation"]["oci-containers"], expected);
                    assert_eq!(found["serviceConfig"]["Delegate"], true);
                    assert_eq!(found["environment"], json!({}));
                    // NixOS writes the command.
                    Vec::new()
                }
                Run::Nixos(_) => {
                    let container = format!("container@{}-{}", id.service, id.index);
                    assert_eq!(services[&container]["serviceConfig"]["MemoryMax"], unit.memory.get());
                    units.insert(container);
                    continue;
                }
                Run::Package { .. } | Run::Microvm { .. } | Run::Gateway {} | Run::Mesh {} => {
                    continue;
                }
            };
            assert_eq!(exec_start(), argv, "{unit_name}");
            if !matches!(unit.run, Run::Container { .. }) {
                let escaped: BTreeMap<_, _> = variables.iter().map(|(k, v)| (k, v.replace('%', "%%"))).collect();
                assert_eq!(found["environment"], json!(escaped), "{unit_name}");
            }
            assert_eq!(found["serviceConfig"]["MemoryMax"], unit.memory.get());
            let restart = if unit.once { "on-failure" } else { "always" };
            assert_eq!(found["serviceConfig"]["Restart"], restart);
            let directory = format!("icefield/volumes/{}-{}", id.service, id.index);
            let on_node = unit.volumes.iter().filter(|(_, volume)| volume.source.is_host());
            let mut directories: Vec<String> =
                on_node.map(|(name, _)| name).map(|volume| format!("{directory}/{volume}")).collect();
            directories.extend((id.service.as_str() == "migrate").then(|| "icefield/jobs".to_owned()));
            let made = found["serviceConfig"]["StateDirectory"].as_str().unwrap_or_default();
            assert_eq!(made, directories.join(" "), "{unit_name}");
            let is_timed = id.service.as_str() == "report";
            assert_eq!(found["wantedBy"], if is_timed { json!([]) } else { json!(["multi-user.target"]) });
            units.insert(unit_name);
        }
        assert_eq!(keys(services), units.iter().map(String::as_str).collect(), "no unit more");
    }
}

#[test]
fn a_job_in_a_container_is_a_plain_unit() {
    let mut spec = shop(false);
    let run = json!({"kind": "container", "image": "a.example/b", "command": ["c"], "entrypoint": ["/bin/sh", "-c"]});
    spec.jobs.get_mut("migrate").expect("it is declared").unit.run = serde_json::from_value(run).expect("a container");
    let files = |target| emit(target, &spec, &plans(&spec)).expect("the shop can be written");
    let nix = Nix::of(&files(Target::Nix));
    let config = nix.node("metal-1");
    let units = files(Target::Systemd);
    let unit = units.get("nodes/metal-1/systemd/system/icefield-migrate@0.service").expect("it is no quadlet");
    let of_nix = config["systemd"]["services"]["icefield-migrate@0"]["serviceConfig"]["ExecStart"].as_str();
    for line in [of_nix, unit.lines().find_map(|line| line.strip_prefix("ExecStart="))] {
        let argv = split(line.expect("it has a command"), true);
        assert!(argv.ends_with(&["a.example/b".into(), "c".into()]), "{argv:?}");
        assert!(argv.contains(&r#"--entrypoint=["/bin/sh","-c"]"#.into()), "{argv:?}");
    }
}

#[test]
fn jobs_run_to_completion_and_volumes_are_mounted() {
    let nix = Nix::of(&emitted(Target::Nix));
    let config = nix.node("metal-1");
    let migrate = &config["systemd"]["services"]["icefield-migrate@0"];
    assert_eq!(migrate["serviceConfig"]["Type"], "oneshot");
    assert_eq!(migrate["unitConfig"]["StartLimitBurst"], 3);
    let done = migrate["unitConfig"]["ConditionPathExists"].as_str().unwrap().trim_start_matches('!').to_owned();
    assert_eq!(migrate["serviceConfig"]["ExecStartPost"], format!("+/nix/store/coreutils/bin/touch {done}"));
    assert_eq!(keys(&config["systemd"]["timers"]), BTreeSet::new());
    let config = nix.node("metal-2");
    let mount = &config["systemd"]["mounts"][0];
    let directory = "/var/lib/icefield/volumes/ledger-0/data";
    assert_eq!((&mount["what"], &mount["where"]), (&json!("10.0.0.5:/export/ledger"), &json!(directory)));
    assert_eq!((&mount["type"], &mount["options"]), (&json!("nfs"), &json!("vers=4.2,hard,nosuid,nodev")));
    let ledger = &config["systemd"]["services"]["icefield-ledger@0"];
    assert_eq!(ledger["unitConfig"]["RequiresMountsFor"], json!([directory]));
    let exec_context = [
        ("Group", "books"),
        ("SupplementaryGroups", "ssl-cert"),
        ("UMask", "0077"),
        ("LimitNOFILE", "4096"),
        ("LimitCORE", "0"),
        ("Nice", "5"),
        ("ProtectSystem", "strict"),
        ("PrivateTmp", "yes"),
        ("CapabilityBoundingSet", "CAP_NET_ADMIN"),
        ("AmbientCapabilities", "CAP_NET_ADMIN"),
        ("WorkingDirectory", "/var/lib/icefield/volumes/ledger-0/log/100%%"),
    ];
    for (setting, value) in exec_context {
        assert_eq!(ledger["serviceConfig"][setting], value, "{setting}");
    }
    assert_eq!(ledger["serviceConfig"]["ReadWritePaths"], json!([directory]));
    let timers = &config["systemd"]["timers"];
    let times = json!(["*-*-01 03:30:00 Europe/Berlin", "Mon,Tue,Wed,Thu,Fri *-*-* 03:30:00 Europe/Berlin"]);
    assert_eq!(timers["icefield-report@0"]["timerConfig"]["OnCalendar"], times);
}

#[test]
fn files_are_where_their_replica_is_told_and_secrets_are_only_named() {
    let nix = Nix::of(&emitted(Target::Nix));
    let config = nix.node("metal-2");
    let ledger = &config["systemd"]["services"]["icefield-ledger@0"]["serviceConfig"];
    assert_eq!(ledger["LoadCredential"], json!(["tls_key.pem:/run/icefield/secrets/ledger/tls-key"]));
    let store = &config["systemd"]["services"]["icefield-store@0"]["serviceConfig"];
    assert_eq!(store["LoadCredential"], json!(["run_secrets_acl:/run/icefield/secrets/store/acl"]));
    let etc = &config["environment"]["etc"];
    let file = |path: &str| &etc[format!("icefield/files/{path}")];
    let source = file("ledger-0/conf/ledger.toml")["source"].as_str().expect("a path");
    assert!(source.ends_with("/files/metal-2/ledger-0/conf/ledger.toml"), "{source}");
    assert_eq!(file("ledger-0/conf/ledger.toml")["mode"], "0640");
    assert!(file("ledger-0/motd")["mode"].is_null() && file("store-0/etc/redis.conf")["source"].is_string());
    assert!(file("ledger-0/tls/key.pem").is_null(), "its value is nowhere");
}

#[test]
fn limits_and_times_are_those_of_the_service() {
    let nix = Nix::of(&emitted(Target::Nix));
    let limits = |on: &str, unit: &str| {
        let config = nix.node(on);
        let service = &config["systemd"]["services"][unit]["serviceConfig"];
        json!([service["CPUWeight"], service["MemoryMax"], service["TimeoutStopSec"]])
    };
    assert_eq!(limits("metal-1", "icefield-web@0"), json!([50, 268_435_456, "1ms"]));
    assert_eq!(limits("metal-1", "icefield-api@0"), json!([100, 1_073_741_824, "10s"]));
    assert_eq!(limits("workers-1", "icefield-tricky@0"), json!([1, 1_048_576, "10s"]));
}

#[test]
fn a_node_has_its_base_and_opens_its_ports() {
    let nix = Nix::of(&emitted(Target::Nix));
    let metal = nix.node("metal-1");
    let ports = metal["networking"]["firewall"]["allowedTCPPorts"].as_array().expect("a list");
    let ports: BTreeSet<_> = ports.iter().filter_map(Value::as_u64).collect();
    assert_eq!(ports, [22, 7000, 20_000, 20_001, 20_002].into());
    let chrony = metal["services"]["chrony"]["extraConfig"].as_str().expect("a text");
    assert!(chrony.starts_with("server 0.pool.ntp.org iburst\nserver 1.pool.ntp.org iburst\n"), "{chrony}");
    assert_eq!(metal["environment"]["systemPackages"], json!(["/nix/store/htop", "/nix/store/requests"]));
    assert_eq!(metal["services"]["openssh"]["settings"]["PermitRootLogin"], "prohibit-password");
    assert_eq!(metal["boot"]["loader"]["grub"]["device"], "/dev/sda", "the user's own module is there");
    assert_eq!(metal["virtualisation"]["podman"].get("enable"), None, "there is no container on it");

    let other = nix.node("metal-2");
    assert_eq!(other["virtualisation"]["podman"]["enable"], true);
    assert_eq!(other["services"].get("chrony"), None, "it has no base");
}

#[test]
fn endpoints_of_used_services_are_in_etc() {
    let nix = Nix::of(&emitted(Target::Nix));
    let config = nix.node("metal-1");
    let files = &config["environment"]["etc"];
    assert_eq!(keys(files), ["icefield/endpoints/api.json", "icefield/endpoints/store.json"].into());
    let source = files["icefield/endpoints/store.json"]["source"].as_str().expect("a path");
    let text = std::fs::read_to_string(source).expect("the file is there");
    let endpoints: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(endpoints, json!([{"index": 0, "node": "metal-2", "address": "10.0.0.12", "ports": {"redis": 6379}}]));
}

#[test]
fn modules_and_guests_know_their_replica() {
    let nix = Nix::of(&emitted(Target::Nix));
    let config = nix.node("metal-2");
    let container = &config["containers"]["grafana-0"];
    assert_eq!(container["forwardPorts"], json!([{"containerPort": 80, "hostPort": 3000, "protocol": "tcp"}]));
    assert_eq!(container["config"]["systemd"]["globalEnvironment"]["PORT_HTTP"], "80");
    let guest = &config["microvm"]["vms"]["vault-0"]["config"];
    assert_eq!(guest["microvm"]["vcpu"], 2);
    assert_eq!(guest["microvm"]["mem"], 600);
    assert_eq!(guest["microvm"]["forwardPorts"], json!([{"guest": {"port": 20_001}, "host": {"port": 20_001}}]));
    assert_eq!(guest["systemd"]["globalEnvironment"]["LEVEL"], "100%%");
    assert_eq!(guest["systemd"]["globalEnvironment"]["PORT_API"], "20001");
    let keys_directory = "/var/lib/icefield/volumes/vault-0/keys";
    assert_eq!(guest["systemd"]["globalEnvironment"]["VOLUME_KEYS"], keys_directory);
    assert_eq!(
        guest["microvm"]["shares"],
        json!([{"proto": "virtiofs", "tag": "volume-0", "source": keys_directory, "mountPoint": keys_directory}])
    );
    assert_eq!(config["systemd"]["tmpfiles"]["rules"], json!([format!("d {keys_directory} 0700 - - -")]));
    let mac = guest["microvm"]["interfaces"][0]["mac"].as_str().expect("a text");
    assert!(mac.starts_with("02:") && mac.split(':').count() == 6 && mac.len() == 17, "{mac}");
    assert_eq!(keys(&guest["environment"]["etc"]), ["icefield/endpoints/store.json"].into());
    assert!(guest["imports"][0].as_str().expect("a path").ends_with("/services/vault/vault.nix"));
}

/// The functions of nixpkgs that the flake uses. The "system" of a node is the list of its files.
const LIB: &str = r#"{
  hasSuffix = s: t: builtins.match ".*${builtins.replaceStrings [ "." ] [ "[.]" ] s}" t != null;
  removeSuffix = s: t: builtins.substring 0 (builtins.stringLength t - builtins.stringLength s) t;
  genAttrs = names: f: builtins.listToAttrs (map (name: { inherit name; value = f name; }) names);
  importJSON = file: builtins.fromJSON (builtins.readFile file);
  nixosSystem = { specialArgs, modules }: map toString modules;
}"#;

#[test]
fn the_flake_has_a_system_for_each_node() {
    let nix = Nix::of(&emitted(Target::Nix));
    let systems = nix.evaluate(&format!(
        "let nixpkgs.lib = {LIB}; in (import ./flake.nix).outputs {{ self = {{ }}; inherit nixpkgs; }}"
    ));
    let nodes = &systems["nixosConfigurations"];
    assert_eq!(keys(nodes), ["metal-1", "metal-2", "workers-1", "workers-2"].into());
    let expected = nix.path().join("nodes/metal-1.nix");
    assert_eq!(nodes["metal-1"], json!([expected.to_str().expect("a path in UTF-8")]));
}

#[test]
fn a_node_can_start_from_a_configuration_of_a_flake() {
    let mut spec = Spec::empty(name("c"));
    for (base, declared) in [("plain", json!({})), ("web", json!({"flake": "github:me/infra#web.example"}))] {
        spec.bases.insert(name(base), serde_json::from_value(declared).expect("a base"));
        let node = json!({"machine": {"base": base, "cpu": "1", "memory": "1GiB"}});
        spec.nodes.insert(name(&format!("n-{base}")), serde_json::from_value(node).expect("a node"));
    }
    let emit = |spec: &Spec| {
        let fleet = Fleet { spec, units: &BTreeMap::new(), addresses: &BTreeMap::new() };
        emit(Target::Nix, spec, &compile(&fleet, &Placement::default()))
    };
    let tree = emit(&spec).expect("it can be written");
    let nix = Nix::of(&tree);
    let systems = nix.evaluate(&format!(
        r#"let
                  nixpkgs.lib = {LIB};
                  github-me-infra.nixosConfigurations."web.example" = {{
                    _module.specialArgs.inputs.disko = "theirs";
                    extendModules = {{ modules, specialArgs }}: {{
                      extended = map toString modules;
                      inputs = builtins.attrNames specialArgs.inputs;
                    }};
                  }};
                in (import ./flake.nix).outputs {{ self = {{ }}; inherit nixpkgs github-me-infra; }}"#
    ));
    let nodes = &systems["nixosConfigurations"];
    let file = |node: &str| json!([nix.path().join(format!("nodes/{node}.nix"))]);
    assert_eq!(nodes["n-plain"], file("n-plain"));
    assert_eq!(nodes["n-web"]["extended"], file("n-web"));
    assert_eq!(nodes["n-web"]["inputs"], json!(["disko", "github-me-infra", "nixpkgs", "self"]));
    let base = spec.bases.get_mut("web").expect("a base");
    base.flake = Some(".#web".into());
    let error = emit(&spec).expect_err("a flake that is found only from beside it").to_string();
    assert!(error.contains("base web") && error.contains("absolute path"), "{error}");
}

#[test]
fn options_within_each_other_are_left_to_nixos_to_merge() {
    let mut spec = Spec::empty(name("c"));
    let base = json!({
        "packages": ["htop"],
        "nixos": {"a": {"x": 1}, "a.y": 2, "b.c": [1], "environment": {"systemPackages": []}, "environment.variables.EDITOR": "vi"},
    });
    spec.bases.insert(name("b"), serde_json::from_value(base).expect("a base"));
    let node = json!({"machine": {"base": "b", "cpu": "1", "memory": "1GiB"}});
    spec.nodes.insert(name("n"), serde_json::from_value(node).expect("a node"));
    let plans =
        compile(&Fleet { spec: &spec, units: &BTreeMap::new(), addresses: &BTreeMap::new() }, &Placement::default());
    let tree = emit(Target::Nix, &spec, &plans).expect("it can be written");
    let nix = Nix::of(&tree);
    let config = nix.node("n");
    assert_eq!(config["a"], json!({"x": 1, "y": 2}));
    assert_eq!(config["b"], json!({"c": [1]}));
    assert_eq!(config["environment"]["systemPackages"], json!(["/nix/store/htop"]));
    assert_eq!(config["environment"]["variables"], json!({"EDITOR": "vi"}));
}

/// The other tests use our own replacement for NixOS's module system. This test compares the replacement, and the
/// emitted modules, with the real one.
#[test]
#[ignore = "needs a checkout of nixpkgs in ICEFIELD_NIXPKGS"]
fn the_module_system_of_nixpkgs_agrees() {
    let nix = Nix::of(&emitted(Target::Nix));
    let nixpkgs = std::env::var("ICEFIELD_NIXPKGS").expect("ICEFIELD_NIXPKGS must be the absolute path of nixpkgs");
    for plan in plans(&shop(true)) {
        let by_nixpkgs =
            nix.evaluate(&format!("import ./test/evaluate.nix {{ node = \"{}\"; nixpkgs = {nixpkgs}; }}", plan.node));
        let ours = nix.node(plan.node.as_str());
        for path in ["systemd", "icefield", "networking", "microvm", "virtualisation", "services", "boot"] {
            // The order in which modules are merged is not specified.
            assert_eq!(sorted(&by_nixpkgs[path]), sorted(&ours[path]), "{path} of {}", plan.node);
        }
    }
}

fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            // NixOS gives each unit this option, even if nobody defines it.
            let defined = fields.iter().filter(|(name, field)| *name != "environment" || **field != json!({}));
            defined.map(|(name, field)| (name.clone(), sorted(field))).collect()
        }
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(sorted).collect();
            items.sort_by_key(Value::to_string);
            Value::from(items)
        }
        other => other.clone(),
    }
}
