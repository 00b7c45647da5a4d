//! Snapshot tests for a spec that uses nearly every feature, and property tests.

use std::collections::BTreeMap;

use icefield_kubernetes::manifests::{self, IstioMode, Manifests, Object, Options};
use icefield_lang::{DirectoryLoader, Limits, evaluate};
use icefield_platforms::{PackageFile, PackageFiles, Rejected, summary};
use icefield_spec::{Allow, Package, Permission, ResolvedSpec, ServiceName, Spec, StorePath};
use proptest::prelude::*;
use serde_json::{Value, json};

fn stored() -> StorePath {
    format!("{}/{}-package", StorePath::PACKAGE_STORE_DIR, "0".repeat(32)).parse().unwrap()
}

fn packages() -> PackageFiles {
    [(stored(), vec![PackageFile { path: "bin/run".into(), bytes: b"echo {{ hello }}\n".into(), is_executable: true }])]
        .into()
}

fn spec(text: &str) -> Spec {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("icefield.star"), text).unwrap();
    let evaluation = evaluate(
        "icefield.star",
        &DirectoryLoader::new(directory.path(), 1 << 20),
        &BTreeMap::new(),
        &Limits::default(),
    );
    let mut spec = evaluation.spec.unwrap_or_else(|| panic!("{text}\n{:#?}", evaluation.diagnostics));
    for service in spec.services.values_mut() {
        service.unit.run.packages_mut().into_iter().for_each(|package| *package = Package::Stored { path: stored() });
    }
    spec
}

fn compile(spec: &ResolvedSpec, istio: Option<IstioMode>) -> Result<Manifests, Rejected> {
    let usual = Options::new("1.34".parse().unwrap(), spec.cluster.clone());
    manifests::compile(spec, &Options { istio, gateway_class: "istio".into(), packages: packages(), ..usual })
}

#[test]
fn everything_has_these_objects_and_differences() {
    let text = include_str!("everything.star");
    let manifests = compile(&spec(text).resolve(), Some(IstioMode::Ambient)).unwrap();
    let files: String = manifests.files().iter().map(|(path, text)| format!("# {path}\n{text}")).collect();
    insta::assert_snapshot!("kubernetes", format!("{}\n\n{files}", summary(&manifests.differences).join("\n")));
    let spec = spec(&text.replace(r#"default = "kubernetes""#, r#"default = "nomad""#)).resolve();
    let jobs = icefield_nomad::jobs::compile(&spec, &packages()).unwrap();
    let files: String = jobs.files().into_iter().map(|(_, text)| text).collect();
    insta::assert_snapshot!("nomad", format!("{}\n\n{files}", summary(&jobs.differences).join("\n")));
}

#[test]
fn what_would_not_run_or_be_open_to_all_is_refused() {
    for (starlark, reason) in [
        (r#"service("a", run = exec(["sleep", "9"]))"#, "cannot run executables installed on the node"),
        (r#"service("a", run = container("a", user = "postgres"))"#, "requires numeric"),
        (
            r#"service("a", run = container("a"), files = [file("/a", content = template("{{ index }}"))])"#,
            "differs per replica",
        ),
        (
            r#"service("a", run = container("a"), files = [file("/a", content = template("{{ secrets.b }}"))])"#,
            "uses a secret",
        ),
        (r#"service("1a", run = container("a"))"#, "begin with a letter"),
        (
            r#"[service(name, run = container("a"), update = canary()) for name in ["a", "a-next"]]"#,
            "two objects would be named Deployment c/a-next",
        ),
        (
            r#"gateway("g", routes = [route("/*", to = redirect("https://a.example"), allow = ["10.0.0.0/8"])])"#,
            "open to all",
        ),
        (
            r#"gateway("g", routes = [route("/*", to = page("x"))]); service("g-istio", run = container("a"))"#,
            "ServiceAccount c/g-istio",
        ),
    ] {
        let refused = compile(&spec(&format!("cluster(\"c\")\n{starlark}")).resolve(), None).unwrap_err().to_string();
        assert!(refused.contains(reason), "{starlark}: {refused}");
    }
}

#[test]
fn no_setting_is_dropped_silently() {
    const SETTINGS: &str = r#"replicas = 3 | daemon = True | cpu = 2 | cpu = auto() | memory = "1GiB" | resources = {"fpga": 1}
        | replicas = auto(max = 3) | volumes = {"v": volume()} | volumes = {"v": rbd("p", "i")} | env = {"A": "b"} | uses = ["other"]
        | require = {"a": "b"} | prefer = [prefer("a", "b")] | spread = [spread("a")] | affinity = ["other"] | anti_affinity = ["other"]
        | tolerate = ["a"] | layout = "packed" | move_cost = 1 | priority = 1 | singleton = True | restart = "never" | drain = "9s"
        | talks_to = {"other": "1MiB"} | gang = True | memory_limit = "1GiB" | memory_limit = "unlimited" | aliases = ["b"]
        | headless = True | route_unready = True | virtual_ports = {1: "http"} | volumes = {"v": volume(shared = "v")}
        | after = ["other"] | stop = signal("QUIT") | stop_grace = "1s" | metrics = http("/", port = "http") | health = tcp("http")
        | health = command(["true"]) | health = grpc("http") | process = process(umask = "077") | process = process(nice = 1)
        | process = process(limits = {"core": 0}) | process = process(workdir = "/a") | process = process(read_only_root = True)
        | process = process(capabilities = ["NET_RAW"]) | update = canary() | update = blue_green() | update = rolling(max_surge = 1)
        | update = rolling(rollback = False) | update = rolling(healthy_for = "9s") | update = rolling(deadline = "9m")"#;
    const OF_CONTAINER: &str = r#"publish = {"http": 1} | publish = {"http": "127.0.0.1:1"} | hostname = "b" | shm_size = "1GiB"
        | extra_hosts = {"b": "1.2.3.4"} | sysctls = {"net.a": "1"} | cap_add = ["KILL"] | cap_drop = ["ALL"] | tty = True
        | stdin_open = True | sidecars = [task("b", container("b"))] | init_steps = [task("b", container("b"))]
        | mounts = {"/a": scratch("a")} | mounts = {"/a": bind("a")} | image_volumes = False | image_healthcheck = False"#;
    let results = |setting: &str, of_container: &str| {
        // Without it, there is no limit to remove.
        let memory = if setting.starts_with("memory =") { "" } else { "memory = \"64MiB\", " };
        let service = format!(
            r#"service("a", run = container("a", {of_container}), ports = {{"http": dynamic()}}, {memory}{setting})"#
        );
        let spec = spec(&format!(
            "cluster(\"c\")\nservice(\"other\", run = container(\"a\"), ports = {{\"http\": 80}})\n{service}"
        ))
        .resolve();
        // A hash of the unit would differ whatever became of the setting.
        let revision = spec.services["a"].revision().to_string();
        [
            format!("{:?}", compile(&spec, None)),
            format!("{:?}", icefield_nomad::jobs::compile(&spec, &packages())).replace(&revision, ""),
        ]
    };
    let plain = results("", "");
    for setting in SETTINGS.split('|').map(str::trim) {
        let with = results(setting, "");
        assert!(with[0] != plain[0] && with[1] != plain[1], "{setting}");
    }
    for setting in OF_CONTAINER.split('|').map(str::trim) {
        let with = results("", setting);
        assert!(with[0] != plain[0] && with[1] != plain[1], "{setting}");
    }
}

#[test]
fn without_a_mesh_rules_are_a_network_policy_that_leaves_published_ports_open() {
    let spec = spec(
        r#"cluster("c"); allow("web", to = "db", port = "sql")
service("web", run = container("a"), uses = ["db"])
service("db", run = container("a", publish = {"http": 8080}), ports = {"sql": "5432/tcp", "http": 80})"#,
    )
    .resolve();
    let objects = compile(&spec, None).unwrap().objects.remove("c/db").unwrap();
    let policy = objects.iter().find(|object| object.id().kind == "NetworkPolicy").unwrap();
    assert_eq!(policy.text("/spec/ingress/1/ports/0/port"), "sql");
    assert_eq!(policy.items("/spec/ingress")[2..], [json!({ "ports": [{ "port": "http", "protocol": "TCP" }] })]);
    // Nomad's tasks call each other at their nodes.
    let (_, web) = icefield_nomad::jobs::compile(&spec, &packages()).unwrap().files().remove(1);
    assert!(web.contains(r#""DB_PORT_HTTP": "8080""#) && web.contains(r#""DB_PORT_SQL": "5432""#), "{web}");
}

/// A call as Istio's proxies see it.
struct Call<'a> {
    port: u16,
    method: &'a str,
    path: &'a str,
}

/// Judges a call by one ALLOW policy, as Istio's reference describes it. ztunnel cannot see requests, so no rule about them
/// matches there.
fn admits(policy: &Object, principal: &str, call: &Call<'_>, sees_requests: bool) -> bool {
    assert_eq!(policy.text("/spec/action"), "ALLOW");
    let has = |patterns: &Value, text: &str| {
        let fits = |own: &str| own.strip_suffix('*').map_or(own == text, |prefix| text.starts_with(prefix));
        patterns.as_array().is_none_or(|all| all.iter().any(|own| fits(own.as_str().unwrap())))
    };
    policy.items("/spec/rules").iter().any(|rule| {
        let source = &rule["from"][0]["source"];
        let operation = &rule["to"][0]["operation"];
        has(&source["principals"], principal)
            && has(&source["namespaces"], principal.split('/').nth(2).unwrap())
            && has(&operation["ports"], &call.port.to_string())
            && (sees_requests || operation["methods"].is_null() && operation["paths"].is_null())
            && has(&operation["methods"], call.method)
            && has(&operation["paths"], call.path)
    })
}

proptest! {
    #[test]
    fn arguments_are_escaped_after_expansion(first in "[${}(a]{0,3}", second in "[${}(a]{0,3}") {
        let [a, b] = [&first, &second].map(|text| text.replace('$', "$$"));
        let spec = spec(&format!(r#"cluster("c"); service("s", run = container("a", ["<${{A}}${{B}}>"]), env = {{"A": "{a}", "B": "{b}"}})"#)).resolve();
        let argument = format!("<{first}{second}>");
        let kubernetes = format!("{:?}", compile(&spec, None).unwrap().files());
        prop_assert!(kubernetes.contains(&argument.replace('$', "$$")), "{}", kubernetes);
        let nomad = format!("{:?}", icefield_nomad::jobs::compile(&spec, &packages()).unwrap().files());
        let escaped = argument.replace("${", "$${");
        prop_assert!(nomad.contains(&escaped), "{}", nomad);
    }

    #[test]
    fn istio_admits_exactly_the_calls_that_the_rules_do(
        rules in prop::collection::vec((0..3_usize, prop::option::of(0..2_usize), prop::sample::subsequence(vec!["GET", "POST"], 0..2), prop::sample::subsequence(vec!["/a", "/a/*", "/*", "/b/c"], 0..3)), 0..4),
        (caller, port, method, path) in (0..4_usize, 0..2_usize, "GET|POST|PUT", "/(a|a/|a/b|ab|b|b/c|b/c/d)?"),
    ) {
        static BASE: std::sync::LazyLock<Spec> = std::sync::LazyLock::new(|| spec(r#"
cluster("c"); namespace("x"); namespace("y"); mesh(mtls = "strict")
for name, space in [("outer", None), ("near", "x"), ("far", "y"), ("api", "x")]:
    service(name, namespace = space, run = container("a"), ports = {"http": 81, "http-admin": 91}, virtual_ports = {80: "http", 90: "http-admin"})"#));
        let callers = ["outer", "x/near", "y/far", "x/api"].map(|name| name.parse::<ServiceName>().unwrap());
        let ports = ["http", "http-admin"];
        let rules = rules.into_iter().map(|(caller, port, methods, paths)| json!({ "caller": callers[caller], "port": port.map(|port| ports[port]), "methods": methods, "paths": paths }));
        let mut spec = BASE.clone();
        let rules: Vec<Allow> = serde_json::from_value(rules.collect()).unwrap();
        spec.services.get_mut("x/api").unwrap().allow.clone_from(&rules);
        let spec = spec.resolve();
        let caller = &callers[caller];
        let name = ports[port].parse().unwrap();
        let expected = match Allow::permission(&rules, caller, &callers[3], &name) {
            Permission::PerRequest => rules.iter().any(|rule| rule.is_for(caller, &name) && rule.admits(&method, &path)),
            permission => permission == Permission::Everything,
        };
        let principal = format!("cluster.local/ns/c{}/sa/{}", caller.namespace().map(|own| format!("-{own}")).unwrap_or_default(), caller.name());
        let at_service = Call { port: [80, 90][port], method: &method, path: &path };
        let at_pod = Call { port: [81, 91][port], method: &method, path: &path };
        for mode in [IstioMode::Sidecar, IstioMode::Ambient] {
            let objects = compile(&spec, Some(mode)).unwrap().objects.remove("c-x/api").unwrap();
            let policy = |name: &str| objects.iter().find(|own| own.id().kind == "AuthorizationPolicy" && own.id().name == name);
            let is_direct = admits(policy("api").unwrap(), &principal, &at_pod, mode == IstioMode::Sidecar);
            let is_admitted = policy("api-requests").map_or(is_direct, |waypoint| {
                admits(waypoint, &principal, &at_service, true) && admits(policy("api").unwrap(), "cluster.local/ns/c-x/sa/icefield-waypoint", &at_pod, false)
            });
            prop_assert_eq!(is_admitted, expected, "{:?}", mode);
            prop_assert!(expected || !is_direct, "the waypoint can be bypassed");
        }
    }
}
