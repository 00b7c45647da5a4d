//! Servers of two releases must compute the same from one Raft log. So the logs in `compatibility/` must give the outcomes, states and
//! node configs that they gave when they were recorded. CONTRIBUTING.md says how to record them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use icefield_api::StateVersion;
use icefield_cluster::state::Proposal;
use icefield_cluster::{Applied, Command, State};
use icefield_plan::NodeConfig;
use icefield_spec::Revision;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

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

/// Applies proposals to an empty state. Returns their entries, and the features of accepted commands and of the configs that they gave.
fn replay(proposals: impl IntoIterator<Item = (StateVersion, Value)>) -> (Vec<Entry>, BTreeSet<String>) {
    let mut state = State::default();
    let mut features = BTreeSet::new();
    let entries = proposals.into_iter().map(|(version, proposal)| {
        let outcome = state.apply(version, serde_json::from_str::<Proposal>(&proposal.to_string()).unwrap());
        if matches!(outcome, Applied::Done(_) | Applied::Unchanged(_)) {
            collect_features("", &proposal, &mut features);
        }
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
                let key = if key.contains(|letter: char| letter.is_ascii_digit() || letter == '/') { "*" } else { key };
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
    let missing: Vec<String> = commands.chain(fields).filter(|feature| !features.contains(feature)).collect();
    assert!(missing.is_empty(), "no recorded log has {missing:?}; record the logs again, with a test that uses them");
}
