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

/// Converts manifests that must have no blocking note.
fn imported(manifests: &str) -> Spec {
    let conversion = convert(&[manifests.into()], "a", None).unwrap();
    assert!(!conversion.notes.is_blocking(), "{}", conversion.notes);
    evaluated(&conversion.starlark)
}

/// Returns a Deployment, and a Service for its port 80. `pod` has the fields of the pod's spec.
fn app(namespace: &str, name: &str, pod: &str) -> String {
    let metadata = format!("metadata: {{namespace: {namespace}, name: {name}}}");
    let template = format!("{{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod}}}}}");
    format!(
        "{{kind: Deployment, {metadata}, spec: {{template: {template}}}}}\n---\n\
         {{kind: Service, {metadata}, spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}}}\n---\n"
    )
}

const PLAIN: &str = "containers: [{image: a}]";

fn rules(spec: &Spec, service: &str) -> Vec<String> {
    let (name, service) = spec.services.get_key_value(service).unwrap();
    service.allow.iter().map(|rule| rule.to_starlark(name)).collect()
}

#[test]
fn install_hooks_run_first_and_a_delete_hook_never() {
    let spec = imported(include_str!("cases/hooks.yaml"));
    let names =
        |after: &[icefield_spec::Dependency]| after.iter().map(|own| own.name().to_string()).collect::<Vec<_>>();
    assert_eq!(names(&spec.services["web"].after), ["migrate", "prepare"]);
    assert_eq!(names(&spec.jobs["prepare"].after), ["migrate"]);
    assert_eq!(spec.jobs.len(), 2);
}

#[test]
fn the_members_of_a_stateful_set_keep_their_names_and_ports() {
    let spec = imported(include_str!("cases/stateful-peers.yaml"));
    let ring = &spec.services["ring"];
    assert!(ring.dns.headless && ring.dns.aliases.contains("ring.default.svc.cluster.local"));
    assert_eq!(ring.unit.env["FIRST"], "ring-0.ring.default.svc.cluster.local");
    assert_eq!(ring.unit.env["MY_ADDRESS"], "${ICEFIELD_IP}");
    assert_eq!(ring.unit.ports.values().filter_map(|port| port.number()).collect::<Vec<_>>(), [16379, 6379]);
}

#[test]
fn updates_have_the_default_surge_of_kubernetes() {
    for (replicas, expected) in [(1, [1, 0]), (3, [1, 0]), (10, [3, 2])] {
        let text = include_str!("cases/update-has-a-gap.yaml")
            .replace("  template:", &format!("  replicas: {replicas}\n  template:"));
        let update = &imported(&text).services["web"].update;
        assert_eq!([update.max_surge, update.max_unavailable], expected);
    }
}

#[test]
fn a_call_from_another_namespace_is_allowed_besides_those_from_its_own() {
    let caller = app("b", "web", "containers: [{image: a, args: ['http://db.a/']}]");
    let spec = imported(&[app("a", "db", PLAIN), app("a", "tool", PLAIN), caller, app("b", "other", PLAIN)].concat());
    assert_eq!(rules(&spec, "a/db"), [r#"allow("a/tool", to = "a/db")"#, r#"allow("b/web", to = "a/db")"#]);
    assert!(rules(&spec, "a/tool").is_empty());
}

#[test]
fn network_policies_allow_only_their_peers_and_ports() {
    let policies = "
{kind: NetworkPolicy, metadata: {namespace: a, name: deny}, spec: {podSelector: {}}}
---
kind: NetworkPolicy
metadata: {namespace: a, name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
  - {from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 5432}]}
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: b}}
      podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [web]}]}";
    let apps =
        [("a", "db"), ("a", "web"), ("b", "web"), ("b", "backup")].map(|(namespace, name)| app(namespace, name, PLAIN));
    let spec = imported(&(apps.concat() + policies));
    assert_eq!(
        rules(&spec, "a/db"),
        [r#"allow("a/web", to = "a/db", port = "port-5432")"#, r#"allow("b/backup", to = "a/db")"#]
    );
    assert_eq!(rules(&spec, "a/web"), [r#"allow("a/web", to = "a/web")"#]);
    assert!(rules(&spec, "b/web").is_empty());
}

#[test]
fn a_pod_reserves_the_sum_of_its_containers_or_its_largest_init_step() {
    let pod = "initContainers: [{image: a, resources: {requests: {cpu: 2}, limits: {memory: 64Mi}}}], containers: [
        {image: a, resources: {requests: {cpu: 1, memory: 100Mi}, limits: {memory: 200Mi}}},
        {image: a, resources: {limits: {memory: 50Mi}}}]";
    let unit = &imported(&app("a", "web", pod)).services["web"].unit;
    assert_eq!(
        (unit.cpu.millis(), unit.memory, unit.max_memory()),
        (2000, Bytes::new(150 << 20), Some(Bytes::new(250 << 20)))
    );
}

#[test]
fn a_second_definition_is_reported_and_not_imported() {
    let conversion =
        convert(&[app("a", "web", PLAIN), app("a", "web", "containers: [{image: b}]")], "a", None).unwrap();
    assert_eq!(evaluated(&conversion.starlark).services.len(), 1);
    assert!(conversion.notes.section(Changed).contains("Deployment web: has several definitions"));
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
