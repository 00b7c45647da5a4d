use std::fs;
use std::path::{Path, PathBuf};

use icefield_lang::{DirectoryLoader, Limits};
use proptest::prelude::*;

use super::*;
use crate::notes::Severity::{Blocking, Changed, Info};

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

fn convert_directory(directory: &Path) -> Result<ComposeConversion, ComposeError> {
    let options = ComposeOptions { directory: directory.to_owned(), ..ComposeOptions::default() };
    convert(&options, &FixtureDirectory(directory.to_owned()))
}

/// A project in `/srv/test` that has only a Compose file.
struct SingleFile<'a>(&'a str);

impl ProjectFiles for SingleFile<'_> {
    fn kind(&self, path: &str) -> ProjectEntry {
        if path == "compose.yaml" { ProjectEntry::File } else { ProjectEntry::Empty }
    }

    fn read(&self, path: &str) -> Option<String> {
        (path == "compose.yaml").then(|| self.0.to_owned())
    }
}

fn converted(text: &str) -> Result<ComposeConversion, ComposeError> {
    convert(&ComposeOptions { directory: "/srv/test".into(), ..ComposeOptions::default() }, &SingleFile(text))
}

/// Converts a service `a` with these keys, next to two others that it can refer to.
fn service_with(keys: &str) -> ComposeConversion {
    let others = "b: {image: i, depends_on: [c], healthcheck: {test: x}}, c: {image: i, volumes: ['v:/v']}";
    let volumes = "v: {}, bind-data: {}, n: {driver_opts: {type: nfs, o: 'addr=nas,hard', device: ':/x'}}";
    converted(&format!("services: {{a: {{image: own, {keys}}}, {others}}}\nvolumes: {{{volumes}}}")).unwrap()
}

fn assert_evaluates(starlark: &str) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("icefield.star"), starlark).unwrap();
    let loader = DirectoryLoader::new(directory.path(), 1 << 20);
    let evaluation = icefield_lang::evaluate("icefield.star", &loader, &BTreeMap::new(), &Limits::default());
    let messages: String = evaluation.diagnostics.iter().map(|diagnostic| diagnostic.render(false)).collect();
    assert!(messages.is_empty(), "{messages}");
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
        let conversion = convert_directory(&project.path().canonicalize().unwrap()).unwrap();
        insta::assert_snapshot!(name, conversion.starlark(&conversion.name));
    }
}

#[test]
fn keys_become_valid_declarations() {
    for (keys, expected) in [
        ("volumes: ['/var/log:/log:ro', 'v:/v']", r#""/log": node_path("/var/log")"#),
        ("volumes: ['/srv/test/in:/in']", r#""/in": bind("in")"#),
        ("volumes: ['../out:/out', './in:/in']", r#"{"/out": bind("out"), "/in": bind("test/in")}"#),
        ("volumes: ['bind-data:/d:ro,nocopy']", r#"mount("volume-bind-data", read_only = True, seed = False)"#),
        ("volumes: ['n:/n']", r#"nfs("nas", "/x", options = "hard", shared = True)"#),
        ("devices: [/dev/fuse]", r#"user = "root""#),
        ("network_mode: host, ports: ['81:8080']", r#"container("own", network = "host")"#),
        ("network_mode: none", "allow(\"a\", to = \"a\")\nallow(\"b\", to = \"b\")"),
        ("cap_add: [CAP_SYS_ADMIN], cap_drop: [all]", r#"capabilities = ["SYS_ADMIN"]"#),
        ("ports: ['53:53/udp', '53:53', '[::]:53:53']", r#"{"udp-53": "53/udp", "tcp-53": "53/tcp"}"#),
        ("ports: [80], environment: {PORT_HTTP: 1}", r#"{"tcp-80": dynamic()}"#),
        ("command: 'echo $$A ${B:-${C:-d}}'", r#"["echo", "$$A", "d"]"#),
        ("healthcheck: {disable: true}", "image_healthcheck = False"),
        ("healthcheck: {test: x, retries: 1000, start_period: 1m}", r#"grace = "501m""#),
        ("restart: 'on-failure:2'", "restart(attempts = 2, only_on_failure = True)"),
        ("mem_limit: 1g, shm_size: 1gb, sysctls: [net.core.somaxconn=9]", r#"memory_limit = "1024MiB""#),
        ("depends_on: [b]", "after = [\"c\"],\n    aliases = [\"test-a-1\"]"),
        ("depends_on: {c: {condition: service_completed_successfully}}", r#"after = [job("c")]"#),
        ("pre_start: [{command: migrate}]", r#"task("pre-start-1", container("own", command = ["migrate"]))"#),
    ] {
        let conversion = service_with(keys);
        let starlark = conversion.starlark("test");
        assert!(starlark.contains(expected) && !conversion.notes.is_blocking(), "{keys}: {starlark}");
        assert_evaluates(&starlark);
    }
}

#[test]
fn other_keys_get_a_ranked_note() {
    for (keys, severity, expected) in [
        ("privileged: true", Blocking, "a: privileged is dropped"),
        ("volumes: [/a_b, /a-b]", Blocking, "would both be called a-a-b"),
        ("enviroment: {A: b}", Blocking, "enviroment"),
        ("deploy: {resources: {limit: 1}}", Blocking, "deploy.resources.limit"),
        ("volumes: ['/run/docker.sock:/s']", Blocking, "no Docker daemon"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", Blocking, "ipv4_address"),
        ("ports: ['10.0.0.1:80:80']", Blocking, "10.0.0.1 alone"),
        ("ports: ['1-2000:1-2000']", Blocking, "more than 1000"),
        ("mem_limit: 99999999999999999999g", Blocking, "mem_limit"),
        ("cpus: 2, privileged: false, x-own: 1", Changed, "cpus is dropped"),
        ("labels: [a=b]", Info, "labels is dropped"),
    ] {
        let notes = service_with(keys).notes;
        assert!(notes.section(severity).contains(expected), "{keys}: {notes}");
        assert_eq!(notes.is_blocking(), severity == Blocking, "{keys}: {notes}");
    }
}

#[test]
fn volumes_and_networks_are_identified_by_their_names() {
    let services = "a: {image: i, volumes: ['x:/d'], networks: [x]}, b: {image: i, volumes: ['y:/d'], networks: [y]}";
    let named = "{x: {name: store}, y: {name: store}}";
    let workloads =
        converted(&format!("services: {{{services}}}\nvolumes: {named}\nnetworks: {named}")).unwrap().workloads;
    assert_eq!(workloads.matches(r#"volume(shared = "store")"#).count(), 2, "{workloads}");
    assert!(!workloads.contains("allow("), "{workloads}");
}

#[test]
fn a_built_image_is_shared() {
    let workloads = converted("services: {web: {build: ., image: shop}, worker: {image: shop}}").unwrap().workloads;
    assert_eq!(workloads.matches(r#"dockerfile(".""#).count(), 2, "{workloads}");
}

#[test]
fn broken_references_are_errors() {
    for (text, expected) in [
        ("include: [compose.yaml]", "include has a cycle"),
        ("services: {a: {extends: a}}", "extends has a cycle"),
        ("services: {a: {network_mode: 'service:a'}}", "depends_on has a cycle"),
        ("services: {a: {links: [b]}, b: {profiles: [off]}}", "not in an active profile"),
        ("services: {a: {image: '${B:?needed}'}}", "-D B=VALUE"),
        ("services: {a: {env_file: gone.env}}", "cannot read \"gone.env\""),
    ] {
        let error = converted(text).err().unwrap().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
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

proptest! {
    #[test]
    fn no_text_becomes_code(parts in prop::collection::vec(r#"evil\(\)|["'\\\n\r#:/=é -]|\$\$|\$\{A:-evil\(\)"\}|80"#, 0..8)) {
        let text = "name: T\nT: 1\nconfigs: {T: {content: T}}\nsecrets: {T: {file: T}}\nservices:\n  ? T\n  : {image: T, T: 1, \
            build: {context: T, target: T, args: [T]}, command: T, entrypoint: [T], environment: {A: T, T: T}, user: T, \
            ports: [{target: T, published: T}], volumes: [T], tmpfs: T, secrets: [T], configs: [T], hostname: T, extra_hosts: [T], working_dir: T, restart: T, \
            cap_add: [T], devices: [T], ulimits: {T: 1}, healthcheck: {test: T, interval: T}}";
        let hostile = parts.concat();
        let starlark = converted(&text.replace('T', &crate::starlark::quote(&hostile))).unwrap().starlark("test");
        prop_assert!(!code(&starlark).contains("evil") && !starlark.contains('\r'), "{starlark}");
    }
}

#[test]
fn only_an_unambiguous_public_website_gets_a_route() {
    for (web, admin, route) in [
        ("'8080:80'", "'80:9000', '[::]:80:9000'", Some(r#"[route("/*", to = "admin:http")],"#)),
        ("'5000:5000'", "'8081:8080'", Some(r#"[route("/*", to = "web:http")],"#)),
        ("'127.0.0.1:80:80'", "'5432:5432'", None),
        ("", "'3000:3000', '8000:8000'", None),
    ] {
        let text = format!("services: {{web: {{image: i, ports: [{web}]}}, admin: {{image: i, ports: [{admin}]}}}}");
        let options =
            ComposeOptions { directory: "/srv/test".into(), route_website: true, ..ComposeOptions::default() };
        let starlark = convert(&options, &SingleFile(&text)).unwrap().starlark("test");
        let routes: Vec<_> = starlark.lines().filter_map(|line| line.strip_prefix("    routes = ")).collect();
        assert_eq!(routes, route.as_slice(), "{starlark}");
        assert!(!starlark.contains("publish =") && starlark.contains("is open only within"), "{starlark}");
        // Another port named http could get the default route.
        assert_eq!(starlark.matches("ports =").count(), routes.len(), "{starlark}");
        assert_evaluates(&starlark);
    }
}

#[test]
fn under_a_quota_each_service_reserves_its_memory_limit() {
    let options =
        ComposeOptions { directory: "/srv/test".into(), reserve_memory_limits: true, ..ComposeOptions::default() };
    for (keys, expected, is_guess) in [
        ("init: true", 256, true),
        ("mem_reservation: 64m", 256, true),
        ("mem_reservation: 600m", 600, true),
        ("mem_limit: 128m", 128, false),
        ("mem_reservation: 64m, deploy: {resources: {limits: {memory: 700m}}}", 700, false),
    ] {
        let text = format!("services: {{web: {{image: i, {keys}}}}}");
        let starlark = convert(&options, &SingleFile(&text)).unwrap().starlark("test");
        assert!(starlark.contains(&format!("memory = \"{expected}MiB\"")), "{starlark}");
        assert!(!starlark.contains("memory_limit"), "{starlark}");
        assert_eq!(starlark.contains("set mem_limit"), is_guess, "{starlark}");
        assert_evaluates(&starlark);
    }
}
