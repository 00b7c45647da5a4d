use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::*;

struct FixtureDirectory(PathBuf);

impl ProjectFiles for FixtureDirectory {
    fn kind(&self, path: &str) -> ProjectEntry {
        match fs::metadata(self.0.join(path)) {
            Ok(found) if found.is_dir() => ProjectEntry::Directory,
            Ok(_) => ProjectEntry::File,
            Err(_) => ProjectEntry::Empty,
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.0.join(path)).ok()
    }
}

fn converted(text: &str) -> Result<String, ComposeError> {
    convert(text, "test", None, &FixtureDirectory("/nonexistent".into())).map(|conversion| conversion.starlark)
}

/// Returns Starlark source without its comments and the contents of its strings.
fn code(starlark: &str) -> String {
    let mut code = String::new();
    for line in starlark.lines().filter(|line| !line.starts_with('#')) {
        let line = line.replace("\\\\", "").replace("\\\"", "");
        assert_eq!(line.matches('"').count() % 2, 0, "{line}");
        code.extend(line.split('"').step_by(2));
    }
    code
}

#[test]
fn sample_projects_match_their_snapshots() {
    let projects = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/system/compose")).unwrap();
    for project in projects.map(Result::unwrap) {
        let name = project.file_name().into_string().unwrap();
        let files = FixtureDirectory(project.path());
        let starlark = convert(&files.read("compose.yaml").unwrap(), &name, None, &files).unwrap().starlark;
        insta::assert_snapshot!(name, starlark);
    }
}

#[test]
fn keys_are_converted_or_noted() {
    for (keys, expected) in [
        ("volumes: ['/var/log:/log:ro']", r#""/log": node_path("/var/log")"#),
        ("devices: [/dev/fuse]", r#"user = "root""#),
        ("network_mode: host, ports: ['81:8080']", r#"ports = {"http": 8080}"#),
        ("cap_add: [CAP_NET_ADMIN]", r#"capabilities = ["NET_ADMIN"]"#),
        ("ports: ['53:53/udp', '53:53']", r#"{"udp-53": "53/udp", "tcp-53": "53/tcp"}"#),
        ("ports: ['1-65535:1-65535']", "is skipped"),
        ("command: 'echo $$A ${B:-${C:-d}}'", r#"B = var("B", default = "d")"#),
        ("environment: ['A=${B:?needed}']", "-D B=VALUE"),
        ("mem_limit: 99999999999999999999g", "is not converted"),
        ("deploy: {placement: {constraints: [a]}}", "deploy.placement.constraints is not converted"),
        ("privileged: true", "privileged is not converted"),
    ] {
        let starlark = converted(&format!("services: {{a: {{image: b, {keys}}}}}")).unwrap();
        assert!(starlark.contains(expected), "{keys}: {starlark}");
    }
}

#[test]
fn a_built_image_is_shared_and_its_sources_are_not_mounted_over_it() {
    let directory = tempfile::tempdir().unwrap();
    let text =
        "services: {web: {build: ., image: shop, volumes: [/app/node_modules, '.:/app']}, worker: {image: shop}}";
    let starlark = |instructions: &str| {
        fs::write(directory.path().join("Dockerfile"), instructions).unwrap();
        convert(text, "test", None, &FixtureDirectory(directory.path().into())).unwrap().starlark
    };
    let copied = starlark("FROM node\nCOPY --chown=node . /app\n");
    assert_eq!(copied.matches(r#"container(dockerfile("."))"#).count(), 2, "{copied}");
    let mounted = starlark("FROM node\nCOPY --from=build . /app\n");
    assert!(
        mounted.contains(r#""/app": directory(".")"#) && mounted.contains("all files in . are uploaded to the cluster"),
        "{mounted}"
    );
}

#[test]
fn malicious_files_are_rejected() {
    let service = "services: {a: {image: b}}\n";
    let level = |n: usize| format!("a{}: &a{} [{}]\n", n + 1, n + 1, format!("*a{n},").repeat(9));
    let bomb = format!("{service}a0: &a0 x\n{}", (0..12).map(level).collect::<String>());
    let wide = format!("{service}a: &a {}\nb: [{}]", "x".repeat(500_000), "*a,".repeat(20_000));
    let deep = format!("{service}a: {}", "[".repeat(100_000));
    let nested = format!("{service}a: '{}{}'", "${A:-".repeat(10_000), "}".repeat(10_000));
    for text in [&bomb, &wide, &deep, &nested, "", "services: 3", "services: {a: {image: \"\\0\"}}"] {
        assert!(converted(text).is_err());
    }
}

#[test]
fn environment_files_have_quotes_and_comments() {
    let found = variables::assignments("# a=b\nexport A=1 # one\nB='$x'\nC=\"two\nlines\"\n");
    assert_eq!(found, [("A", "1"), ("B", "$$x"), ("C", "two\nlines")].map(|(a, b)| (a.to_owned(), b.to_owned())));
}

proptest! {
    #[test]
    fn no_text_becomes_code(parts in prop::collection::vec(r#"evil\(\)|["'\\\n\r#:/=é -]|\$\$|\$\{A:-evil\(\)"\}|80"#, 0..8)) {
        let text = "name: T\nT: 1\nconfigs: {T: {content: T}}\nsecrets: {T: {file: T}}\nservices:\n  ? T\n  : {image: T, T: 1, \
            build: {context: T, target: T, args: [T]}, command: T, entrypoint: [T], environment: {A: T, T: T}, user: T, \
            ports: [T], volumes: [T], tmpfs: T, secrets: [T], configs: [T], depends_on: [T], working_dir: T, restart: T, \
            cap_add: [T], devices: [T], ulimits: {T: 1}, profiles: [T], healthcheck: {test: T, interval: T}}";
        let hostile = parts.concat();
        variables::assignments(&hostile);
        let starlark = converted(&text.replace('T', &crate::starlark::quote(&hostile))).unwrap();
        prop_assert!(!code(&starlark).contains("evil") && !starlark.contains('\r'), "{starlark}");
    }
}
