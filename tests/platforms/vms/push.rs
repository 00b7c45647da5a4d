//! The machines of a flake, deployed by `git push`.

use std::fs;

use icefield_lab::TestKernel;

use super::microvms::cache;
use crate::common::git::{NIX_IN_SANDBOX, Pusher, example_flake, nixpkgs};
use crate::common::{TestEnvironment, assert_has, example};

#[test]
fn four_branches_of_one_push_are_four_machines_with_the_operators_module() {
    icefield_lab::require::programs(&["qemu-system-x86_64", "nix"]);
    let mut environment = TestEnvironment::new();
    environment.use_own_store();
    environment.set("NIX_CONFIG", NIX_IN_SANDBOX);
    environment.set("ICEFIELD_NO_KVM", "1");
    let TestKernel { kernel, initrd } = TestKernel::generic(cache());
    let nixpkgs = nixpkgs(&environment, &fs::read(kernel).unwrap(), &fs::read(initrd).unwrap());
    environment.write("fleet/guests.nix", "{ users.motd = \"customised\"; }");
    let fleet = "cluster(\"sky\")\npool(\"host\", count = 2, cpu = 4, memory = \"4GiB\")\n\
                 push(customise = nix_file(\"guests.nix\"), vm_memory = \"256MiB\")\n";
    let fleet = environment.write("fleet/icefield.star", fleet).display().to_string();
    let mut anna = Pusher::new(&environment, "anna");
    let cluster = anna.start_dev(&environment, &[&fleet, "--servers", "1", "--nixpkgs", &nixpkgs]);
    let commit = |settings: &str| anna.commit(&[("flake.nix", &example_flake(&nixpkgs)), ("icefield.json", settings)]);
    commit(&fs::read_to_string(example("flake/icefield.json")).unwrap());
    let said = anna.push("example", "HEAD:skytest1 HEAD:skytest2 HEAD:skytest3 HEAD:skytest4");
    for name in ["skytest1", "skytest2", "skytest3", "skytest4"] {
        assert!(said.contains(&format!("example/{name}: ssh at")), "{said}");
        let log = anna.ssh(&[], &format!("logs example/{name}")).stdout;
        assert!(log.contains(&format!("{name} customised")), "{log}");
    }
    let log = |name: &str| anna.ssh(&[], &format!("logs example/{name}")).stdout;
    assert_has(&log("skytest1"), &["boot 1: 2 CPUs, 8GiB"]);
    assert_has(&log("skytest2"), &["boot 1: 1 CPUs, 4GiB"]);
    assert!(!log("skytest4").contains("boot 1"));

    for (settings, reason) in [
        (r#"{"disk": "1GiB"}"#, "cannot shrink from 4GiB to 1GiB"),
        (r#"{"ram": "1GiB"}"#, "unknown field `ram`"),
        (r#"{"storage": "ceph"}"#, "needs push(vm_pool"),
        (r#"{"storage": "ephemeral"}"#, "would start without it"),
    ] {
        commit(&format!(r#"{{"skytest2": {settings}}}"#));
        anna.refused("example", "HEAD:skytest2", reason);
    }
    commit(r#"{"skytest2": {"disk": "5GiB", "backup": {"schedule": "0 4 * * *", "keep": {"daily": 3}}}}"#);
    anna.push("example", "HEAD:skytest2");
    assert_has(&log("skytest2"), &["boot 2: 1 CPUs, 5GiB"]);

    anna.push("example", ":skytest4");
    assert_eq!(cluster.status()["services"].as_array().unwrap().len(), 3);
    cluster.stop();
}
