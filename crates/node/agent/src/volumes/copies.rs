use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use icefield_api::{CopyState, VolumeCopy};
use icefield_plan::{Epoch, VolumeFetch, VolumeId};
use tokio::task::JoinHandle;
use tracing::Instrument;

use super::VolumeStore;
use super::fetch::{fetch, staging_directory};
use super::removal::{delete_removed, move_to_trash};
use crate::Security;
use crate::outbox::Outbox;

/// The incoming volume migrations.
#[derive(Debug)]
pub(crate) struct Copies {
    store: VolumeStore,
    security: Security,
    events: Outbox<VolumeCopy>,
    copies: BTreeMap<(VolumeId, Epoch), Copy>,
}

#[derive(Debug)]
struct Copy {
    state: Option<CopyState>,
    task: JoinHandle<()>,
}

impl Copies {
    /// Creates an empty set, and deletes what a previous agent did not complete.
    pub(crate) fn new(store: VolumeStore, security: Security, events: Outbox<VolumeCopy>) -> Self {
        let copies = Self { store, security, events, copies: BTreeMap::new() };
        if let Ok(left) = std::fs::read_dir(copies.store.dirs().incomplete_volumes()) {
            left.flatten().for_each(|entry| copies.discard(&entry.path()));
        }
        copies
    }

    /// Starts the copies in a new node config, and cancels those that it no longer has.
    pub(crate) fn sync(&mut self, fetches: &BTreeMap<VolumeId, VolumeFetch>) {
        let over = self.copies.extract_if(.., |(id, epoch), _| fetches.get(id).is_none_or(|own| own.epoch != *epoch));
        for (id, epoch) in over.map(|(key, _)| key).collect::<Vec<_>>() {
            self.discard(&staging_directory(self.store.dirs(), id, epoch));
        }
        for (id, desired) in fetches {
            if !self.copies.contains_key(&(*id, desired.epoch)) {
                self.copies.insert((*id, desired.epoch), self.begin(*id, desired.clone()));
            }
        }
    }

    fn begin(&self, id: VolumeId, desired: VolumeFetch) -> Copy {
        let store = self.store.clone();
        let security = self.security.clone();
        let events = self.events.clone();
        let copy = async move {
            let epoch = desired.epoch;
            let publish = move |state| {
                events.send(VolumeCopy { id, epoch, state });
            };
            let last = fetch(id, desired, store, security, publish.clone()).await;
            publish(last);
        };
        Copy { state: None, task: tokio::spawn(copy.in_current_span()) }
    }

    /// Records the state of a copy.
    pub(crate) fn record(&mut self, VolumeCopy { id, epoch, state }: VolumeCopy) {
        if let Some(copy) = self.copies.get_mut(&(id, epoch)) {
            copy.state = Some(state);
        }
    }

    /// Returns the state of all copies that have begun.
    pub(crate) fn report(&self) -> Vec<VolumeCopy> {
        let report = |(&(id, epoch), copy): (&(VolumeId, Epoch), &Copy)| {
            Some(VolumeCopy { id, epoch, state: copy.state.clone()? })
        };
        self.copies.iter().filter_map(report).collect()
    }

    /// Deletes an incomplete copy.
    fn discard(&self, directory: &Path) {
        match move_to_trash(self.store.dirs(), directory) {
            Ok(()) => delete_removed(self.store.dirs()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(%error, "cannot delete {}; will retry when the agent restarts", directory.display())
            }
        }
    }
}

impl Drop for Copy {
    fn drop(&mut self) {
        self.task.abort();
    }
}
