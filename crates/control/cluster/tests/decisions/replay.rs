//! Servers of two releases must compute the same from one Raft log. So the logs in `compatibility/` must give the outcomes, states and
//! node configs that they gave when they were recorded. CONTRIBUTING.md says how to record them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use icefield_api::{RunCause, Stack, StateVersion};
use icefield_cluster::state::{JobStep, Proposal};
use icefield_cluster::{Applied, Command, State};
use icefield_plan::NodeConfig;
use icefield_spec::{Privilege, Revision, Spec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::declare::name;
use crate::world::World;

const FILE: &str = "raft-logs.json.gz";

/// The logs of a release, by the test that they come from.
type Logs = BTreeMap<String, Vec<Entry>>;

#[derive(Serialize, Deserialize)]
struct Entry {
    version: StateVersion,
    proposal: Value,
    /// The outcome, the hash of the state, and each node's generation number and hash.
    effect: Value,
}

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../compatibility")
}

fn read(release: &Path) -> Logs {
    serde_json::from_reader(std::io::BufReader::new(GzDecoder::new(File::open(release.join(FILE)).unwrap()))).unwrap()
}

/// Applies proposals to an empty state. Returns their entries, and the features of accepted commands and of the specs and configs
/// that they gave.
fn replay(proposals: impl IntoIterator<Item = (StateVersion, Value)>) -> (Vec<Entry>, BTreeSet<String>) {
    let mut state = State::default();
    let mut features = BTreeSet::new();
    let entries = proposals.into_iter().map(|(version, proposal)| {
        let outcome = state.apply(version, serde_json::from_str::<Proposal>(&proposal.to_string()).unwrap());
        if matches!(outcome, Applied::Done(_) | Applied::Unchanged(_)) {
            collect_features("", &proposal, &mut features);
        }
        collect_features("spec", &json!(state.spec), &mut features);
        let mut configs = BTreeMap::new();
        for generation in state.nodes.keys().filter_map(|node| state.node_config(node)) {
            collect_features("config", &json!(generation.config), &mut features);
            configs.insert(generation.config.node.clone(), (generation.number, generation.config.hash()));
        }
        Entry {
            version,
            proposal,
            effect: json!({ "outcome": outcome, "state": Revision::of(&state), "configs": configs }),
        }
    });
    (entries.collect(), features)
}

/// Collects each field with its parent, as `unit.volumes`, and each tag, as `step=finish`. Names such as `n1` and `web/0` are no fields.
fn collect_features(parent: &str, value: &Value, features: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                let is_name = key.contains(|letter: char| letter.is_ascii_digit() || letter == '/');
                let key = if is_name && !["http2", "sha256"].contains(&key.as_str()) { "*" } else { key };
                features.insert(format!("{parent}.{key}"));
                collect_features(key, value, features);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_features(parent, item, features)),
        Value::String(tag) if ["command", "step", "action", "change", "driver"].contains(&parent) => {
            features.insert(format!("{parent}={tag}"));
        }
        _ => {}
    }
}

/// Keeps those of the tests' logs that use a feature which no shorter one uses.
fn select(directory: &Path) -> Logs {
    /// The size of the longest log, in bytes. Property tests and large fleets write gigabytes.
    const MAX_SIZE: u64 = 256 << 10;
    let mut files: Vec<_> =
        fs::read_dir(directory).unwrap().flatten().map(|file| (file.metadata().unwrap().len(), file.path())).collect();
    files.sort();
    let mut covered = BTreeSet::new();
    let mut logs = Logs::new();
    for (_, path) in files.into_iter().filter(|(size, _)| *size <= MAX_SIZE) {
        let text = fs::read_to_string(&path).unwrap();
        let proposals: Vec<(StateVersion, Value)> =
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        // A test may start several clusters.
        for (number, log) in proposals.chunk_by(|before, after| before.0 < after.0).enumerate() {
            // A test that has edited its state directly may have proposed what no leader would.
            let Ok((entries, features)) = std::panic::catch_unwind(|| replay(log.to_vec())) else { continue };
            if !features.is_subset(&covered) {
                covered.extend(features);
                logs.insert(format!("{}#{number}", path.file_name().unwrap().display()), entries);
            }
        }
    }
    logs
}

/// Returns the variants or fields of `T`, which serde lists when it rejects an unknown one.
fn known_names<T: DeserializeOwned>(unknown: Value) -> Vec<String> {
    let error = serde_json::from_value::<T>(unknown).err().unwrap().to_string();
    error.split_once("expected one of").unwrap().1.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the names of all fields of a spec, at any depth, from the API's schema.
fn spec_fields() -> BTreeSet<String> {
    let document: Value = serde_json::from_slice(&fs::read(releases().join("../docs/openapi.json")).unwrap()).unwrap();
    let (mut fields, mut visited) = (BTreeSet::new(), BTreeSet::new());
    let mut pending = vec![&document["components"]["schemas"]["Spec"]];
    while let Some(schema) = pending.pop() {
        fields.extend(schema["properties"].as_object().into_iter().flat_map(|properties| properties.keys().cloned()));
        let reference = schema["$ref"].as_str().filter(|reference| visited.insert(*reference));
        pending.extend(reference.and_then(|reference| document.pointer(&reference[1..])));
        pending.extend(schema.as_object().into_iter().flat_map(|object| object.values()));
        pending.extend(schema.as_array().into_iter().flatten());
    }
    fields
}

/// The log of this test supplies the fields that no other test uses. The file has the fleet's spec, and a team's with rejected routes.
#[test]
fn a_spec_with_every_field_reaches_the_nodes() {
    let file = File::open(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/decisions/every_field.json")).unwrap();
    let [spec, team]: [Spec; 2] = serde_json::from_reader(file).unwrap();
    assert!(spec.validate().is_empty(), "{:#?}", spec.validate());
    let mut world = World::new(2);
    for agent in world.agents.values_mut() {
        agent.drivers.extend(["microvm-qemu", "nixos"].into_iter().chain(Privilege::ANY_DRIVERS));
    }
    world.set_secret("key");
    let stack = Stack::new("team/main".parse().unwrap());
    let declare = Command::Declare { at: world.time(), stack, spec: team.into(), expect: None };
    for applied in [world.apply(&spec), world.propose(declare)] {
        assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    }
    let step = JobStep::Start { cause: RunCause::Manual, revision: world.state.jobs["migrate"].revision, next: None };
    world.propose(Command::Job { at: world.time(), job: name("migrate"), step });
    world.until(10_000, |world| spec.services.keys().all(|service| world.healthy(service.as_str()) > 0));
}

#[test]
fn recorded_logs_give_the_same_states_and_configs() {
    let current = releases().join(env!("CARGO_PKG_VERSION"));
    if let Some(directory) = std::env::var_os("SELECT_LOGS") {
        let mut file = GzEncoder::new(File::create(current.join(FILE)).unwrap(), Compression::best());
        serde_json::to_writer(&mut file, &select(directory.as_ref())).unwrap();
        file.finish().unwrap();
    }
    let mut features = BTreeSet::new();
    for release in fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path()) {
        for (name, recorded) in read(&release) {
            let (replayed, used) = replay(recorded.iter().map(|entry| (entry.version, entry.proposal.clone())));
            features.extend(used);
            for (then, now) in recorded.iter().zip(replayed) {
                let hint = "a new effect must wait for `State::cluster_version`; see Compatibility in CONTRIBUTING.md";
                assert_eq!(now.effect, then.effect, "{hint}\n{name} of {}: {}", release.display(), then.proposal);
            }
        }
    }
    let commands = known_names::<Command>(json!({ "command": "?" })).into_iter().map(|name| format!("command={name}"));
    let fields = known_names::<NodeConfig>(json!({ "?": 0 })).into_iter().map(|name| format!("config.{name}"));
    // A restore from a backup sets this one, and is no command.
    features.insert("config.recovering".into());
    let mut missing: Vec<String> = commands.chain(fields).filter(|feature| !features.contains(feature)).collect();
    let used = features.iter().filter_map(|feature| Some(feature.rsplit_once('.')?.1.to_owned())).collect();
    missing.extend(&spec_fields() - &used);
    assert!(missing.is_empty(), "no recorded log has {missing:?}; record the logs again, with a test that uses them");
}
