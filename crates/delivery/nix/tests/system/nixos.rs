use std::fs;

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
