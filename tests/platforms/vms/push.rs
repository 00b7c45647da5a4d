//! The machines of a flake, deployed by `git push`.

use std::fs;

use icefield_lab::TestKernel;

use super::microvms::cache;
use crate::common::TestEnvironment;
use crate::common::git::{NIX_IN_SANDBOX, Pusher, example_flake, nixpkgs};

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
    anna.commit(&[("flake.nix", &example_flake(&nixpkgs))]);
    let said = anna.push("example", "HEAD:skytest1 HEAD:skytest2 HEAD:skytest3 HEAD:skytest4");
    for name in ["skytest1", "skytest2", "skytest3", "skytest4"] {
        assert!(said.contains(&format!("example/{name}: ssh at")), "{said}");
        let log = anna.ssh(&[], &format!("logs example/{name}")).stdout;
        assert!(log.contains(&format!("{name} customised")), "{log}");
    }
    anna.push("example", ":skytest4");
    assert_eq!(cluster.status()["services"].as_array().unwrap().len(), 3);
    cluster.stop();
}
