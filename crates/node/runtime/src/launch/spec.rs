use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use icefield_plan::ReplicaId;
use icefield_spec::{Bytes, MemoryLimit, Millis, Name, Stop, Timestamp, VolumeSource};
use serde::{Deserialize, Serialize};

use super::background::foreground_option;
use super::{ExecContext, Incarnation};
use crate::Account;
use crate::data::Access;
use crate::log::LogLimits;
use crate::network::ReplicaNetwork;
use crate::process::Process;
use crate::time::Uptime;

/// The prefix for a service's variables while they pass through a process that still runs as root.
///
/// The dynamic linker runs code that `LD_PRELOAD` and similar variables name. Without the prefix, root would run code of the
/// service.
pub const DEFERRED_ENV_PREFIX: &str = "ICEFIELD_FOR_PROGRAM_";

/// `run.json`: one run of a replica, for its supervisor and for the next agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchSpec {
    /// The run ID, unique per replica.
    pub run: u64,
    /// The replica ID.
    pub replica: ReplicaId,
    /// The revision, ports and volumes that the replica starts with.
    pub incarnation: Incarnation,
    /// The replica's UDP-only ports. Another process may use the same numbers for TCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub udp_ports: Vec<Name>,
    /// The number of restarts before this run.
    pub restarts: u32,
    /// The number of consecutive failures before this run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// The stop signal settings, which the supervisor applies.
    pub stop: Stop,
    /// The time from the stop signal to SIGKILL.
    pub stop_grace: Millis,
    /// The drain period after its removal from service discovery.
    pub drain: Millis,
    /// The memory request.
    pub memory: Bytes,
    /// The memory limit, if it differs from the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<MemoryLimit>,
    /// The replica's current CPU and memory, if the cluster sizes it automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<icefield_spec::Size>,
    /// The process to execute.
    pub program: ProgramSpec,
    /// The container or virtual machine that the program runs in. `program` then has only its variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxSpec>,
    /// The user that its programs run as; `None` for the agent's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<Account>,
    /// The execution context of its processes, apart from the user.
    #[serde(default, skip_serializing_if = "ExecContext::is_default")]
    pub exec_context: ExecContext,
    /// The directories to chown to the replica's user before the start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<PathBuf>,
    /// The volumes that are mounted while it runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<Mount>,
    /// The locks of the replica's volumes on this node, which its supervisor holds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<PathBuf>,
    /// The directories of the shared volumes among them, each with the lock and the data. Other supervisors hold these locks too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_volumes: Vec<PathBuf>,
    /// True for a job, which is never restarted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// The secret variables of the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<SecretVariables>,
    /// The directories of the cgroups that the program joins.
    pub groups: Vec<PathBuf>,
    /// The log rotation limits.
    pub log: LogLimits,
    /// The fencing deadline of a singleton, which the agent can extend later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Uptime>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl LaunchSpec {
    /// True if `path` is the lock or the data directory of a shared local volume.
    pub fn is_of_shared_volume(&self, path: &std::path::Path) -> bool {
        self.shared_volumes.iter().any(|volume| path.starts_with(volume))
    }

    /// Returns the memory limit of the program; `None` if it is unlimited.
    pub fn max_memory(&self) -> Option<Bytes> {
        self.memory_limit.map_or(Some(self.memory), MemoryLimit::bytes)
    }

    /// Returns the memory limit of the replica's cgroups, which includes the overhead of its sandbox.
    pub fn max_cgroup_memory(&self) -> Option<Bytes> {
        let overhead = self.sandbox.as_ref().map_or(0, |sandbox| sandbox.overhead.get());
        Some(Bytes::new(self.max_memory()?.get().saturating_add(overhead)))
    }

    /// Returns the TCP ports that are reserved for the replica.
    pub fn tcp_ports(&self) -> impl Iterator<Item = (&Name, u16)> {
        self.incarnation
            .ports
            .iter()
            .filter(|(name, _)| !self.udp_ports.contains(name))
            .map(|(name, number)| (name, *number))
    }

    /// Returns the access to the replica's files. It matches the owner of the replica's directories.
    pub fn access(&self) -> Access {
        let owner = if self.directories.is_empty() { None } else { self.account.as_ref() };
        if self.sandbox.is_some() { Access::for_sandbox_account(owner) } else { Access::of(owner) }
    }

    /// Returns a string that names the program's user, to end an error message with. It is empty if that is the agent's user.
    pub(super) fn user_suffix(&self) -> String {
        match &self.account {
            Some(account) => format!(" (as user {}, {})", account.name, account.uid),
            None => String::new(),
        }
    }
}

/// A program with its arguments, environment and working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// The path of the executable.
    pub program: PathBuf,
    /// The arguments, including `argv[0]`.
    pub arguments: Vec<String>,
    /// Its complete environment.
    pub environment: BTreeMap<String, String>,
    /// The working directory.
    pub directory: PathBuf,
}

impl ProgramSpec {}

/// The part of a launch spec for a container or virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxSpec {
    /// The name of the driver.
    pub driver: String,
    /// The sandbox's own address and its ports, unless it uses the network of the host.
    pub(crate) network: Option<ReplicaNetwork>,
    /// The sandbox's memory overhead, on top of the unit's limit.
    pub overhead: Bytes,
    /// Opaque driver-specific settings.
    pub(crate) settings: serde_json::Value,
}

impl SandboxSpec {
    /// True for a virtual machine, whose volumes are disk images.
    pub fn is_vm(&self) -> bool {
        self.driver.ends_with("-qemu") || self.driver.ends_with("-firecracker")
    }
}

/// A volume of a replica that must be mounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The mount point.
    pub target: PathBuf,
    /// The NFS export or RBD image.
    pub source: VolumeSource,
}

/// The secret variables of a program. No record contains their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretVariables {
    /// The names of the variables, without those of sidecars and init steps.
    pub names: Vec<String>,
    /// The tmpfs file that holds all values by [`Self::key`] until the program starts. Reading it deletes it.
    pub file: PathBuf,
}

impl SecretVariables {
    /// Returns the key in [`Self::file`] of a variable of `task`, or of the main program. No name contains the separator.
    pub fn key(task: Option<&Name>, variable: &str) -> String {
        task.map_or_else(|| variable.to_owned(), |task| format!("{task}={variable}"))
    }

    /// Reverses [`Self::key`]. Returns `None` if the variable belongs to another container.
    pub(crate) fn name<'a>(task: Option<&Name>, key: &'a str) -> Option<&'a str> {
        match key.split_once('=') {
            Some((owner, variable)) => (owner == task?.as_str()).then_some(variable),
            None => task.is_none().then_some(key),
        }
    }
}

/// `process.json`: the process of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRecord {
    /// See [`LaunchSpec::run`].
    pub run: u64,
    /// The main process.
    #[serde(flatten)]
    pub process: Process,
    /// The start time.
    pub started_at: Timestamp,
}

/// `stop.json`: the agent's request to stop a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    /// See [`LaunchSpec::run`].
    pub run: u64,
    /// The deadline at which remaining processes get SIGKILL.
    pub kill_at: Uptime,
}

/// `exit.json`: the exit status of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// See [`LaunchSpec::run`].
    pub run: u64,
    /// The exit status, or the reason why it was killed.
    pub outcome: Outcome,
    /// The time of the exit.
    pub at: Timestamp,
}

/// The termination reason of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Outcome {
    /// The program exited by itself.
    Exited {
        code: i32,
        /// The name of a background process that it left behind, which was stopped too.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        left: Option<String>,
    },
    /// The process was killed by a signal.
    Signalled { signal: i32 },
    /// The process was OOM-killed for exceeding its memory limit, or the memory of its node.
    OutOfMemory { limit: Option<Bytes> },
    /// The supervisor killed the program because its node could not renew its lease.
    Fenced,
    /// The program could not be executed.
    NotStarted { message: String },
    /// The container or the virtual machine itself has failed, and not its program.
    Failed { message: String },
    /// Neither a supervisor nor an agent observed the exit.
    #[serde(rename = "unseen")]
    Unknown { message: String },
}

impl Outcome {
    /// Returns the exit code, if the program exited by itself.
    pub const fn code(&self) -> Option<i32> {
        match self {
            Self::Exited { code, .. } => Some(*code),
            _ => None,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited { code: 127, left: None } => f.write_str(
                "exited with status 127; if a command was not found, install it on the node or in the image",
            ),
            Self::Exited { code, left: None } => write!(f, "exited with status {code}"),
            // The command has not begun yet, so only the shell that called it is known.
            Self::Exited { code, left: Some(name) } if ["sh", "bash", "dash"].contains(&name.as_str()) => write!(
                f,
                "exited with status {code}, but left a command running in the background, which was also stopped: run it in the \
                 foreground, without `&`"
            ),
            Self::Exited { code, left: Some(name) } => {
                write!(
                    f,
                    "exited with status {code}, but left {name} running in the background, which was also stopped: "
                )?;
                match foreground_option(name) {
                    Some(option) => write!(f, "run it in the foreground with {option}"),
                    None => f.write_str("run it in the foreground"),
                }
            }
            Self::Signalled { signal } => match signal_name(*signal) {
                Some(name) => write!(f, "killed by {name}"),
                None => write!(f, "killed by signal {signal}"),
            },
            Self::OutOfMemory { limit: None } => {
                f.write_str("OOM-killed: its node ran out of memory; reserve more memory")
            }
            Self::OutOfMemory { limit: Some(limit) } => write!(f, "OOM-killed: out of memory (limit {limit})"),
            Self::Fenced => f.write_str("fenced: the singleton was killed because its node could not renew its lease"),
            Self::NotStarted { message } | Self::Failed { message } | Self::Unknown { message } => f.write_str(message),
        }
    }
}

const fn signal_name(signal: i32) -> Option<&'static str> {
    Some(match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        6 => "SIGABRT",
        7 => "SIGBUS",
        8 => "SIGFPE",
        9 => "SIGKILL",
        10 => "SIGUSR1",
        11 => "SIGSEGV",
        12 => "SIGUSR2",
        13 => "SIGPIPE",
        14 => "SIGALRM",
        15 => "SIGTERM",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_have_readable_messages() {
        let words = |outcome: Outcome| outcome.to_string();
        assert_eq!(words(Outcome::Exited { code: 3, left: None }), "exited with status 3");
        assert_eq!(
            words(Outcome::Exited { code: 0, left: Some("nginx".into()) }),
            "exited with status 0, but left nginx running in the background, which was also stopped: run it in the \
             foreground with -g 'daemon off;'"
        );
        assert_eq!(words(Outcome::Signalled { signal: 9 }), "killed by SIGKILL");
        assert_eq!(words(Outcome::Signalled { signal: 40 }), "killed by signal 40");
        let limit = Some(Bytes::new(64 << 20));
        assert_eq!(words(Outcome::OutOfMemory { limit }), "OOM-killed: out of memory (limit 64MiB)");
    }
}
