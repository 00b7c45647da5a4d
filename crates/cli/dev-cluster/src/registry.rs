use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use icefield_command::CommandError;
use icefield_command::environment::user_state_dir;
use icefield_command::private_files::{existing_directory, private_directory, read_private};
use icefield_spec::Revision;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::layout::write_json;
use crate::{Layout, Running};

/// The list of this user's dev clusters, which lets commands find them automatically.
#[derive(Debug)]
pub struct Registry {
    directory: PathBuf,
}

/// An entry of the registry: the data directory of a dev cluster.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    data: PathBuf,
}

impl Registry {
    /// Opens this user's registry.
    pub fn open() -> Result<Self, CommandError> {
        Ok(Self { directory: user_state_dir()?.join("dev") })
    }

    /// Returns a data directory for a cluster whose data is not kept.
    pub fn temporary_data(&self) -> PathBuf {
        // An agent of root's may run replicas as other users, who usually cannot enter root's home.
        let is_closed = |directory: &Path| fs::metadata(directory).is_ok_and(|found| found.mode() & 0o001 == 0);
        let is_out_of_reach = geteuid().is_root() && self.directory.ancestors().skip(1).any(is_closed);
        let directory = if is_out_of_reach { Path::new("/var/lib/icefield-dev") } else { &self.directory };
        directory.join(format!("data-{}", std::process::id()))
    }

    /// Registers the dev cluster whose data directory is `data`.
    pub fn add(&self, data: &Path) -> Result<(), CommandError> {
        private_directory(&self.directory)?;
        write_json(&self.entry(data), &Entry { data: data.to_path_buf() })
    }

    /// Unregisters the dev cluster whose data directory is `data`.
    pub fn remove(&self, data: &Path) {
        // An entry whose cluster is gone does no harm.
        let _ = fs::remove_file(self.entry(data));
    }

    /// Returns all known clusters, whether they are running or not.
    pub fn layouts(&self) -> Vec<Layout> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut known: Vec<PathBuf> = entries
            .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "json"))
            .filter_map(|entry| Some(serde_json::from_slice::<Entry>(&read_private(&entry.path()).ok()?).ok()?.data))
            .collect();
        known.sort();
        known.into_iter().map(Layout::new).collect()
    }

    /// Returns the clusters that are running.
    pub fn running(&self) -> Vec<Running> {
        let layouts = self.layouts().into_iter().filter(Layout::is_locked);
        layouts.filter_map(|layout| layout.read_running()).collect()
    }

    /// Returns the running cluster; an error if there are several, because a command could mean any of them.
    pub fn only_running(&self) -> Result<Option<Running>, CommandError> {
        let mut running = self.running();
        if running.len() < 2 {
            return Ok(running.pop());
        }
        let error = CommandError::new("several dev clusters are running; select one");
        Err(running.iter().fold(error, |error, cluster| {
            let file = cluster.file.display();
            let data = cluster.data.display();
            error.cause(format!("{file}: --server {}, or --data {data} with `dev`", cluster.urls()[0]))
        }))
    }

    /// Returns the running cluster with its data in `data`; without `data`, the only one that is running.
    pub fn find(&self, data: Option<&Path>) -> Result<Option<Running>, CommandError> {
        let Some(data) = data else { return self.only_running() };
        let layout = Layout::new(existing_directory(data)?);
        let Some(running) = layout.read_running() else { return Ok(None) };
        Ok(layout.is_locked().then_some(running))
    }

    /// Returns the running cluster like [`Self::find`], or an error if there is none.
    pub fn require(&self, data: Option<&Path>) -> Result<Running, CommandError> {
        let none =
            || CommandError::new("no dev cluster is running").hint("start a dev cluster with `icefield dev FILE`");
        self.find(data)?.ok_or_else(none)
    }

    fn entry(&self, data: &Path) -> PathBuf {
        let data = fs::canonicalize(data).unwrap_or_else(|_| data.to_path_buf());
        self.directory.join(format!("{}.json", Revision::of(&data.to_string_lossy()).short()))
    }
}
