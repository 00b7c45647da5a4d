use std::io;
use std::path::PathBuf;

use icefield_cluster::state::UnsupportedVersion;

/// The reason why a server's folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// A newer version of icefield wrote the folder.
    #[error(
        "{path} has format {found}, written by a newer icefield; this one reads up to format {reads}: start the newer \
         one"
    )]
    Newer {
        /// The file that states the format.
        path: PathBuf,
        /// The folder's format.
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
        /// The directory.
        path: PathBuf,
    },
    /// The state belongs to a cluster of a newer version.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVersion),
    /// The folder belongs to another server.
    #[error("{path} holds the data of server {owner:?}; give server {server:?} a folder of its own")]
    Foreign {
        /// The folder.
        path: PathBuf,
        /// The server that the folder belongs to.
        owner: String,
        /// The server that was started with the folder.
        server: String,
    },
    /// The folder belongs to a group that other servers formed.
    #[error(
        "{path} holds the data of a group of {}, and this server is started in a group of {}; start it with the same \
         servers as before", before.join(", "), now.join(", ")
    )]
    OtherGroup {
        /// The folder.
        path: PathBuf,
        /// The group's founders according to the folder.
        before: Vec<String>,
        /// The founders that the server was started with.
        now: Vec<String>,
    },
    /// The server was told to form or join a group, but its folder already belongs to one.
    #[error(
        "{path} holds the data of a server; start it without --join and it goes on, or give the new one a folder of its own"
    )]
    NotEmpty {
        /// The folder.
        path: PathBuf,
    },
    /// The folder is empty, and the server was not told to form or join a group.
    #[error("{path} holds no server's data; form a new cluster (--new-cluster) or join one (--join URL --token TOKEN)")]
    Empty {
        /// The folder.
        path: PathBuf,
    },
    /// Another running server uses the folder.
    #[error("{path} is in use by another running server; stop that one first, or choose another folder")]
    InUse {
        /// The locked folder or file.
        path: PathBuf,
    },
    /// A file in the folder is damaged.
    #[error(
        "{path} is damaged: {reason}; if the other servers run, move the directory {} away, remove this server \
         (`icefield member remove`) and join it again; otherwise restore a backup", path.parent().unwrap_or(path).display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The damage that was found.
        reason: String,
    },
    /// The folder or a file in it cannot be read or written.
    #[error("{path} cannot be used: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}
