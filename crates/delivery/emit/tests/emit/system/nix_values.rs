//! Checks with real Nix that arbitrary strings and options survive escaping.

use std::collections::BTreeMap;

use crate::common::nix::Nix;
use crate::common::unit_words::split;
use crate::common::{emit, name, one};
use icefield_emit::{Target, nix_string};
use icefield_spec::Spec;
use proptest::prelude::*;
use serde_json::{Value, json};

/// Generates strings that are hard to quote, because parts of them have a meaning in Nix, systemd or JSON.
fn hard_text() -> impl Strategy<Value = String> {
    let piece = prop_oneof![
        Just("${"),
        Just("''"),
        Just("$$"),
        Just("$"),
        Just("\\"),
        Just("\""),
        Just("'"),
        Just("%"),
        Just("%n"),
        Just("\n"),
        Just("\t"),
        Just("\r\n"),
        Just("}"),
        Just(";"),
        Just(" "),
        Just("#"),
        Just("/*"),
        Just("🧊"),
        Just("é"),
    ]
    .prop_map(str::to_owned);
    prop::collection::vec(prop_oneof![3 => piece, 1 => "[^\0]{0,5}"], 0..8).prop_map(|pieces| pieces.concat())
}

fn hard_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        prop_oneof![Just(i64::MIN), Just(i64::MAX), -3..3i64].prop_map(Value::from),
        any::<f64>().prop_filter("JSON has no such number", |float| float.is_finite()).prop_map(Value::from),
        (-1e3..1e3f64).prop_map(Value::from),
        hard_text().prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 60, 8, |inner| {
        let key = prop_oneof![hard_text(), Just("if".to_owned()), Just("or".to_owned()), "[a-z][a-z0-9_'-]{0,4}"];
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..8).prop_map(Value::from),
            prop::collection::btree_map(key, inner, 0..8).prop_map(|fields| json!(fields)),
        ]
    })
}

fn few(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, ..ProptestConfig::default() }
}

#[test]
fn any_option_is_what_the_user_wrote() {
    proptest!(few(48), |(values in prop::collection::vec(hard_value(), 1..12))| {
        let mut spec = Spec::empty(name("c"));
        let option: BTreeMap<String, Value> =
            values.iter().enumerate().map(|(at, value)| (format!("option.at.number{at}"), value.clone())).collect();
        let base = json!({"nixos": option});
        spec.bases.insert(name("b"), serde_json::from_value(base).expect("a base"));
        let tree = emit(Target::Nix, &spec, &[]).expect("JSON can be written in Nix");
        let text = tree.get("bases/b.nix").expect("the base is there");
        prop_assert!(rnix::Root::parse(text).errors().is_empty(), "{}", text);
        // Nix compares numbers exactly, but prints floats with only six digits. So the comparison is done in Nix.
        let nix = Nix::of(&tree);
        nix.write("expected.json", &serde_json::to_string(&values).expect("JSON"));
        let result = nix.evaluate(
            "let
              found = (import ./bases/b.nix { pkgs = { }; }).option.at;
              expected = builtins.fromJSON (builtins.readFile ./expected.json);
              at = n: found.\"number${toString n}\" == builtins.elemAt expected n;
            in builtins.genList at (builtins.length expected)",
        );
        prop_assert_eq!(result, Value::from(vec![true; values.len()]), "{}", text);
    });
}

#[test]
fn any_text_reaches_the_process() {
    let texts = || prop::collection::vec(hard_text(), 0..6);
    proptest!(few(48), |(values in texts(), arguments in texts())| {
        // systemd does not accept other control characters in variables.
        let allowed = |text: &String| text.chars().filter(|c| !c.is_ascii_control() || "\n\t".contains(*c)).collect();
        let env: BTreeMap<String, String> =
            values.iter().enumerate().map(|(at, text)| (format!("V{at}"), allowed(text))).collect();
        let (spec, plans) = one(&env, &arguments);
        let tree = emit(Target::Nix, &spec, &plans).expect("texts can be written");
        let config = Nix::of(&tree).node("n");
        let unit = &config["systemd"]["services"]["icefield-s@0"];
        let argv = split(unit["serviceConfig"]["ExecStart"].as_str().expect("a text"), true);
        prop_assert_eq!(&argv[2..], &arguments[..]);
        for (variable, text) in &env {
            prop_assert_eq!(&unit["environment"][variable], &Value::from(text.replace('%', "%%")));
        }
    });
}

#[test]
fn any_option_path_is_read_as_nix_reads_it() {
    proptest!(few(48), |(names in prop::collection::vec(hard_text(), 1..5))| {
        let path: Vec<String> = names.iter().map(|name| nix_string(name)).collect();
        let path = format!("option.{}", path.join("."));
        let mut spec = Spec::empty(name("c"));
        let base = json!({"nixos": {&path: "found"}});
        spec.bases.insert(name("b"), serde_json::from_value(base).expect("a base"));
        prop_assert!(spec.validate().is_empty(), "{:?}", spec.validate());
        let tree = emit(Target::Nix, &spec, &[]).expect("the path can be written in Nix");
        let nix = Nix::of(&tree);
        // Nix itself reads the path as the user has written it.
        let found = nix.evaluate(&format!("let module = import ./bases/b.nix {{ }}; in [ module.{path} (builtins.attrNames module) ]"));
        prop_assert_eq!(found, json!(["found", ["option"]]), "{}", tree.get("bases/b.nix").expect("the base is there"));
    });
}
