use std::fs;
use std::process::Command;

use serde_json::json;

use crate::project::{Project, spec};

#[test]
fn a_base_is_built_once_for_each_nixpkgs() {
    let mut project = Project::new();
    project.write("nixpkgs/nixos/lib/eval-config.nix", icefield_lab::NIXOS);
    project.write("other.nix", icefield_lab::NIXOS);
    // A base is a complete system, for all nodes that use it.
    let base =
        json!({"std": {"nixos": {"networking.useDHCP": true}, "modules": [{"name": "a", "text": "{ x = 1; }"}]}});
    let build = project.build(&mut spec(&json!({}), &base)).unwrap();
    assert!(build.failed.is_empty(), "{:?}", build.failed);
    let system = fs::read_to_string(format!("{}/settings.json", build.built[0].path)).unwrap();
    assert!(system.contains("\"useDHCP\":true") && system.contains("\"x\":1"), "{system}");
    assert_eq!(project.build(&mut spec(&json!({}), &base)).unwrap().cached, 1);
    project.nixpkgs = "./other.nix".into();
    assert_eq!(project.build(&mut spec(&json!({}), &base)).unwrap().cached, 0, "another nixpkgs is another input");
}

#[test]
fn a_guest_keeps_the_host_name_of_its_configuration() {
    icefield_lab::require::program("nix-instantiate");
    let last_command = |name: &str| {
        let script = format!(
            r#"(import ../../../nix/guest.nix {{ hasStoreDisk = false; isPersistent = true; }} {{
                config.networking.hostName = "{name}";
                lib.optionalString = condition: text: if condition then text else "";
                pkgs.runtimeShell = "sh";
                modulesPath = null;
            }}).systemd.services.icefield-setup.script"#
        );
        let arguments = ["--eval", "--json", "--store", "dummy://", "--expr", &script];
        let output = Command::new("nix-instantiate").args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice::<String>(&output.stdout).unwrap().lines().last().unwrap().to_owned()
    };
    assert_eq!(last_command("mail"), "echo mail > /proc/sys/kernel/hostname");
    assert_eq!(last_command(""), "sh /run/icefield-tools/guest setup");
}
