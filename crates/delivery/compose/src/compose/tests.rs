use std::fs;
use std::path::{Path, PathBuf};

use icefield_lang::{DirectoryLoader, Limits};
use proptest::prelude::*;

use super::*;
use crate::notes::Severity::{Blocking, Changed, Doubtful, Info};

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
        ("volumes: [/a], x-icefield: {standby: {max_loss: 1m}}", r#"standby = standby(max_loss = "1m")"#),
        ("volumes: [/a], x-icefield: {standby: true}", "standby = True"),
        ("volumes: ['./in:/in'], x-icefield: {backup: false}", r#"bind("in", backup = False)"#),
        ("volumes: ['./in:/in', /a], x-icefield: {backup: {/in: '0 * * * *'}}", r#"backup(schedule = "0 * * * *")"#),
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
        ("x-icefield: {route: 80}", Blocking, "cannot have route here"),
        ("x-icefield: {routes: [example.com]}", Blocking, "a route is a port"),
        ("x-icefield: {standby: 1m}", Blocking, "x-icefield.standby"),
        ("x-icefield: {backup: {/nowhere: false}}", Blocking, "x-icefield.backup"),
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
        ("services: {a: {image: '${B:?needed}'}}", "B (needed); set them in .env"),
        ("services: {a: {env_file: gone.env}}", "\"gone.env\" does not exist"),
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
            x-icefield: {routes: [T], backup: T, T: T}, cap_add: [T], devices: [T], ulimits: {T: 1}, healthcheck: {test: T, interval: T}}";
        let hostile = parts.concat();
        let starlark = converted(&text.replace('T', &crate::starlark::quote(&hostile))).unwrap().starlark("test");
        prop_assert!(!code(&starlark).contains("evil") && !starlark.contains('\r'), "{starlark}");
    }
}

fn behind_a_gateway(text: &str, is_branch: bool) -> ComposeConversion {
    let options =
        ComposeOptions { directory: "/srv/test".into(), has_gateway: true, is_branch, ..ComposeOptions::default() };
    convert(&options, &SingleFile(text)).unwrap()
}

#[test]
fn the_website_is_guessed_and_a_doubt_names_the_line_to_add() {
    for (web, admin, route, doubt) in [
        ("'3001:3001'", "'5432:5432'", Some("web:http"), ""),
        ("'8080:80'", "'80:9000', '[::]:80:9000'", Some("admin:http"), "routes: [80]}` to web"),
        ("'5000:5000'", "'8081:8080'", Some("web:http"), "routes: [5000]"),
        ("'127.0.0.1:8080:80'", "", Some("web:http"), "routes: []"),
        ("'80:80', '443:443'", "", Some("web:http"), "terminates TLS"),
        ("'222:22'", "'5432:5432', '53:53/udp'", None, "no service gets a URL"),
    ] {
        let text = format!("services: {{web: {{image: i, ports: [{web}]}}, admin: {{image: i, ports: [{admin}]}}}}");
        let conversion = behind_a_gateway(&text, false);
        let starlark = conversion.starlark("test");
        let routes: Vec<_> = starlark.lines().filter_map(|line| line.strip_prefix("    routes = ")).collect();
        assert_eq!(routes, route.map(|to| format!(r#"[route("/*", to = "{to}")],"#)).as_slice(), "{starlark}");
        let doubts = conversion.notes.section(Doubtful);
        assert!(doubts.contains(doubt) && doubts.is_empty() == doubt.is_empty(), "{starlark}");
        assert!(!starlark.contains("publish ="), "{starlark}");
        // Only the other services stop before they are replaced.
        assert_eq!(starlark.matches("update =").count(), 2 - routes.len(), "{starlark}");
        assert_evaluates(&starlark);
    }
    let tool = behind_a_gateway("services: {db-admin: {image: adminer, ports: ['127.0.0.1:8080:8080']}}", false);
    assert!(!tool.has_routes);
    let labelled = "services: {chat: {image: i, ports: ['8448:8448'], labels: [traefik.http.services.chat.loadbalancer.server.port=8008]}}";
    assert!(behind_a_gateway(labelled, false).notes.section(Doubtful).contains("routes: [8008]"));
}

#[test]
fn x_icefield_names_routes_and_published_ports() {
    let text = "services: {git: {image: i, ports: ['3000:3000', '222:22'], x-icefield: {routes: [3000, 'git.example.com:3000'], \
                publish: ['222:22']}}, web: {image: i, ports: ['80:80']}}";
    for (conversion, published) in [
        (behind_a_gateway(text, false), r#"publish = {"tcp-22": 222}"#),
        (behind_a_gateway(text, true), r#"publish = {"tcp-22": dynamic()}"#),
        (converted(text).unwrap(), r#"publish = {"tcp-22": 222}"#),
    ] {
        let starlark = conversion.starlark("test");
        assert!(
            starlark.contains(published) && starlark.contains(r#"route("git.example.com", to = "git:http")"#),
            "{starlark}"
        );
        assert_eq!((starlark.matches("route(").count(), conversion.notes.section(Doubtful)), (2, String::new()));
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

/// Converts a pushed service with these keys, in a namespace that has the secrets `PASSWORD` and `TAG`.
fn pushed(keys: &str) -> Result<ComposeConversion, ComposeError> {
    let options = ComposeOptions {
        directory: "/srv/test".into(),
        repository: Some("/srv/test".into()),
        secrets: Some(["PASSWORD", "TAG"].map(|name| name.parse().unwrap()).into()),
        ..ComposeOptions::default()
    };
    convert(&options, &SingleFile(&format!("services:\n  a:\n    image: own\n    {keys}")))
}

#[test]
fn secrets_of_the_cluster_fill_variables() {
    for (keys, expected) in [
        ("environment: {A: '${PASSWORD:?}'}", r#""A": secret("PASSWORD")"#),
        ("environment: ['A=db://me:${PASSWORD}@db']", r#""A": ["db://me:", secret("PASSWORD"), "@db"]"#),
        ("environment: {A: '${LEVEL:-info}'}", r#""A": secret("LEVEL", default = "info")"#),
        ("environment: [DSN]", r#""DSN": secret("DSN", optional = True)"#),
        ("environment: {A: '${PASSWORD:+yes}'}", r#""A": "yes""#),
        ("env_file: .env", "env_secrets = True"),
        ("command: redis-server --requirepass $PASSWORD", r#""--requirepass", "${secret:"#),
        ("x-icefield: {secrets: [KEY]}", r#""KEY": secret("KEY")"#),
        ("user: ${USER_ID:-33}", r#"user = "33""#),
    ] {
        let starlark = pushed(keys).unwrap().starlark("test");
        assert!(starlark.contains(expected), "{keys}: {starlark}");
        assert_evaluates(&starlark);
    }
}

#[test]
fn a_push_names_all_variables_that_it_cannot_fill() {
    for (keys, expected) in [
        ("environment: {A: '${ONE:?}', B: '${TWO?ask Bob}'}", "no value: ONE, TWO (ask Bob)"),
        ("environment: {A: '$SECRET_KEY', B: '$COLOUR'}", "no value: SECRET_KEY;"),
        ("hostname: db-$TAG", "would be public: TAG"),
    ] {
        let error = pushed(keys).err().unwrap().to_string();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}
