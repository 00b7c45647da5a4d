//! Checks that the examples in the documentation work.

use crate::common::{rendered, run};
use icefield_lang::docs;

const PRELUDE: &str = "
node(\"surroundings\", cpu = 1, memory = \"1GiB\", labels = {\"zone\": \"a\", \"disk\": \"ssd\", \"generation\": \"3\"},
    resources = {\"gpu\": 1, \"disk\": \"1TiB\"}, taints = [\"gpu\"])
service(\"db\", run = exec([\"true\"]))
service(\"batch\", run = exec([\"true\"]))
service(\"front\", run = exec([\"true\"]), ports = {\"http\": dynamic()}, metrics = http(\"/metrics\", port = \"http\"))
switch(\"hall\", ports = [\"swp1\", \"swp2\", \"swp3\"])
[(device(name), link(name + \":eth1\", \"hall:\" + port)) for name, port in [(\"plc\", \"swp1\"), (\"press\", \"swp2\")]]
# file: base.nix
{ }
# file: web.nix
{ }
# file: guest.nix
{ }
# file: nginx.conf.j2
listen {{ ports.http }};
";

fn works(name: &str, text: &str) {
    let cluster = if name == "cluster" { "" } else { "cluster(\"c\")\n" };
    let base = if name == "base" { "" } else { "base(\"std\")\n" };
    let namespace = if name == "namespace" { "" } else { "namespace(\"team-a\")\n" };
    let has_job = text.contains("job(\"migrate\", run");
    let job = if has_job { "" } else { "job(\"migrate\", run = exec([\"true\"]))\n" };
    let mesh = if name == "allow" && !text.contains("mesh()") { "mesh()\n" } else { "" };
    let evaluation = run(&format!("{cluster}{base}{namespace}{job}{mesh}{text}{PRELUDE}"), &[]);
    assert!(evaluation.spec.is_some() && evaluation.diagnostics.is_empty(), "{}", rendered(&evaluation));
}

#[test]
fn every_example_works() {
    let service = docs().into_iter().find(|function| function.name == "service").unwrap();
    for function in docs() {
        let argument = function.example.split_once(" = ").map(|(name, _)| name);
        let argument = service.parameters.iter().find(|parameter| argument == Some(parameter.name));
        match argument.map(|parameter| parameter.name) {
            Some("ports") => {
                works(function.name, &format!("service(\"web\", run = exec([\"true\"]), {})", function.example))
            }
            Some("store") => {
                let rest = "replicas = 3, volumes = {\"data\": volume()}";
                works(function.name, &format!("service(\"kv\", run = exec([\"true\"]), {rest}, {})", function.example));
            }
            Some(_) => {
                let ports = "ports = {\"http\": dynamic(), \"redis\": dynamic(), \"pg\": dynamic()}";
                works(
                    function.name,
                    &format!("service(\"web\", run = exec([\"true\"]), {ports}, {})", function.example),
                );
            }
            None => works(function.name, function.example),
        }
    }
}

#[test]
fn every_parameter_takes_what_it_says_it_takes() {
    // Some parameters exclude each other. A daemon has neither a number of replicas nor a spread, and cannot be a
    // singleton or a gang. A flake brings its own nixpkgs. A gateway in a namespace cannot use acme(). A headless service has
    // no virtual ports, only a container has env_secrets, and only a writable bind has backups. The others are two ways to say the same.
    let excluded: [&[&str]; 2] = [
        &["daemon", "percent", "manual_promotion", "flake", "headless"],
        &["replicas", "spread", "singleton", "gang", "count", "bake_time", "nixpkgs", "virtual_ports", "store"],
    ];
    for function in docs() {
        for excluded in excluded {
            let is_excluded = |name| match (function.name, name) {
                ("pool", "count") | ("store", _) => false,
                // Untrusted code gets no grant that trusts it with the nodes.
                ("namespace", "host_processes" | "host_network" | "ports" | "privileged") => {
                    !excluded.contains(&"daemon")
                }
                // Neither a daemon nor a replicated store can have one.
                ("service", "standby") => true,
                ("bind", "read_only") | ("namespace", "isolation") => excluded.contains(&"daemon"),
                ("bind", "backup") => !excluded.contains(&"daemon"),
                ("base", "root" | "unmanaged") | ("gateway", "namespace") | ("pool", "join") | (_, "env_secrets") => {
                    true
                }
                _ => excluded.contains(&name),
            };
            let given = function.parameters.iter().filter(|parameter| !is_excluded(parameter.name));
            let arguments: Vec<String> =
                given.map(|parameter| format!("{} = {}", parameter.name, parameter.kind)).collect();
            works(function.name, &format!("x = {}({})", function.name, arguments.join(", ")));
        }
    }
    works(
        "service",
        r#"x = service("s", run = exec(["s"]), volumes = {"d": volume()}, standby = standby(max_loss = "1m"))"#,
    );
    works("base", r#"x = base("std", unmanaged = True)"#);
    // A root excludes all other settings.
    works("base", r#"x = base("std", root = "debian.tar")"#);
}

#[test]
fn every_default_means_the_same_as_nothing() {
    for function in docs() {
        let with = |defaults: bool| {
            let arguments = function.parameters.iter().filter_map(|parameter| match parameter.default {
                None => Some(format!("{} = {}", parameter.name, parameter.kind)),
                // Without `run`, the call only refers to a job. Without a cloud, a pool needs its size.
                Some(_)
                    if matches!(
                        (function.name, parameter.name),
                        ("job", "run") | ("gateway", "domain") | ("dump", "restore") | ("pool", "cpu" | "memory")
                    ) =>
                {
                    Some(format!("{} = {}", parameter.name, parameter.kind))
                }
                Some(default) if defaults && default != "…" => Some(format!("{} = {default}", parameter.name)),
                Some(_) => None,
            });
            let arguments: Vec<String> = arguments.collect();
            let call = format!("{}({})", function.name, arguments.join(", "));
            let used = match function.name {
                "http" | "tcp" | "command" => {
                    format!("service(\"web\", run = exec([\"true\"]), ports = {{\"http\": 1}}, health = {call})")
                }
                "prefer" | "spread" => {
                    format!("service(\"web\", run = exec([\"true\"]), {} = [{call}])", function.name)
                }
                "rolling" | "canary" | "blue_green" => {
                    format!("service(\"web\", run = exec([\"true\"]), update = {call})")
                }
                "near" => format!("service(\"web\", run = exec([\"true\"]), affinity = [{call}])"),
                "volume" => format!("service(\"web\", run = exec([\"true\"]), volumes = {{\"data\": {call}}})"),
                "backup" => {
                    format!("job(\"j\", run = exec([\"true\"]), volumes = {{\"data\": volume(backup = {call})}})")
                }
                "balance" => format!("placement(balance = [{call}])"),
                "cron" => format!("job(\"report\", run = exec([\"true\"]), schedule = {call})"),
                "allow" => format!("mesh()\n{call}"),
                "container" => format!("service(\"web\", run = {call})"),
                _ => call,
            };
            let cluster = if function.name == "cluster" { "" } else { "cluster(\"c\")\n" };
            let evaluation = run(&format!("{cluster}{used}{PRELUDE}"), &[]);
            (rendered(&evaluation), evaluation.spec)
        };
        assert_eq!(with(true), with(false), "{}", function.name);
    }
}

#[test]
fn the_reference_reads_well() {
    let mut text = String::new();
    for function in docs() {
        text += &format!("{}\n    {}\n", function.signature(), function.summary);
        for parameter in function.parameters {
            text += &format!("    {}: {} (like {})\n", parameter.name, parameter.summary, parameter.kind);
        }
        text += &format!("    {}\n\n", function.example.replace('\n', "\n    "));
    }
    insta::assert_snapshot!(text);
}
