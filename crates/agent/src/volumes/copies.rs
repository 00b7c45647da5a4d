use std::collections::{BTreeMap, BTreeSet};
use std::io;

use icefield_api::{CopyState, VolumeCopy};
use icefield_plan::{ReplicaId, VolumeFetch, VolumeFolder};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::fetch::fetch;
use super::removal::{delete_removed, set_aside};
use crate::Security;
use crate::agent_loop::AgentEvent;
use crate::data::Home;

/// The volumes that this node copies from others.
#[derive(Debug)]
pub(crate) struct Copies {
    home: Home,
    security: Security,
    events: mpsc::UnboundedSender<AgentEvent>,
    copies: BTreeMap<VolumeFolder, Copy>,
}

#[derive(Debug)]
struct Copy {
    state: Option<CopyState>,
    task: Option<JoinHandle<()>>,
}

impl Copies {
    /// Creates an empty set, and deletes what an earlier agent did not complete.
    pub(crate) fn new(home: &Home, security: Security, events: mpsc::UnboundedSender<AgentEvent>) -> Self {
        let copies = Self { home: home.clone(), security, events, copies: BTreeMap::new() };
        if let Ok(left) = std::fs::read_dir(home.incomplete_volumes()) {
            left.flatten().for_each(|entry| copies.discard(&entry.file_name().to_string_lossy()));
        }
        copies
    }

    /// Begins with the copies that a new plan has, and ends those that it no longer has.
    pub(crate) fn follow(&mut self, fetches: &BTreeMap<ReplicaId, VolumeFetch>) {
        let wanted: BTreeSet<&VolumeFolder> = fetches.values().map(|fetch| &fetch.folder).collect();
        let over: Vec<VolumeFolder> = self.copies.keys().filter(|folder| !wanted.contains(folder)).cloned().collect();
        for folder in over {
            self.copies.remove(&folder);
            self.discard(folder.as_str());
        }
        for fetch in
            fetches.values().filter(|fetch| !self.copies.contains_key(&fetch.folder)).cloned().collect::<Vec<_>>()
        {
            let copy = self.begin(fetch.clone());
            self.copies.insert(fetch.folder, copy);
        }
    }

    fn begin(&self, wanted: VolumeFetch) -> Copy {
        // Only a complete copy gets its final name.
        if self.home.volume_folder(&wanted.folder).exists() {
            return Copy { state: Some(CopyState::Done), task: None };
        }
        let home = self.home.clone();
        let security = self.security.clone();
        let events = self.events.clone();
        let task = tokio::spawn(async move {
            let folder = wanted.folder.clone();
            let publish = |state| {
                let copy = VolumeCopy { folder: folder.clone(), state };
                // Sending fails only if the agent has ended.
                let _ = events.send(AgentEvent::VolumesCopied(copy));
            };
            let last = fetch(wanted, home, security, |progress| publish(CopyState::Copying(progress))).await;
            publish(last);
        });
        Copy { state: None, task: Some(task) }
    }

    /// Records the state of a copy.
    pub(crate) fn record(&mut self, VolumeCopy { folder, state }: VolumeCopy) {
        if let Some(copy) = self.copies.get_mut(&folder) {
            copy.state = Some(state);
        }
    }

    /// Returns the state of all copies that have begun.
    pub(crate) fn report(&self) -> Vec<VolumeCopy> {
        let begun = self.copies.iter().filter_map(|(folder, copy)| Some((folder, copy.state.clone()?)));
        begun.map(|(folder, state)| VolumeCopy { folder: folder.clone(), state }).collect()
    }

    /// Deletes an incomplete copy.
    fn discard(&self, name: &str) {
        match set_aside(&self.home, &self.home.incomplete_volumes().join(name)) {
            Ok(()) => delete_removed(&self.home),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(name, %error, "an incomplete copy of volumes stays until the next start"),
        }
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
