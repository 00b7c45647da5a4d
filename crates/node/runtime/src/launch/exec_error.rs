use std::io;
use std::path::PathBuf;

use icefield_spec::{Limit, LimitedResource};

use crate::data::record::RecordError;

/// An error between fork and exec of a replica's process. `user` is the result of `LaunchSpec::user_suffix`.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ExecError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("{} not found", .0.display())]
    NoLaunchSpec(PathBuf),
    #[error("cannot join the cgroup {}: {source}", group.display())]
    JoinCgroup { group: PathBuf, source: io::Error },
    /// The cause is omitted, because it could reveal some of the content.
    #[error("cannot read {}", .0.display())]
    UnreadableSecrets(PathBuf),
    #[error("the secret variables are missing; the replica will be restarted")]
    NoSecrets,
    #[error("the supervisor has exited")]
    NoSupervisor,
    #[error(transparent)]
    Sandbox(io::Error),
    #[error("cannot switch user: {source}{user}")]
    User { source: io::Error, user: String },
    #[error("cannot set up {what}: {source}")]
    MountNamespace { what: &'static str, source: io::Error },
    #[error("cannot set the nice value: {0}")]
    Nice(#[source] io::Error),
    #[error(
        "the limit {} = {limit} exceeds this node's hard limit of {highest}: lower it, or raise the agent's (Limit{}= in its \
         systemd unit)", resource.as_str(), resource.as_str().to_uppercase()
    )]
    Limit { resource: LimitedResource, limit: Limit, highest: u64 },
    #[error("cannot set the rlimit {}: {source}", resource.as_str())]
    NotLimited { resource: LimitedResource, source: io::Error },
    #[error("cannot enter the directory {}: {source}{user}", directory.display())]
    Directory { directory: PathBuf, source: io::Error, user: String },
    #[error("cannot execute {name}: {problem}")]
    TooLong { name: String, problem: String },
    /// `name` is the program's name and a colon, if that differs from its file's.
    #[error("{name}cannot execute {}: {source}{user}", file.display())]
    Execute { name: String, file: PathBuf, source: io::Error, user: String },
}
