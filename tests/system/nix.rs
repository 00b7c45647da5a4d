//! Services that the real Nix builds, and that run from their closures.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use icefield_lab::{SmallDisk, require, write_script};
use serde_json::Value;

use crate::common::{DevCluster, TestEnvironment, all_healthy, example, get, replicas};

/// A work directory with its own store, and a wrapper for `nix` that counts evaluations.
struct Shop {
    environment: TestEnvironment,
}

impl Shop {
    /// Creates the directory.
    fn new() -> Self {
        require::program("nix");
        let mut shop = Self { environment: TestEnvironment::new() };
        shop.environment.copy_example("nix", "");
        shop.environment.set("ICEFIELD_PROGRAM", "/bin/true");
        // An evaluation can write only to the directories of its store.
        let count = shop.environment.path("state/count");
        let script = format!(
            "#!/bin/sh\nfor word; do case $word in --file|eval|--expr) echo \"$*\" >>{}; break;; esac; done\nexec nix \"$@\"\n",
            count.display()
        );
        let counter = shop.environment.write("bin/nix", "");
        write_script(&counter, &script);
        shop.environment.set("ICEFIELD_NIX", counter.to_str().unwrap());
        let store = shop.store();
        shop.environment.set("ICEFIELD_NIX_STORE", store);
        shop.environment.set("NIX_CONFIG", CONFIG);
        shop
    }

    /// Changes the response of a service.
    fn write(&self, name: &str, status: u32, text: &str) {
        let program = fs::read_to_string(example("nix").join(format!("{name}/bin/{name}"))).unwrap();
        let before = format!("STATUS, TEXT = 200, b\"hello from {name}\\n\"");
        assert!(program.contains(&before));
        let after = format!("STATUS, TEXT = {status}, b\"{text}\\n\"");
        self.environment.write(&format!("{name}/bin/{name}"), &program.replace(&before, &after));
    }

    /// Returns the number of evaluations so far.
    fn evaluations(&self) -> usize {
        fs::read_to_string(self.environment.path("state/count")).unwrap_or_default().lines().count()
    }

    fn file(&self) -> std::path::PathBuf {
        self.environment.path("icefield.star")
    }

    /// Returns the services' names and the paths that they were built to.
    fn paths(report: &Value) -> Vec<(String, String)> {
        let built = report["built"].as_array().unwrap().iter();
        built.map(|one| (one["name"].as_str().unwrap().into(), one["path"].as_str().unwrap().into())).collect()
    }

    fn build(&self) -> Value {
        self.environment.json(["build", "--json", self.file().to_str().unwrap()])
    }
}

/// Returns the only replica of `service`.
fn replica<'a>(status: &'a Value, service: &str) -> &'a Value {
    let all = status["services"].as_array().unwrap();
    &all.iter().find(|one| one["name"] == service).unwrap()["replicas"][0]
}

fn url(status: &Value, service: &str) -> String {
    let replica = replica(status, service);
    let nodes = status["nodes"].as_array().unwrap();
    let address = nodes.iter().find(|node| node["name"] == replica["node"]).map(|node| node["address"].clone());
    format!("http://{}:{}/", address.unwrap_or_default().as_str().unwrap_or("none"), replica["ports"]["http"])
}

#[test]
fn evaluations_are_deduplicated_and_cached() {
    let shop = Shop::new();
    let first = shop.build();
    assert_eq!((first["evaluated"].as_u64(), shop.evaluations()), (Some(2), 2), "{first:#}");
    let again = shop.build();
    assert_eq!((again["known"].as_u64(), shop.evaluations()), (Some(2), 2), "{again:#}");
    assert_eq!(Shop::paths(&first), Shop::paths(&again));

    // A change of one service builds only that service.
    shop.write("web", 200, "changed");
    let changed = shop.build();
    assert_eq!((changed["evaluated"].as_u64(), shop.evaluations()), (Some(1), 3));
    let before = Shop::paths(&first);
    let after = Shop::paths(&changed);
    assert_eq!(before[0], after[0], "api is what it was");
    assert_ne!(before[1], after[1]);

    // A path that was garbage-collected is built again.
    let store = shop.environment.path("store");
    let web = &after[1].1;
    for root in walk(&shop.environment.path("home/nix/roots")) {
        fs::remove_file(root).unwrap();
    }
    let deleted = Command::new("nix-store")
        .args(["--delete", web])
        .env("NIX_CONFIG", CONFIG)
        .arg("--store")
        .arg(shop.store())
        .output();
    assert!(deleted.unwrap().status.success() && !Path::new(web).exists(), "{store:?}");
    assert_eq!(shop.build()["evaluated"], 1);
    assert!(Path::new(web).exists());

    assert!(Path::new(web).join("bin/web").exists());
}

const CONFIG: &str = "sandbox = false\nbuild-users-group =\nsubstitute = false\n";

impl Shop {
    fn store(&self) -> String {
        let at = |name: &str| self.environment.path(name).display().to_string();
        format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"))
    }
}

fn walk(directory: &Path) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let path = entry.path();
        if entry.file_type().unwrap().is_dir() { found.extend(walk(&path)) } else { found.push(path) }
    }
    found
}

/// Returns the store paths that the agents below `directory` protect from garbage collection.
fn gc_roots(directory: &Path) -> BTreeSet<std::path::PathBuf> {
    let links = walk(directory).into_iter().filter(|path| path.parent().unwrap().ends_with("closures"));
    links.filter_map(|link| fs::read_link(link).ok()).collect()
}

#[test]
fn node_show_matches_what_the_node_runs() {
    let shop = Shop::new();
    let file = shop.file();
    let refused = shop.environment.run(["compile", file.to_str().unwrap(), "--target", "nix", "--out", "out"]);
    assert!(refused.stderr.contains("not built yet; run `icefield build FILE --out SPEC`"), "{refused:#?}");
    shop.environment.ok(["build", file.to_str().unwrap(), "--out", "spec.json"]);
    let paths = Shop::paths(&shop.build());
    let evaluated = shop.evaluations();
    // A spec with store paths needs no further builds, whatever it is used for.
    for target in ["nix", "systemd"] {
        shop.environment.ok(["compile", "spec.json", "--target", target, "--out", target]);
    }
    shop.environment.ok(["build", "spec.json", "--json"]);
    assert_eq!(shop.environment.run(["plan", "spec.json", "--offline"]).code, Some(2));
    assert_eq!(shop.evaluations(), evaluated);

    let stand_in = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../delivery/emit/tests/nix");
    for name in ["evaluate.nix", "lib.nix"] {
        shop.environment.write(&format!("nix/test/{name}"), &fs::read_to_string(stand_in.join(name)).unwrap());
    }
    for (service, closure) in paths {
        let unit = format!("icefield-{service}@0");
        let of_systemd = walk(&shop.environment.path("systemd"));
        let file = of_systemd.iter().find(|path| path.ends_with(format!("{unit}.service"))).unwrap();
        let node = file.strip_prefix(shop.environment.path("systemd")).unwrap().iter().nth(1).unwrap();
        let text = fs::read_to_string(file).unwrap();
        assert!(text.contains(&format!("ExecStart={closure}/bin/{service} ")), "{text}");
        assert!(text.contains(&format!("PATH={closure}/bin:")), "{text}");
        let evaluated = Command::new("nix-instantiate")
            .args(["--eval", "--strict", "--json", "--store", &shop.store(), "--argstr", "node"])
            .arg(node)
            .arg(shop.environment.path("nix/test/evaluate.nix"))
            .env("NIX_CONFIG", CONFIG)
            .output()
            .unwrap();
        assert!(evaluated.status.success(), "{}", String::from_utf8_lossy(&evaluated.stderr));
        let config: Value = serde_json::from_slice(&evaluated.stdout).unwrap();
        let start = config["systemd"]["services"][&unit]["serviceConfig"]["ExecStart"].as_str().unwrap();
        assert!(start.starts_with(&format!("\"{closure}/bin/{service}\" ")), "{start}");
    }
}

const INFRA: &str = r#"{
  outputs = _: {
    nixosConfigurations = {
      web = import ./nixos.nix { system = "x86_64-linux"; modules = [ ./web.nix ]; };
      "DB.example" = import ./nixos.nix { system = "x86_64-linux"; modules = [ ]; };
      broken = throw "there is no such option";
    };
  };
}
"#;

#[test]
fn configurations_of_a_flake_become_nodes() {
    let shop = Shop::new();
    let environment = &shop.environment;
    let web = "{ networking.interfaces.eth0.ipv4.addresses = [ { address = \"10.0.0.1\"; } ]; }";
    environment.write("infra/web.nix", web);
    environment.write("infra/flake.nix", INFRA);
    environment.write("infra/nixos.nix", icefield_lab::NIXOS);
    let infra = environment.path("infra");
    let file = environment.path("fleet.star");
    let directory = infra.to_str().unwrap();
    let out = file.to_str().unwrap();
    let import = || environment.run(["import", directory, "--out", out, "--cpu", "2"]);

    let outcome = import();
    let printed = outcome.stderr;
    assert_eq!(outcome.code, Some(1), "{printed}");
    assert!(printed.contains("1 of 3 configurations could not be evaluated; they are skipped"), "{printed}");
    assert!(printed.contains("there is no such option"), "{printed}");
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("# \"broken\" is skipped"), "{text}");
    assert!(text.contains("base(\"web\", flake = \"./infra#web\")"), "{text}");
    assert!(
        text.contains("node(\"web\", base = \"web\", address = \"10.0.0.1\", cpu = 2, memory = \"1GiB\")"),
        "{text}"
    );
    let outcome = import();
    assert!(outcome.stderr.contains("cannot write"), "what is there is not overwritten: {outcome:?}");

    // `nixos-rebuild` would build the same paths.
    let build = || environment.json(["build", "--json", out]);
    let report = build();
    assert_eq!((report["evaluated"].as_u64(), report["built"].as_array().unwrap().len()), (Some(2), 2));
    let rebuilt = |configuration: &str| {
        let mut nix = Command::new("nix");
        nix.args([
            "--extra-experimental-features",
            "nix-command flakes",
            "--store",
            &shop.store(),
            "build",
            "--no-link",
        ]);
        nix.args(["--json", "--no-write-lock-file"]).env("NIX_CONFIG", CONFIG);
        nix.arg(format!("{directory}#nixosConfigurations.\"{configuration}\".config.system.build.toplevel"));
        let output = nix.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let built: Value = serde_json::from_slice(&output.stdout).unwrap();
        built[0]["outputs"]["out"].as_str().unwrap().to_owned()
    };
    let expected = [("db-example".to_owned(), rebuilt("DB.example")), ("web".to_owned(), rebuilt("web"))];
    assert_eq!(Shop::paths(&report), expected);

    // A base can extend a configuration of the flake. Changes of the flake's own files are noticed.
    fs::write(
        &file,
        text.replace("flake = \"./infra#web\"", "flake = \"./infra#web\", nixos = {\"boot.quiet\": True}"),
    )
    .unwrap();
    let report = build();
    assert_eq!((report["evaluated"].as_u64(), report["known"].as_u64()), (Some(1), Some(1)), "{report:#}");
    let path = Shop::paths(&report).pop().unwrap().1;
    let built = fs::read_to_string(format!("{path}/settings.json")).unwrap();
    assert!(built.contains("\"quiet\":true") && built.contains("10.0.0.1"), "{built}");
    environment.write("infra/web.nix", &web.replace("10.0.0.1", "10.0.0.7"));
    assert_eq!(build()["evaluated"].as_u64(), Some(2), "the whole flake goes in");
}

mod platforms {
    use super::*;

    #[test]
    fn dev_builds_serves_and_rolls_back() {
        let shop = Shop::new();
        // Agents keep old releases only while their disk has room, so the test needs its own.
        let disk = SmallDisk::mount(&shop.environment.path("home"), "1g");
        let cluster = DevCluster::start(&shop.environment, &shop.file(), None);
        let first = cluster.status();
        assert!(all_healthy(&first));
        for service in ["api", "web"] {
            assert_eq!(get(&url(&first, service)), Some(format!("hello from {service}\n")));
        }
        assert_eq!(shop.evaluations(), 2, "what was built for the check was not evaluated for the start");
        let pid = |status: &Value, service: &str| replica(status, service)["pid"].clone();
        let exe = fs::read(format!("/proc/{}/cmdline", pid(&first, "web"))).unwrap();
        assert!(String::from_utf8_lossy(&exe).contains("/store/"), "it runs from its closure");
        let data = Path::new(cluster.running()["data"].as_str().unwrap()).to_owned();
        let kept = gc_roots(&data.join("nodes"));
        assert_eq!(kept.len(), 2, "{kept:?}");

        // A change of one service builds and replaces only that service.
        shop.write("web", 200, "changed");
        let done =
            || shop.environment.run(["events", "-n", "60"]).stdout.matches("service web       rollout done").count();
        let changed = cluster.until("web is replaced", |status| {
            done() == 2 && all_healthy(status) && get(&url(status, "web")).as_deref() == Some("changed\n")
        });
        assert_eq!(shop.evaluations(), 3);
        assert_eq!(pid(&first, "api"), pid(&changed, "api"));
        let after = gc_roots(&data.join("nodes"));
        assert!(
            after.len() == 3 && kept.iter().all(|one| after.contains(one)),
            "for a way back without a fetch: {after:?}"
        );

        // If a service does not build, everything stays as it was.
        let good = shop.environment.path("web.nix");
        let text = fs::read_to_string(&good).unwrap();
        fs::write(&good, text.replace("./web", "./no-such-thing")).unwrap();
        let log = shop.environment.path("home");
        cluster.until("dev has said so", |_| {
            let logs = walk(&log).into_iter().filter(|path| path.ends_with("dev.log"));
            let printed: String = logs.map(|log| fs::read_to_string(log).unwrap()).collect();
            printed.contains("no-such-thing") && printed.contains("the cluster is unchanged")
        });
        assert_eq!(pid(&changed, "web"), pid(&cluster.status(), "web"));

        fs::write(&good, text).unwrap();

        // A service that builds but is not healthy is rolled back.
        shop.write("web", 500, "ill");
        let evaluated = shop.evaluations();
        cluster.until("the rollout has failed and gone back", |_| {
            let events = shop.environment.run(["events", "-n", "60"]).stdout;
            shop.evaluations() > evaluated && events.contains("rolled back")
        });
        let back = cluster.until("web is as it was", |status| {
            all_healthy(status) && get(&url(status, "web")).as_deref() == Some("changed\n")
        });

        // Moving a replica needs neither an evaluation nor a build.
        let evaluated = shop.evaluations();
        let node = replicas(&back)[0]["node"].as_str().unwrap().to_owned();
        disk.occupy(880 << 20);
        shop.environment.ok(["dev", "kill-node", &node]);
        let moved = cluster.until("all runs on the other node", |status| {
            all_healthy(status) && replicas(status).iter().all(|replica| replica["node"] != node.as_str())
        });
        assert_eq!(shop.evaluations(), evaluated);

        // Under disk pressure, that node keeps only the two releases that run.
        let survivor = data.join("nodes").join(replicas(&moved)[0]["node"].as_str().unwrap());
        cluster.until("old releases are collected", |_| gc_roots(&survivor).len() == 2);
        cluster.stop();
    }
}
