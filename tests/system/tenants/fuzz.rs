//! A structure-aware fuzzer: it mutates the JSON of a valid spec, and applies it to a live server and agent as a tenant.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{CANARY, Fleet};
use crate::common::secure::wait_for;
use crate::common::service;

/// The config to mutate. Its services print whatever they can read.
const SEED: &str = r#"
shared = dict(stop_grace = "100ms", drain = "0s", volumes = {"data": "1MiB"}, update = rolling(healthy_for = "100ms"))
READ = ["sh", "-c", "cat $$TARGET $$TARGET/* ./* /mnt/* $$VOLUME_DATA/*; echo > $$TARGET; exec sleep 9999"]
service("plain", run = exec(READ), ports = {"http": dynamic(), "dns": "5353/udp"}, env = {"TARGET": "t", "PATH": "/usr/bin"},
    files = [file("a/b", content = template("{{ ports.http }}")), file("c", content = "text")], uses = ["box", "bank/db"],
    process = process(workdir = "w", private_tmp = True, read_only_root = True, umask = "0022", limits = {"nofile": 64}),
    health = command(["true"]), liveness = command(["true"]), **shared)
service("box", run = container(archive("image.tar"), READ, user = "0:0", tmpfs = ["/run"], mounts = {"/mnt": "data"}),
    ports = {"http": 8300}, env = {"TARGET": "t"}, files = [file("/etc/a", content = "text")], process = process(workdir = "/mnt"), **shared)
job("once", run = exec(["true"]), retries = 1)
job("nightly", run = exec(["true"]), schedule = cron("0 3 * * *"))
log_sink("out", loki("http://127.0.0.1:9"))
"#;

struct Mutator {
    state: u64,
    /// The values that replace others. The strings among them also replace keys.
    dictionary: Vec<Value>,
}

impl Mutator {
    fn new(seed: u64, targets: &[&Path]) -> Self {
        let words = [
            "",
            ".",
            "..",
            "/",
            "-x",
            "a\nb",
            "a\0b",
            "a:b,c",
            "%n$X",
            "é",
            "root",
            "bank",
            "bank/db",
            "0ms",
            "9999999h",
            "0",
            "1000000TiB",
            "{{ x",
        ];
        let mut dictionary: Vec<Value> = words.into_iter().map(Value::from).collect();
        dictionary.extend([0, 1, 22, 65_535, u64::from(u32::MAX), u64::MAX].map(Value::from));
        dictionary.extend([json!(-1), json!(true), json!(false), json!([]), json!({}), "a/".repeat(3_000).into()]);
        for target in targets.iter().flat_map(|target| target.ancestors().take(2)) {
            let path = target.display();
            dictionary
                .extend(["", "../../../../../../../..", "/proc/1/root"].map(|prefix| format!("{prefix}{path}").into()));
            dictionary.push(json!({"kind": "node", "path": target, "writable": true}));
        }
        Self { state: seed, dictionary }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.state = BuildHasherDefault::<DefaultHasher>::default().hash_one(self.state);
        self.state as usize % bound
    }

    /// Replaces a value by another of its type, from the dictionary or from elsewhere in `spec`; or renames or removes a key.
    fn mutate(&mut self, spec: &mut Value) {
        let pointers = pointers(spec, "");
        let pointer = &pointers[self.below(pointers.len())];
        let kind = std::mem::discriminant(spec.pointer(pointer).unwrap());
        let mut candidates = match self.below(3) {
            0 => pointers.iter().filter_map(|other| spec.pointer(other).cloned()).collect(),
            _ => self.dictionary.clone(),
        };
        match spec.pointer_mut(pointer).unwrap() {
            Value::Object(fields) if !fields.is_empty() && self.below(4) > 0 => {
                let key = fields.keys().nth(self.below(fields.len())).unwrap().clone();
                let value = fields.remove(&key).unwrap();
                fields.extend(candidates[self.below(candidates.len())].as_str().map(|key| (key.to_owned(), value)));
            }
            value => {
                candidates.retain(|other| std::mem::discriminant(other) == kind);
                candidates.push(Value::Null);
                *value = candidates.swap_remove(self.below(candidates.len()));
            }
        }
    }
}

/// Returns the JSON pointers of all values below `value`.
fn pointers(value: &Value, at: &str) -> Vec<String> {
    let fields =
        value.as_object().into_iter().flatten().map(|(key, value)| (key.replace('~', "~0").replace('/', "~1"), value));
    let items = value.as_array().into_iter().flatten().enumerate().map(|(index, value)| (index.to_string(), value));
    let children = fields.chain(items).map(|(key, value)| (format!("{at}/{key}"), value));
    children.flat_map(|(at, value)| pointers(value, &at).into_iter().chain([at])).collect()
}

fn fuzz(seed: u64, mut continues: impl FnMut(usize) -> bool) {
    let mut fleet = Fleet::start(r#"trusted("shop", replicas = 8)"#);
    fleet.apply("bank", r#"program("db", volumes = {"data": volume()})"#);
    let of_bank = fleet.volume("bank/db/0").join("rows");
    fs::write(&of_bank, CANARY).unwrap();
    let of_root = fleet.cluster.environment.write("private/key", CANARY);
    fs::set_permissions(of_root.parent().unwrap(), Permissions::from_mode(0o700)).unwrap();
    let targets = [of_bank.as_path(), &of_root];
    // Any change of a file's content, owner or mode, or of a directory's entries, changes its ctime.
    let untouched = |fleet: &Fleet| {
        let files =
            targets.iter().flat_map(|target| target.ancestors().take(2)).map(|path| fs::metadata(path).unwrap());
        let victim = service(&fleet.cluster.environment.json(["status", "--json"]), "bank/db")["replicas"].clone();
        (files.map(|file| (file.ctime(), file.ctime_nsec())).collect::<Vec<_>>(), victim)
    };
    let before = untouched(&fleet);
    fleet.apply("shop", SEED);
    let mut spec = fleet.spec("shop");
    spec["services"].as_object_mut().unwrap().remove("bank/db");
    spec.as_object_mut()
        .unwrap()
        .retain(|key, _| ["schema", "cluster", "services", "jobs", "log_sinks"].contains(&key.as_str()));

    let mut mutator = Mutator::new(seed, &targets);
    let mut statuses: BTreeMap<u16, usize> = BTreeMap::new();
    while continues(statuses.values().sum()) {
        let mut mutated = spec.clone();
        (0..=mutator.below(2)).for_each(|_| mutator.mutate(&mut mutated));
        // The parser rejects most mutations, and a few of those are enough.
        if serde_json::from_value::<icefield_spec::Spec>(mutated.clone()).is_err() && mutator.below(20) > 0 {
            continue;
        }
        let request = json!({"spec": mutated, "stack": {"name": "shop"}, "allow_unplaced": true});
        let (status, body) = fleet.request("shop", "/v1/apply", Some(&request));
        let is_rejected = (400..500).contains(&status) && body.contains("\"message\"");
        assert!(status == 200 || is_rejected, "seed {seed}: {status} {body} for {request}");
        assert!(!body.contains(CANARY), "seed {seed}: {body}");
        *statuses.entry(status).or_default() += 1;
        if status == 200 {
            // The agent gets a moment to start what it can.
            std::thread::sleep(Duration::from_millis(700));
            for path in ["status", "services/plain/replicas/0/logs?tail=50", "services/box/replicas/0/logs?tail=50"] {
                let (_, seen) = fleet.request("shop", &format!("/v1/{path}"), None);
                assert!(!seen.contains(CANARY), "seed {seed}: {seen} after {request}");
            }
        }
        assert!(
            fleet.cluster.is_running("s1") && fleet.cluster.is_running("n1"),
            "seed {seed}: a crash after {request}"
        );
    }
    eprintln!("seed {seed}: responses by status: {statuses:?}");
    assert!(statuses.contains_key(&200) && statuses.len() > 1);
    assert_eq!(untouched(&fleet), before, "seed {seed}");
    fleet.ok("bank", &["service", "restart", "db/0", "--timeout=1m"]);
    wait_for("a working agent", || fleet.exec("bank", "db", "cat $VOLUME_DATA/rows") == CANARY);
    assert!(!["s1", "n1"].iter().any(|name| fleet.cluster.read_log(name).contains("panicked")), "seed {seed}");
}

mod platforms {
    use super::*;

    #[test]
    fn ten_minutes_of_fresh_mutations_do_not_affect_other_tenants() {
        let mut start = None;
        let seed = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        fuzz(seed, |_| start.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(600));
    }

    #[test]
    fn mutated_specs_do_not_affect_other_tenants() {
        fuzz(1, |requests| requests < 40);
    }
}
