use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use icefield_dns::DnsError;
use icefield_spec::Name;

/// An error of an agent, or of clearing an agent's directory.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The directory cannot be used.
    #[error("cannot use the directory {}: {source}", directory.display())]
    Directory {
        /// The agent's data directory.
        directory: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A development build from before the first release wrote the data directory.
    #[error(
        "{} was written by a development build from before the first release, whose format this icefield cannot read; \
         nothing was changed: run that build, or stop its replicas, move the directory away (it holds their volumes) and \
         join the node again",
        directory.display()
    )]
    UnreleasedFormat {
        /// The data directory.
        directory: PathBuf,
    },
    /// The data directory has an unsupported format version.
    #[error(
        "{} has format {found}, but this icefield reads format {supported}; nothing was changed: run the icefield that wrote it",
        directory.display()
    )]
    UnsupportedFormat {
        /// The data directory.
        directory: PathBuf,
        /// Its format version.
        found: u32,
        /// The format version that this binary supports.
        supported: u32,
    },
    /// Another agent uses the directory.
    #[error("another agent is using the data directory {}; stop it first, or use a different directory", directory.display())]
    Running {
        /// The agent's data directory.
        directory: PathBuf,
    },
    /// The directory belongs to another node.
    #[error(
        "the data directory {} belongs to node {owner}, not to {node}; use a separate directory for each node", directory.display()
    )]
    OtherNode {
        /// The agent's data directory.
        directory: PathBuf,
        /// The node that owns the directory.
        owner: Name,
        /// The node that tried to use it.
        node: Name,
    },
    /// The agent's API or cache cannot listen.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// A timerfd cannot be created.
    #[error("cannot create a timer: {0}; check the open file limit (`ulimit -n`)")]
    Timer(#[source] io::Error),
    /// The DNS server cannot start.
    #[error(transparent)]
    Dns(#[from] DnsError),
    /// No shim command is configured.
    #[error("invalid agent config: the shim command is empty")]
    NoShim,
    /// Replicas were killed, but still exist after the timeout.
    #[error("{count} replicas of {} were killed but have not exited yet; try again", directory.display())]
    Lingering {
        /// The agent's data directory.
        directory: PathBuf,
        /// The number of replicas that remain.
        count: usize,
    },
    /// The agent's main task exited unexpectedly.
    #[error("the agent crashed; see its log")]
    Failed,
}
