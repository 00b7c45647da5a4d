use std::fs;
use std::path::Path;

use icefield_lang::{DirectoryLoader, Limits, evaluate};
use icefield_spec::Spec;
use proptest::prelude::*;

use super::*;
use crate::manifests::{Options, compile};

/// Returns the name and the text of each set of manifests.
fn sets() -> Vec<(String, String)> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/import/fixtures"))
        .unwrap()
        .map(|file| file.unwrap().path());
    files
        .map(|file| (file.file_stem().unwrap().to_str().unwrap().to_owned(), fs::read_to_string(&file).unwrap()))
        .collect()
}

fn evaluated(starlark: &str) -> Spec {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("icefield.star"), starlark).unwrap();
    let evaluation = evaluate(
        "icefield.star",
        &DirectoryLoader::new(directory.path(), 1 << 20),
        &BTreeMap::new(),
        &Limits::default(),
    );
    evaluation.spec.unwrap_or_else(|| panic!("{starlark}\n{:#?}", evaluation.diagnostics))
}

#[test]
fn the_fixtures_import_as_valid_specs_that_compile_back() {
    assert_eq!(sets().len(), 10);
    for (name, text) in sets() {
        let starlark = convert(&[text], &name, None).unwrap().starlark;
        assert!(!starlark.contains("hunter2") && !starlark.contains("aHVudGVyMg"), "{name} shows a secret");
        let spec = evaluated(&starlark).resolve();
        compile(&spec, &Options::new("1.34".parse().unwrap(), spec.cluster.clone())).unwrap();
        insta::assert_snapshot!(name, starlark);
    }
}

#[test]
fn the_pause_before_a_stop_is_taken_out_of_the_grace_period() {
    let container = "{image: a, lifecycle: {preStop: {exec: {command: [sleep, '15']}}}}";
    let pod = format!("{{spec: {{terminationGracePeriodSeconds: 60, containers: [{container}]}}}}");
    let deployment = format!("{{kind: Deployment, metadata: {{name: a}}, spec: {{template: {pod}}}}}");
    let starlark = convert(&[deployment], "a", None).unwrap().starlark;
    assert!(starlark.contains(r#"drain = "15s""#) && starlark.contains(r#"stop_grace = "45s""#), "{starlark}");
}

#[test]
fn references_that_double_a_value_end() {
    let variables: String = (1..200).map(|n| format!("{{name: V{n}, value: '$(V{0})$(V{0})'}},", n - 1)).collect();
    let pod = format!(
        "{{kind: Pod, metadata: {{name: a}}, spec: {{containers: [{{image: a, env: [{{name: V0, value: x}}, {variables}]}}]}}}}"
    );
    assert!(convert(&[pod], "a", None).map_or(true, |conversion| conversion.starlark.len() < MAX_INPUT_SIZE));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_text_arrives_as_it_was(text in r#"([a-z"\\$(){}'# \n\t\r]|"""|ü){0,30}"#) {
        let quoted = quote(&text);
        let manifests = format!("
kind: ConfigMap
metadata: {{name: c}}
data: {{f: {quoted}}}
---
kind: Pod
metadata: {{name: a}}
spec:
  volumes: [{{name: v, configMap: {{name: c}}}}]
  containers: [{{image: a, envFrom: [{{configMapRef: {{name: c}}}}], volumeMounts: [{{name: v, mountPath: /c}}]}}]");
        let spec = evaluated(&convert(&[manifests], "a", None).unwrap().starlark);
        let unit = &spec.services["a"].unit;
        prop_assert_eq!(&unit.files["/c/f"].content, &icefield_spec::FileContent::Text { text: text.clone() });
        prop_assert_eq!(icefield_spec::expand(&unit.env["f"], &|_| None).unwrap(), text);
    }

    #[test]
    fn damaged_manifests_end_without_a_panic(set in 0..10_usize, changes in prop::collection::vec((any::<prop::sample::Index>(), "[-0-9a-zü/$]{0,12}|\\[\\]|\\{\\}"), 1..8)) {
        let mut lines: Vec<String> = sets()[set].1.lines().map(str::to_owned).collect();
        for (index, value) in changes {
            let line = index.get_mut(&mut lines);
            *line = line.rsplit_once(": ").map_or(line.clone(), |(key, _)| format!("{key}: {value}"));
        }
        let _ = convert(&[lines.join("\n")], "a", None);
    }
}
