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
    /// The path by which a cluster is chosen: usually the working directory.
    here: PathBuf,
}

/// An entry of the registry: the data directory of a dev cluster.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    data: PathBuf,
}

/// Marks a directory in which commands go to a dev cluster. The mark outlives the cluster.
#[derive(Debug, Serialize, Deserialize)]
struct Selection {
    /// True for the directory of a source file, which selects the cluster for its subdirectories too.
    is_project: bool,
    /// True while the user has chosen a context instead.
    #[serde(default)]
    is_paused: bool,
}

impl Registry {
    /// Opens this user's registry.
    pub fn open() -> Result<Self, CommandError> {
        Ok(Self { directory: user_state_dir()?.join("dev"), here: std::env::current_dir().unwrap_or_default() })
    }

    /// Chooses clusters by the absolute path `source` instead of the working directory, if it is in the project of one.
    pub fn preferring(self, source: Option<&Path>) -> Self {
        let other = source.map(|source| Self { directory: self.directory.clone(), here: source.to_owned() });
        other.filter(Self::is_selected).unwrap_or(self)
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

    /// Makes commands go to the dev cluster of `file`, in its project and in the directory where it was started.
    pub fn select(&self, file: &Path, started_in: &Path) -> Result<(), CommandError> {
        private_directory(&self.directory.join("selected"))?;
        // That directory may be another project's.
        let is_project = self.read_selection(started_in).is_some_and(|known| known.is_project);
        write_json(&self.selection(started_in), &Selection { is_project, is_paused: false })?;
        write_json(&self.selection(&project_of(file)), &Selection { is_project: true, is_paused: false })
    }

    /// Lets commands in the working directory go to the current context again.
    pub fn deselect(&self) -> Result<(), CommandError> {
        self.set_paused(true).map(drop)
    }

    /// Undoes [`Self::deselect`]. Returns false if the working directory has never had a dev cluster.
    pub fn reselect(&self) -> Result<bool, CommandError> {
        self.set_paused(false)
    }

    /// Changes only the innermost mark, because the others are those of other projects.
    fn set_paused(&self, is_paused: bool) -> Result<bool, CommandError> {
        let Some((directory, selection)) = self.selections().next() else { return Ok(false) };
        write_json(&self.selection(directory), &Selection { is_paused, ..selection }).map(|()| true)
    }

    /// Returns true if commands in the working directory are meant for a dev cluster, whether it is running or not.
    pub fn is_selected(&self) -> bool {
        self.selections().next().is_some_and(|(_, selection)| !selection.is_paused)
    }

    /// Returns the marks that apply to the working directory, the innermost first.
    fn selections(&self) -> impl Iterator<Item = (&Path, Selection)> {
        let marks = self.here.ancestors().filter_map(|directory| Some((directory, self.read_selection(directory)?)));
        marks.filter(|(directory, selection)| selection.is_project || *directory == self.here)
    }

    fn read_selection(&self, directory: &Path) -> Option<Selection> {
        serde_json::from_slice(&read_private(&self.selection(directory)).ok()?).ok()
    }

    /// Returns the running cluster of the innermost project around the working directory, else the one that was started there. In a
    /// directory that has never had one, any will do. It is an error if that leaves several.
    fn of_working_directory(&self) -> Result<Option<Running>, CommandError> {
        let here = &self.here;
        let closeness = |running: &Running| {
            let project = project_of(&running.file);
            let depth = here.starts_with(&project).then(|| project.components().count());
            (depth, running.started_in == *here)
        };
        let mut running = self.running();
        // The cluster of an outer or another project never stands in for one that has stopped.
        if let Some((project, _)) = self.selections().find(|(_, selection)| selection.is_project) {
            running.retain(|running| project_of(&running.file) == project || running.started_in == *here);
        }
        let closest = running.iter().map(closeness).max();
        if closest == Some((None, false)) && self.is_selected() {
            return Ok(None);
        }
        running.retain(|running| Some(closeness(running)) == closest);
        if running.len() < 2 {
            return Ok(running.pop());
        }
        let error = CommandError::new("several dev clusters are running; select one, or change to its directory");
        Err(running.iter().fold(error, |error, cluster| {
            let file = cluster.file.display();
            let data = cluster.data.display();
            error.cause(format!("{file}: --server {}, or --data {data} with `dev`", cluster.urls()[0]))
        }))
    }

    /// Returns the running cluster with its data in `data`; without `data`, that of the working directory.
    pub fn find(&self, data: Option<&Path>) -> Result<Option<Running>, CommandError> {
        let Some(data) = data else { return self.of_working_directory() };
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
        self.directory.join(file_name_for(data))
    }

    fn selection(&self, directory: &Path) -> PathBuf {
        self.directory.join("selected").join(file_name_for(directory))
    }
}

/// Returns the directory of a source file, without symbolic links, as the working directory is.
fn project_of(file: &Path) -> PathBuf {
    let directory = file.parent().unwrap_or(file);
    fs::canonicalize(directory).unwrap_or_else(|_| directory.to_path_buf())
}

fn file_name_for(directory: &Path) -> String {
    let directory = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_path_buf());
    format!("{}.json", Revision::of(&directory.to_string_lossy()).short())
}
