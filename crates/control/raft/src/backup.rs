use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use icefield_api::StateVersion;
use icefield_cluster::State;
use icefield_spec::Timestamp;
use openraft::EntryPayload;

use super::directory::{DirectoryMetadata, METADATA_FILE, clear_removed};
use super::directory_error::DirectoryError;
use super::disk::Disk;
use super::group::Group;
use super::log::{self, Change, LogFiles};
use super::members::Member;
use super::propose::ProposeError;
use super::snapshot::{self, Position, SnapshotFile};
use super::types::{Membership, Vote, log_id};

/// The reason why a backup could not be restored, or a directory not recovered.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file is not a backup, or it is damaged.
    #[error("invalid backup: {0}")]
    Damaged(String),
    /// The directory already holds a server's data.
    #[error("{path} already contains server data; restore into an empty directory")]
    NotEmpty {
        /// The server's data directory.
        path: PathBuf,
    },
    /// The directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The state of the backup cannot be used in a new group.
    #[error(transparent)]
    Rejected(Box<dyn Error + Send + Sync>),
}

/// The result of restoring a backup or recovering a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The state's version.
    pub version: StateVersion,
    /// The number of log entries that were applied although they were not known to be committed.
    pub unconfirmed: u64,
    /// True if the CA was omitted, so that the server creates a new one when it starts.
    pub orphaned_ca: bool,
}

/// The contents of a stopped server's directory.
#[derive(Debug)]
pub struct DirectoryContents {
    /// The server's name.
    pub server: String,
    /// The state's version after applying the whole log.
    pub version: StateVersion,
    /// The number of log entries that the server does not know to be committed.
    pub unconfirmed: u64,
    commands: u64,
    /// The number of servers in the group.
    members: usize,
    state: State,
}

impl Group {
    /// Encodes the state as a backup, including everything committed before the call. Only the leader can do this.
    pub async fn backup(&self) -> Result<Bytes, ProposeError> {
        let state = self.current_state().await?;
        encode_backup(&state).map_err(|error| ProposeError::Stopped(error.to_string()))
    }
}

/// Encodes a state in the form that [`restore`] takes.
pub fn encode_backup(state: &State) -> io::Result<Bytes> {
    snapshot::encode(&Position { commands: state.version.get(), ..Position::default() }, state)
}

/// Creates the directory of a new group from a backup. `me` is the group's only server. `group` is the new group's name,
/// by which the servers of the old group see that it is not theirs. `prepare` changes the state before anything is
/// written, or rejects it.
pub fn restore(
    disk: &Arc<dyn Disk>,
    me: Member,
    group: String,
    now: Timestamp,
    backup: &[u8],
    prepare: impl FnOnce(&mut State) -> Result<(), RestoreError>,
) -> Result<Restored, RestoreError> {
    let (position, mut state) = snapshot::decode(backup).map_err(|error| RestoreError::Damaged(error.to_string()))?;
    state.check_supported().map_err(DirectoryError::from)?;
    let io = |source| DirectoryError::Io { path: disk.path(""), source };
    let names = disk.names().map_err(io)?;
    let logs = log::files(&**disk).map_err(io)?;
    if names.iter().any(|name| [METADATA_FILE, SnapshotFile::NAME].contains(&name.as_str()) || logs.contains(name)) {
        return Err(RestoreError::NotEmpty { path: disk.path("") });
    }
    let version = state.version;
    prepare(&mut state)?;
    let orphaned_ca = state.trust.orphaned_ca();
    if orphaned_ca && names.iter().any(|name| name == "identity.pem") {
        // The server would take this identity for one of the new cluster, but the old CA issued it.
        return Err(RestoreError::NotEmpty { path: disk.path("") });
    }
    write_new_group(disk, me, group, now, position.commands, state)?;
    Ok(Restored { version, unconfirmed: 0, orphaned_ca })
}

/// Converts the data directory of a server whose peers are permanently lost into that of a new single-server group. The original files are
/// saved to `copy`.
///
/// Entries that a quorum had committed but this server had not received are lost. Entries that this server had received but that were not
/// committed yet are applied.
pub fn recover(
    disk: &Arc<dyn Disk>,
    api: &str,
    group: String,
    now: Timestamp,
    copy: &dyn Disk,
) -> Result<Restored, RestoreError> {
    let DirectoryContents { server, version, unconfirmed, commands, state, .. } = read_directory(disk)?;
    let io = |disk: &dyn Disk, name: &str, source| DirectoryError::Io { path: disk.path(name), source };
    let logs = log::files(&**disk).map_err(|source| io(&**disk, "", source))?;
    for name in [METADATA_FILE, SnapshotFile::NAME].into_iter().chain(logs.iter().map(String::as_str)) {
        if let Some(content) = disk.read(name).map_err(|source| io(&**disk, name, source))? {
            copy.replace(name, &content).map_err(|source| io(copy, name, source))?;
        }
    }
    // Remove the metadata first, so that no server can start from a half-written directory if this is interrupted.
    disk.remove(METADATA_FILE).map_err(|source| io(&**disk, METADATA_FILE, source))?;
    write_new_group(disk, Member::new(server, api), group, now, commands, state)?;
    Ok(Restored { version, unconfirmed, orphaned_ca: false })
}

impl DirectoryContents {
    /// Returns the state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns true if the server is the only one of its group.
    pub fn is_alone(&self) -> bool {
        self.members <= 1
    }
}

/// Reads the directory of a stopped server and applies its whole log.
pub fn read_directory(disk: &Arc<dyn Disk>) -> Result<DirectoryContents, DirectoryError> {
    let label = DirectoryMetadata::read(&**disk)?;
    let (mut position, mut state) = SnapshotFile::new(Arc::clone(disk)).load()?;
    let damaged = |reason: String| DirectoryError::Damaged { path: disk.path(""), reason };
    let log = LogFiles::open(Arc::clone(disk))?;
    let from = position.applied.map_or(0, |applied| applied.index + 1);
    let committed = log.committed().map_or(0, |committed| committed.index);
    let (entries, _) = log.read(&(from..u64::MAX), usize::MAX).map_err(|error| damaged(error.to_string()))?;
    let mut unconfirmed = 0;
    for (entry, _) in entries {
        match entry.payload {
            EntryPayload::Normal(batch) => {
                unconfirmed += u64::from(entry.log_id.index > committed);
                for command in batch.commands().map_err(|error| damaged(error.to_string()))? {
                    position.commands += 1;
                    state.apply(StateVersion::new(position.commands), command);
                }
            }
            EntryPayload::Membership(members) => position.membership = Membership::new(Some(entry.log_id), members),
            EntryPayload::Blank => {}
        }
    }
    state.check_supported()?;
    let members = position.membership.membership().nodes().count();
    Ok(DirectoryContents {
        server: label.server,
        version: state.version,
        unconfirmed,
        commands: position.commands,
        members,
        state,
    })
}

/// Generates a unique random name for a new group.
pub fn new_group() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Writes the data directory of a single-server group. The metadata is written last, because it marks the directory as valid.
fn write_new_group(
    disk: &Arc<dyn Disk>,
    me: Member,
    group: String,
    now: Timestamp,
    commands: u64,
    mut state: State,
) -> Result<(), DirectoryError> {
    state.reset_after_restore(&me.name, now);
    let label = DirectoryMetadata::single_server(&me.name, group);
    let applied = log_id(1, label.number, 1);
    let members = openraft::Membership::from(BTreeMap::from([(label.number, me)]));
    let membership = Membership::new(Some(applied), members);
    let position = Position { applied: Some(applied), membership, commands };
    clear_removed(&**disk).map_err(|source| DirectoryError::Io { path: disk.path(""), source })?;
    let write = |name: &str, content: io::Result<Bytes>| {
        let written = content.and_then(|content| disk.replace(name, &content));
        written.map_err(|source| DirectoryError::Io { path: disk.path(name), source })
    };
    write(SnapshotFile::NAME, snapshot::encode(&position, &state))?;
    log::remove(&**disk).map_err(|source| DirectoryError::Io { path: disk.path(""), source })?;
    let log = LogFiles::open(Arc::clone(disk))?;
    let changes = [Change::Vote(Vote::new(1, label.number)), Change::Purge(applied)];
    log.write(&changes, Some(applied))
        .map_err(|error| DirectoryError::Damaged { path: disk.path(""), reason: error.to_string() })?;
    drop(log);
    label.write(&**disk).map_err(|source| DirectoryError::Io { path: disk.path(METADATA_FILE), source })
}
