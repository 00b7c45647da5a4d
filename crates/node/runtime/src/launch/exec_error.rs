use std::io;
use std::path::PathBuf;

use icefield_spec::{Limit, LimitedResource};

use crate::data::record::RecordError;

/// The reason why a process could not become a program of a replica. `user` is the text of `LaunchSpec::user_suffix`.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ExecError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error("{} is gone", .0.display())]
    NoLaunchSpec(PathBuf),
    #[error("cannot join the cgroup {}: {source}", group.display())]
    JoinCgroup { group: PathBuf, source: io::Error },
    /// The cause is left out, because it could reveal some of the content.
    #[error("{} cannot be read", .0.display())]
    UnreadableSecrets(PathBuf),
    #[error("its secret variables are gone; it is started anew")]
    NoSecrets,
    #[error("its supervisor has ended")]
    NoSupervisor,
    #[error(transparent)]
    Sandbox(io::Error),
    #[error("cannot take on its user: {source}{user}")]
    User { source: io::Error, user: String },
    #[error("cannot have {what}: {source}")]
    MountNamespace { what: &'static str, source: io::Error },
    #[error("cannot give way to other programs: {0}")]
    Nice(#[source] io::Error),
    #[error(
        "the limit {} = {limit} is higher than the highest that programs can have here, {highest}: lower it, or raise that of the \
         node's agent (Limit{}= in its unit)", resource.word(), resource.word().to_uppercase()
    )]
    Limit { resource: LimitedResource, limit: Limit, highest: u64 },
    #[error("cannot limit {}: {source}", resource.word())]
    NotLimited { resource: LimitedResource, source: io::Error },
    #[error("cannot enter the directory {}: {source}{user}", directory.display())]
    Directory { directory: PathBuf, source: io::Error, user: String },
    #[error("{name} cannot be executed: {problem}")]
    TooLong { name: String, problem: String },
    /// `name` is the program's name and a colon, if that differs from its file's.
    #[error("{name}cannot execute {}: {source}{user}", file.display())]
    Execute { name: String, file: PathBuf, source: io::Error, user: String },
}
