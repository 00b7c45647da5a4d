use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::directory_error::DirectoryError;
use super::disk::Disk;
use super::format::{Mismatch, mismatch};
use super::log;
use super::snapshot::SnapshotFile;
use super::start::Start;

/// The only directory format that this version reads and writes.
const FORMAT_VERSION: u32 = 1;

/// The name of the file that says which server and which group a directory belongs to.
pub(super) const METADATA_FILE: &str = "server.json";

/// The name of the file that marks the directory of a server that was removed from its group.
const REMOVED_MARKER_FILE: &str = "removed";

/// The metadata of a data directory: the server and Raft group that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DirectoryMetadata {
    format_version: u32,
    /// The server's name.
    pub(super) server: String,
    /// The server's Raft ID.
    pub(super) number: u64,
    /// The group's name.
    pub(super) group: String,
    /// The initial members of the group; empty if this server joined later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    founders: Vec<String>,
    /// The URLs of the servers that this one has asked to join; empty if it is an initial member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) join_urls: Vec<String>,
}

/// Checks, without writing anything, that this binary can use the server directory `data`. A directory that is missing, or
/// that belongs to no server yet, passes.
///
/// # Errors
/// The directory has another format, or its label is damaged or unreadable.
pub fn check_format(data: &Path) -> Result<(), DirectoryError> {
    let path = data.join(METADATA_FILE);
    match std::fs::read(&path) {
        Ok(text) => DirectoryMetadata::parse(data, &text).map(drop),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
        Err(source) => Err(DirectoryError::Io { path, source }),
    }
}

/// Returns true if the directory already belongs to a server.
pub fn is_used(disk: &dyn Disk) -> bool {
    disk.size(METADATA_FILE).is_ok_and(|size| size.is_some())
}

/// Records in a server's directory that the server was removed from its group. Its own log does not always say so.
pub fn mark_removed(disk: &dyn Disk) -> io::Result<()> {
    disk.replace(REMOVED_MARKER_FILE, b"")
}

/// Returns true if the directory's server was removed from its group.
pub fn was_removed(disk: &dyn Disk) -> bool {
    disk.size(REMOVED_MARKER_FILE).is_ok_and(|size| size.is_some())
}

/// Deletes the record of a removal, because the directory will belong to a new group.
pub(super) fn clear_removed(disk: &dyn Disk) -> io::Result<()> {
    disk.remove(REMOVED_MARKER_FILE)
}

impl DirectoryMetadata {
    /// Reads the directory's metadata, or initializes it if the directory is empty.
    pub(super) fn open(disk: &dyn Disk, server: &str, start: &Start) -> Result<Self, DirectoryError> {
        let io = |source| DirectoryError::Io { path: disk.path(METADATA_FILE), source };
        if let Some(text) = disk.read(METADATA_FILE).map_err(io)? {
            return Self::parse_and_check(disk, &text, server, start);
        }
        let logs = log::files(disk).map_err(io)?;
        if !logs.is_empty() || disk.size(SnapshotFile::NAME).map_err(io)?.is_some() {
            let reason = "the file is missing, but a log or snapshot exists; if `icefield cluster recover` was interrupted here, its backup \
             copy next to this directory is complete";
            let reason = reason.to_owned();
            return Err(DirectoryError::Damaged { path: disk.path(METADATA_FILE), reason });
        }
        let (number, group, founders, join_urls) = match start {
            Start::Form(founders) => {
                (founders.number(server).unwrap_or_default(), founders.group(), founders.names(), Vec::new())
            }
            Start::Join { number, group, urls } => (*number, group.clone(), Vec::new(), urls.clone()),
            Start::Resume => return Err(DirectoryError::Empty { path: disk.path("") }),
        };
        let label = Self { format_version: FORMAT_VERSION, server: server.into(), number, group, founders, join_urls };
        label.write(disk).map_err(io)?;
        Ok(label)
    }

    /// Creates the metadata for a single-server group.
    pub(super) fn single_server(server: &str, group: String) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            server: server.into(),
            number: 1,
            group,
            founders: vec![server.into()],
            join_urls: Vec::new(),
        }
    }

    /// Reads the metadata of an initialized directory.
    pub(super) fn read(disk: &dyn Disk) -> Result<Self, DirectoryError> {
        let io = |source| DirectoryError::Io { path: disk.path(METADATA_FILE), source };
        let text = disk.read(METADATA_FILE).map_err(io)?;
        let text = text.ok_or_else(|| DirectoryError::Empty { path: disk.path("") })?;
        Self::parse(&disk.path(""), &text)
    }

    /// Parses a directory's metadata, and checks that it belongs to this server.
    fn parse_and_check(disk: &dyn Disk, text: &[u8], server: &str, start: &Start) -> Result<Self, DirectoryError> {
        let label = Self::parse(&disk.path(""), text)?;
        if label.server != server {
            let owner = label.server;
            let server = server.to_owned();
            return Err(DirectoryError::Foreign { path: disk.path(""), owner, server });
        }
        match start {
            Start::Form(founders) if founders.names() != label.founders => {
                let before = label.founders;
                let now = founders.names();
                Err(DirectoryError::OtherGroup { path: disk.path(""), before, now })
            }
            Start::Join { number, group, .. } if (*number, group) != (label.number, &label.group) => {
                Err(DirectoryError::NotEmpty { path: disk.path("") })
            }
            _ => Ok(label),
        }
    }

    fn parse(data: &Path, text: &[u8]) -> Result<Self, DirectoryError> {
        let damaged = |error: serde_json::Error| DirectoryError::Damaged {
            path: data.join(METADATA_FILE),
            reason: error.to_string(),
        };
        // The format is read first, by itself, because other formats may have other fields.
        let value: serde_json::Value = serde_json::from_slice(text).map_err(damaged)?;
        match mismatch(&value, FORMAT_VERSION) {
            Some(Mismatch::Newer(found)) => {
                Err(DirectoryError::Newer { path: data.join(METADATA_FILE), found, reads: FORMAT_VERSION })
            }
            Some(Mismatch::Unreleased) => Err(DirectoryError::Unreleased { path: data.into() }),
            None => serde_json::from_value(value).map_err(damaged),
        }
    }

    /// Writes the metadata file.
    pub(super) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.replace(METADATA_FILE, &serde_json::to_vec_pretty(self)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::disk::DirectoryDisk;
    use super::super::members::{InitialMembers, Member};
    use super::*;

    fn form(names: &[&str]) -> Start {
        Start::Form(InitialMembers::new(names.iter().map(|name| Member::new(*name, "")).collect()))
    }

    fn disk(home: &tempfile::TempDir) -> DirectoryDisk {
        DirectoryDisk::open(home.path().to_owned()).unwrap()
    }

    #[test]
    fn only_the_server_of_a_directory_opens_it_again() {
        let home = tempfile::tempdir().unwrap();
        let disk = disk(&home);
        let group = form(&["a", "b"]);
        assert!(matches!(DirectoryMetadata::open(&disk, "a", &Start::Resume), Err(DirectoryError::Empty { .. })));
        let label = DirectoryMetadata::open(&disk, "a", &group).unwrap();
        assert_eq!(DirectoryMetadata::open(&disk, "a", &group).unwrap(), label);
        assert_eq!(DirectoryMetadata::open(&disk, "a", &Start::Resume).unwrap(), label);
        assert!(matches!(DirectoryMetadata::open(&disk, "b", &group), Err(DirectoryError::Foreign { .. })));
        assert!(matches!(DirectoryMetadata::open(&disk, "a", &form(&["a"])), Err(DirectoryError::OtherGroup { .. })));
        let join = Start::Join { number: 9, group: "g".into(), urls: Vec::new() };
        assert!(matches!(DirectoryMetadata::open(&disk, "a", &join), Err(DirectoryError::NotEmpty { .. })));
    }

    #[test]
    fn a_newer_format_and_junk_are_rejected() {
        let home = tempfile::tempdir().unwrap();
        let disk = disk(&home);
        let group = form(&["a", "b"]);
        let label = home.path().join(METADATA_FILE);
        fs::write(&label, r#"{"format_version": 2, "whatever": true}"#).unwrap();
        let error = DirectoryMetadata::open(&disk, "a", &group).unwrap_err();
        assert!(error.to_string().contains("newer icefield"), "{error}");
        for junk in ["", "\u{0}\u{1}", "{}", "[1]"] {
            fs::write(&label, junk).unwrap();
            assert!(
                matches!(DirectoryMetadata::open(&disk, "a", &group), Err(DirectoryError::Damaged { .. })),
                "{junk:?}"
            );
        }
    }

    #[test]
    fn a_directory_of_a_development_build_is_rejected_whatever_its_number() {
        let home = tempfile::tempdir().unwrap();
        check_format(home.path()).unwrap();
        for format in 1..=3 {
            let label = serde_json::json!({ "format": format, "server": "a", "number": 1, "group": "g" });
            fs::write(home.path().join(METADATA_FILE), label.to_string()).unwrap();
            assert!(matches!(check_format(home.path()), Err(DirectoryError::Unreleased { .. })));
            assert!(matches!(
                DirectoryMetadata::open(&disk(&home), "a", &form(&["a"])),
                Err(DirectoryError::Unreleased { .. })
            ));
            assert!(matches!(DirectoryMetadata::read(&disk(&home)), Err(DirectoryError::Unreleased { .. })));
        }
    }

    #[test]
    fn a_log_or_a_snapshot_without_a_label_is_not_taken_over() {
        for file in ["snapshot", "log-00000001"] {
            let home = tempfile::tempdir().unwrap();
            fs::write(home.path().join(file), "x").unwrap();
            assert!(
                matches!(
                    DirectoryMetadata::open(&disk(&home), "a", &form(&["a"])),
                    Err(DirectoryError::Damaged { .. })
                ),
                "{file}"
            );
        }
    }
}
