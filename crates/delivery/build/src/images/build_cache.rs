//! Bounds the images in a Podman storage that only Icefield uses: it keeps the steps of each stack's last build.

use std::collections::BTreeSet;
use std::process::Command;
use std::{fs, io};

use icefield_command::environment::user_state_dir;
use icefield_process::{Run, SHORT};
use icefield_spec::Revision;

use super::store::RETENTION;

/// Returns the start of the ID of the image that a line of `podman build` reports for a step.
pub(super) fn step_in(line: &str) -> Option<&str> {
    let id = line.strip_prefix("--> ")?.trim_start_matches("Using cache ").get(..11)?;
    id.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(id)
}

/// Records the `steps` of the build of `stack`, and removes the unnamed images that no recorded build has.
pub(super) fn retain(stack: &str, steps: &BTreeSet<String>) -> io::Result<()> {
    let records = user_state_dir().map_err(|error| io::Error::other(error.text()))?.join("builds");
    fs::create_dir_all(&records)?;
    fs::write(records.join(Revision::of(stack).to_string()), serde_json::to_vec(steps)?)?;
    let mut kept = Vec::new();
    for record in fs::read_dir(&records)? {
        let record = record?;
        match record.metadata()?.modified()?.elapsed().is_ok_and(|age| age > RETENTION) {
            true => fs::remove_file(record.path())?,
            false => kept.extend(serde_json::from_slice::<Vec<String>>(&fs::read(record.path())?).unwrap_or_default()),
        }
    }
    let listed =
        Run::new(Command::new("podman").args(["images", "--quiet", "--filter=dangling=true"]), SHORT).output()?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    let unused: Vec<&str> = listed.lines().filter(|id| !kept.iter().any(|step| id.starts_with(step))).collect();
    if !unused.is_empty() {
        // This also removes their parents, up to those that other images have too.
        Run::new(Command::new("podman").args(["rmi", "--ignore"]).args(unused), SHORT).output()?;
    }
    Ok(())
}
