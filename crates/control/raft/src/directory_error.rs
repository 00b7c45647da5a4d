use std::io;
use std::path::PathBuf;

use icefield_cluster::state::UnsupportedVersion;

/// The reason why a server's directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A newer version of icefield wrote the directory.
    #[error(
        "{path} has format {found}, written by a newer icefield; this one reads up to format {reads}: start the newer \
         one"
    )]
    Newer {
        /// The file that states the format.
        path: PathBuf,
        /// The directory's format.
        found: u64,
        /// The newest format that this version reads.
        reads: u32,
    },
    /// A development build from before the first release wrote the directory.
    #[error(
        "{path} was written by a development build from before the first release, whose format this icefield cannot read; \
         nothing was changed: run that build, or move the directory away, create a new cluster and apply your files again"
    )]
    Unreleased {
        /// The server's data directory.
        path: PathBuf,
    },
    /// The state belongs to a cluster of a newer version.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVersion),
    /// The directory belongs to another server.
    #[error("{path} holds the data of server {owner:?}; give server {server:?} a directory of its own")]
    Foreign {
        /// The server's data directory.
        path: PathBuf,
        /// The server that the directory belongs to.
        owner: String,
        /// The server that was started with the directory.
        server: String,
    },
    /// The directory belongs to a group that other servers formed.
    #[error(
        "{path} belongs to a Raft group of {}, but this server was started with {}; start it with the same servers as before", before.join(", "), now.join(", ")
    )]
    OtherGroup {
        /// The server's data directory.
        path: PathBuf,
        /// The initial members recorded in the directory.
        before: Vec<String>,
        /// The initial members that the server was started with.
        now: Vec<String>,
    },
    /// The server was told to form or join a group, but its directory already belongs to one.
    #[error(
        "{path} already contains server data; start without --join to resume that server, or use a new data directory"
    )]
    NotEmpty {
        /// The server's data directory.
        path: PathBuf,
    },
    /// The directory is empty, and the server was not told to form or join a group.
    #[error(
        "{path} contains no server data; form a new cluster (--new-cluster) or join one (--join URL --token TOKEN)"
    )]
    Empty {
        /// The server's data directory.
        path: PathBuf,
    },
    /// Another running server uses the directory.
    #[error("{path} is in use by another running server; stop that one first, or choose another directory")]
    InUse {
        /// The locked directory or file.
        path: PathBuf,
    },
    /// A file in the directory is damaged.
    #[error(
        "{path} is damaged: {reason}; if the other servers run, move the directory {} away, remove this server \
         (`icefield cluster member remove`) and join it again; otherwise restore a backup", path.parent().unwrap_or(path).display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The directory or a file in it cannot be read or written.
    #[error("cannot access {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}
