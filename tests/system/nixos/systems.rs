//! `apply` and `plan` of a base, for nodes with stores of their own and no binary cache.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use icefield_lab::require;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{assert_has, output};

const FILE: &str = r#"
cluster("shop")
base("std", nixpkgs = "./nixos.nix", modules = [nix_file("host.nix")], update = rolling(healthy_for = "100ms", deadline = "60s"))
node("n1", base = "std", cpu = 2, memory = "1GiB")
node("n2", base = "std", cpu = 2, memory = "1GiB")
"#;

fn declare(cluster: &LocalCluster, parts: &str) {
    let module =
        format!("{{ pkgs, ... }}: let package = name: pkgs.writeText name name; in {{ parts = {{ {parts} }}; }}");
    cluster.environment.write("shop/host.nix", &module);
}

#[test]
fn apply_builds_a_system_and_rolls_it_out_through_the_clusters_cache() {
    require::root();
    require::programs(&["nix", "unshare"]);
    let mut cluster = LocalCluster::start();
    cluster.environment.use_own_store();
    // This stands for a cache.nixos.org behind a firewall.
    let upstream = TcpListener::bind("127.0.0.1:0").unwrap();
    let substituters = format!("substituters = http://{}", upstream.local_addr().unwrap());
    cluster
        .environment
        .set("NIX_CONFIG", format!("sandbox = false\nbuild-users-group =\n{substituters}\nsubstitute = false\n"));
    cluster.environment.write("shop/nixos.nix", icefield_lab::NIXOS);
    cluster.environment.write("shop/icefield.star", FILE);
    cluster.nixos_agent("n1", &[]);
    cluster.nixos_agent("n2", &[]);
    cluster.wait_for_heartbeat(&["n1", "n2"]);
    let environment = &cluster.environment;
    let installed = || {
        ["n1", "n2"].map(|node| {
            let package = fs::read_link(environment.path(&format!("{node}-run/current-system/htop"))).unwrap();
            fs::read_to_string(environment.path(&format!("{node}-store")).join(package.file_name().unwrap())).unwrap()
        })
    };

    declare(&cluster, r#"htop = package "htop-3.3";"#);
    environment.write(
        "shop/icefield.star",
        &format!("{FILE}base('broken', modules = [nix_text('broken', '[')])\nnode('n3', base = 'broken')"),
    );
    environment.ok(["apply", "shop", "--yes", "--only", "base/std"]);
    environment.write("shop/icefield.star", FILE);
    assert_eq!(installed(), ["htop-3.3"; 2]);
    let first = fs::read_link(environment.path("n1-run/current-system")).unwrap();

    declare(&cluster, r#"htop = package "htop-3.4"; kernel = package "linux-6.12";"#);
    assert_has(&environment.run(["plan", "shop"]).stdout, &["htop", "3.3 → 3.4", "reboot", "kernel"]);

    declare(&cluster, "htop = pkgs.no-such-package;");
    let refused = environment.run(["apply", "shop", "--yes"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("no-such-package"), "{refused:#?}");

    declare(&cluster, r#"htop = package "htop-3.4"; failure = package "failure";"#);
    let failed = environment.run(["apply", "shop", "--yes"]);
    assert!(failed.code != Some(0) && !failed.stdout.contains("rollout complete"), "{failed:#?}");
    assert_eq!(installed(), ["htop-3.3"; 2]);

    declare(&cluster, r#"htop = package "htop-3.4";"#);
    environment.ok(["apply", "shop", "--yes"]);
    assert_eq!(installed(), ["htop-3.4"; 2]);

    // This is what `nixos-rebuild switch --rollback` does.
    let script = "ln -sfn system-1-link n1-profiles/system; ln -sfn $0 n1-run/current-system";
    output(Command::new("sh").args(["-ec", script]).arg(first).current_dir(environment.path("")));
    wait_for("the drift", || environment.run(["status"]).stdout.contains("n1 was switched manually"));
    environment.ok(["rollout", "retry", "base/std"]);
    environment.ok(["apply", "shop", "--yes"]);
    assert_eq!(installed(), ["htop-3.4"; 2]);
}
