use std::fs;

use serde_json::{Value, json};

use crate::project::{Project, spec};

/// A replacement for the parts of NixOS that a service uses, with the same structure.
const EVAL_CONFIG: &str = r#"{ system, modules }:
let
  merge = a: b: a // builtins.mapAttrs (n: v: if a ? ${n} && builtins.isAttrs v && builtins.isAttrs a.${n} && !(v ? type) then merge a.${n} v else v) b;
  load = module: let value = import module; in if builtins.isFunction value then value { inherit config; pkgs = { }; lib = { }; } else value;
  flat = module: let value = load module; in builtins.foldl' merge (removeAttrs value [ "imports" ]) (map flat (value.imports or [ ]));
  machine = { boot.kernelParams = [ "quiet" ]; systemd.units."firewall.service".text = "[Service]"; environment.etc."hosts".text = "x"; };
  set = builtins.foldl' merge machine (map flat modules);
  write = name: text: derivation {
    inherit name system text;
    builder = "/bin/sh";
    args = [ "-c" "PATH=/bin:/usr/bin; mkdir $out; printf %s \"$text\" > $out/$name" ];
  };
  config = set // {
    systemd.units = builtins.mapAttrs (name: unit: unit // { unit = write name unit.text; }) (set.systemd.units or { });
    environment.etc = builtins.mapAttrs (name: file: { source = "${write "etc" file.text}/etc"; }) (set.environment.etc or { });
    system.build.toplevel = write "nixos-system" (builtins.toJSON (removeAttrs set [ "systemd" ]));
  };
in
{ inherit config; }
"#;

#[test]
fn nixos_modules_give_their_units_users_and_files() {
    let mut project = Project::new();
    project.write("nixpkgs/nixos/lib/eval-config.nix", EVAL_CONFIG);
    project.write("other.nix", EVAL_CONFIG);
    let module = |text: &str| json!({"kind": "nixos", "modules": [{"name": "web", "text": text}]});
    let good = r#"{ ... }: {
      systemd.units."web.service" = { text = "[Service]\nExecStart=/bin/web\n"; wantedBy = [ "multi-user.target" ]; };
      systemd.units."helper.service".text = "[Service]\nExecStart=/bin/helper\n";
      systemd.units."off.service" = { text = "[Service]\nExecStart=/bin/off\n"; enable = false; wantedBy = [ "x.target" ]; };
      users.users.web = { uid = 400; isSystemUser = true; };
      environment.etc."web.conf".text = "port = 80";
    }"#;
    let path = project.service(module(good)).unwrap();
    let tree: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    let unit = tree["units"]["web.service"]["path"].as_str().unwrap();
    assert!(fs::read_to_string(unit).unwrap().contains("ExecStart=/bin/web"), "{tree:#}");
    assert_eq!(
        (&tree["units"]["web.service"]["wanted"], &tree["units"]["helper.service"]["wanted"]),
        (&json!(true), &json!(false))
    );
    assert_eq!((tree["units"].as_object().unwrap().len(), tree["etc"].as_object().unwrap().len()), (2, 1), "{tree:#}");
    assert_eq!(tree["users"]["web"]["uid"], 400);
    assert_eq!(fs::read_to_string(tree["etc"]["web.conf"].as_str().unwrap()).unwrap(), "port = 80");

    let error =
        project.service(module("{ boot.kernelParams = [ \"nosmt\" ]; fileSystems.\"/\".device = \"/dev/x\"; }"));
    let error = error.unwrap_err();
    assert!(
        error.contains("sets boot.kernelParams, fileSystems") && error.contains("its place is in a base"),
        "{error}"
    );

    let error = project
        .service(module(r#"{ systemd.units."firewall.service".text = "y"; environment.etc."hosts".text = "y"; }"#));
    let error = error.unwrap_err();
    assert!(error.contains("changes /etc/hosts, firewall.service") && error.contains("in a base"), "{error}");

    // A base is a complete system, for all nodes that use it.
    let base =
        json!({"std": {"nixos": {"networking.useDHCP": true}, "modules": [{"name": "a", "text": "{ x = 1; }"}]}});
    let build = project.build(&mut spec(&json!({}), &base)).unwrap();
    assert!(build.failed.is_empty(), "{:?}", build.failed);
    let system = fs::read_to_string(format!("{}/nixos-system", build.built[0].path)).unwrap();
    assert!(system.contains("\"useDHCP\":true") && system.contains("\"x\":1"), "{system}");
    assert_eq!(project.build(&mut spec(&json!({}), &base)).unwrap().cached, 1);
    project.nixpkgs = "./other.nix".into();
    assert_eq!(project.build(&mut spec(&json!({}), &base)).unwrap().cached, 0, "another nixpkgs is another input");
}
