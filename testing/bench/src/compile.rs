use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::dev_cluster::binary;
use crate::statistics::{TimeStatistics, Times};
use crate::{Common, Failure};

/// The times, and the effect of changing one service.
#[derive(Debug, Serialize)]
pub(crate) struct Compile {
    #[serde(flatten)]
    times: Times,
    /// The number of files written.
    files: usize,
    /// The number of files that differ after one service was changed.
    files_changed: usize,
    /// The number of changed files that belong neither to that service nor to a node that runs it: goal 0.
    files_changed_beyond: usize,
    /// The time of the same command with one changed service, into the same directory.
    changed_ms: f64,
    /// The times of `icefield check` for 10,000 nodes that are declared one by one, not as pools.
    evaluation: TimeStatistics,
}

/// Evaluates, places and writes the whole fleet, `runs` times.
pub(crate) fn measure(common: &Common, runs: usize) -> Result<Compile, Failure> {
    let binary = binary(common)?;
    let work = tempfile::tempdir()?;
    let source = work.path().join("icefield.star");
    let text = fs::read_to_string(common.examples.join("fleet/icefield.star"))?;
    fs::write(&source, &text)?;
    let mut times = Vec::new();
    for run in 0..runs {
        let out = work.path().join(format!("out-{run}"));
        // The output of earlier runs stays: ext4 creates files slowly soon after many were removed.
        times.push(compile(&binary, &source, &out)?);
    }
    let out = work.path().join("out-0");
    let before = read(&out)?;
    let changed = text.replace("\"standard\"", "\"changed\" if number == 7 else \"standard\"");
    if changed == text {
        return Err("cannot find the setting to change for service 7 in examples/fleet".into());
    }
    fs::write(&source, changed)?;
    let changed_ms = compile(&binary, &source, &out)?.as_secs_f64() * 1e3;
    let after = read(&out)?;
    let differing: Vec<&PathBuf> = after
        .iter()
        .filter(|(path, text)| before.get(*path) != Some(text))
        .map(|(path, _)| path)
        .chain(before.keys().filter(|path| !after.contains_key(*path)))
        .collect();
    let beyond = differing.iter().filter(|path| !belongs_to_service_7(path, &before, &after)).count();
    fs::write(&source, include_str!("../../../crates/model/lang/tests/large_fleet.star"))?;
    let checks = (0..runs).map(|_| time(Command::new(&binary).arg("check").arg(&source))).collect::<Result<_, _>>()?;
    let measures = "`icefield compile examples/fleet --target nix` into a new directory";
    Ok(Compile {
        times: Times::new("compile", measures, Duration::from_secs(2), times),
        files: after.len(),
        files_changed: differing.len(),
        files_changed_beyond: beyond,
        changed_ms,
        evaluation: TimeStatistics::new(Duration::from_secs(2), checks),
    })
}

/// True if a file is that of the changed service, or of a node that the service is on.
fn belongs_to_service_7(path: &Path, before: &Files, after: &Files) -> bool {
    let name = path.to_string_lossy();
    let of_service = |files: &Files| files.get(path).is_some_and(|text| text.contains("service-7"));
    name == "services/service-7.nix" || (name.starts_with("nodes/") && (of_service(before) || of_service(after)))
}

fn compile(binary: &Path, source: &Path, out: &Path) -> Result<Duration, Failure> {
    time(Command::new(binary).arg("compile").arg(source).args(["--target", "nix", "--out"]).arg(out))
}

/// Runs the command once and returns the time it took.
fn time(command: &mut Command) -> Result<Duration, Failure> {
    let began = Instant::now();
    let output = command.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
    }
    Ok(began.elapsed())
}

type Files = BTreeMap<PathBuf, String>;

/// Reads every file below `directory`, by its relative path. Files whose name starts with a dot are not part of the
/// output.
fn read(directory: &Path) -> Result<Files, Failure> {
    let mut files = Files::new();
    let mut directories = vec![directory.to_path_buf()];
    while let Some(next) = directories.pop() {
        for entry in fs::read_dir(next)? {
            let path = entry?.path();
            if path.is_dir() {
                directories.push(path);
            } else if !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.')) {
                files.insert(path.strip_prefix(directory)?.to_path_buf(), fs::read_to_string(&path)?);
            }
        }
    }
    Ok(files)
}
