use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::{Path, PathBuf};

use icefield_plan::ReplicaId;
use icefield_spec::{Bytes, Millis, Name, Stop, Timestamp};
use serde::{Deserialize, Serialize};

use super::background::foreground_option;
use super::{LogLimits, Surroundings};
use crate::accounts::Account;
use crate::core::Incarnation;
use crate::data::Access;
use crate::driver::sandbox::SandboxOrder;
use crate::process::Process;
use crate::systemd::UnitOrder;
use crate::time::Uptime;
use crate::volumes::Mount;

/// The prefix for a service's variables while they pass through a process that still runs as root.
///
/// The dynamic linker runs code that `LD_PRELOAD` and similar variables name. Without the prefix, root would run code of the
/// service.
pub(crate) const HELD_BACK: &str = "ICEFIELD_FOR_PROGRAM_";

/// `run.json`: one run of a replica, for its supervisor and for the next agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunOrder {
    /// The number that distinguishes this run from the replica's others.
    pub(crate) run: u64,
    pub(crate) replica: ReplicaId,
    pub(crate) incarnation: Incarnation,
    /// The ports that it has declared for UDP only. Their numbers may be another program's for TCP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) udp_ports: Vec<Name>,
    /// The number of restarts before this run.
    pub(crate) restarts: u32,
    /// The number of failures in a row before this run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) failures: u32,
    /// The request to end, which its supervisor passes on.
    pub(crate) stop: Stop,
    pub(crate) stop_grace: Millis,
    /// The time that it runs on after it has left discovery.
    pub(crate) drain: Millis,
    pub(crate) memory: Bytes,
    /// Its present size, if the cluster chooses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) size: Option<icefield_spec::Size>,
    pub(crate) program: ProgramOrder,
    /// The container or virtual machine that the program runs in. `program` then has only its variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sandbox: Option<SandboxOrder>,
    /// The user that its programs run as; `None` for the agent's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<Account>,
    /// The surroundings of its programs besides that user.
    #[serde(default, skip_serializing_if = "Surroundings::is_default")]
    pub(crate) surroundings: Surroundings,
    /// The folders that must belong to that user before it starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) folders: Vec<PathBuf>,
    /// The units that make up the replica, if systemd runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) units: Option<UnitOrder>,
    /// The volumes that are mounted while it runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) mounts: Vec<Mount>,
    /// The locks of the replica's volumes on this node, which its supervisor holds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) locks: Vec<PathBuf>,
    /// True if it is never restarted, because it is a job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) once: bool,
    /// The secret variables of the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<SecretVariables>,
    /// The folders of the control groups that the program joins.
    pub(crate) groups: Vec<PathBuf>,
    pub(crate) log: LogLimits,
    /// The deadline of a singleton, which the agent can extend later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<Uptime>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl RunOrder {
    /// Returns the TCP ports that are reserved for the replica.
    pub(crate) fn tcp_ports(&self) -> impl Iterator<Item = (&Name, u16)> {
        self.incarnation
            .ports
            .iter()
            .filter(|(name, _)| !self.udp_ports.contains(name))
            .map(|(name, number)| (name, *number))
    }

    /// Returns the access to the replica's files. It matches the owner of the replica's folders.
    pub(crate) fn access(&self) -> Access {
        let owner = if self.folders.is_empty() { None } else { self.account.as_ref() };
        if self.sandbox.is_some() { Access::of_sandbox(owner) } else { Access::of(owner) }
    }

    /// Returns a text that names the program's user, to end an error message with. It is empty if that is the agent's user.
    pub(super) fn user_suffix(&self) -> String {
        match &self.account {
            Some(account) => format!(" (as user {}, {})", account.name, account.uid),
            None => String::new(),
        }
    }
}

/// A program with its arguments, environment and working folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgramOrder {
    /// The file that is executed.
    pub(crate) program: PathBuf,
    /// Its arguments, beginning with its own name.
    pub(crate) arguments: Vec<String>,
    /// Its complete environment.
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) folder: PathBuf,
}

impl ProgramOrder {
    /// Returns the same program, started through `shim` as the user of the replica in `folder`. Until then, its variables have the
    /// prefix [`HELD_BACK`].
    pub(crate) fn through_shim(&self, shim: &[OsString], folder: &Path) -> Self {
        let text = |word: &OsStr| word.to_string_lossy().into_owned();
        let own = shim.iter().map(|word| text(word));
        let own = own.chain(["command".to_owned(), text(folder.as_os_str()), text(self.program.as_os_str())]);
        let held_back = |(name, value): (&String, &String)| (format!("{HELD_BACK}{name}"), value.clone());
        Self {
            program: shim.first().map(PathBuf::from).unwrap_or_default(),
            arguments: own.chain(self.arguments.iter().skip(1).cloned()).collect(),
            environment: self.environment.iter().map(held_back).collect(),
            folder: self.folder.clone(),
        }
    }
}

/// The secret variables of a program. No record contains their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretVariables {
    /// The names of the variables.
    pub(crate) names: Vec<String>,
    /// The file in memory that holds their values until the program starts. Reading it deletes it.
    pub(crate) file: PathBuf,
}

/// `process.json`: the process of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessRecord {
    pub(crate) run: u64,
    #[serde(flatten)]
    pub(crate) process: Process,
    /// The time of its start.
    pub(crate) started_at: Timestamp,
}

/// `stop.json`: the agent's request to end a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StopRequest {
    pub(crate) run: u64,
    /// The time at which everything that is left is killed.
    pub(crate) kill_at: Uptime,
}

/// `exit.json`: the end of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    pub(crate) run: u64,
    pub(crate) outcome: Outcome,
    /// The time of the end.
    pub(crate) at: Timestamp,
}

/// The way in which a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum Outcome {
    /// The program exited by itself.
    Exited {
        code: i32,
        /// The name of a process that it left in the background, and that was ended with it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        left: Option<String>,
    },
    /// A signal ended the program.
    Signalled { signal: i32 },
    /// The kernel killed the program because it exceeded its memory limit.
    OutOfMemory { limit: Bytes },
    /// The supervisor killed the program because its node could not renew its lease.
    Fenced,
    /// The agent killed the program because it had taken a port of `owner`.
    TookPort { port: u16, owner: String },
    /// The program could not be executed.
    NotStarted { message: String },
    /// The container or the virtual machine itself has failed, and not its program.
    Failed { message: String },
    /// Neither a supervisor nor an agent saw the end.
    #[serde(rename = "unseen")]
    Unknown { message: String },
}

impl Outcome {
    /// Returns the exit code, if the program exited by itself.
    pub(crate) const fn code(&self) -> Option<i32> {
        match self {
            Self::Exited { code, .. } => Some(*code),
            _ => None,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited { code, left: None } => write!(f, "exited with status {code}"),
            // The command has not begun yet, so only the shell that called it is known.
            Self::Exited { code, left: Some(name) } if ["sh", "bash", "dash"].contains(&name.as_str()) => write!(
                f,
                "exited with status {code}, but left a command running in the background, which was ended, too: have it stay \
                 in the foreground, without `&`"
            ),
            Self::Exited { code, left: Some(name) } => {
                write!(
                    f,
                    "exited with status {code}, but left {name} running in the background, which was ended, too: "
                )?;
                match foreground_option(name) {
                    Some(option) => write!(f, "have it stay in the foreground with {option}"),
                    None => f.write_str("have it stay in the foreground"),
                }
            }
            Self::Signalled { signal } => match signal_name(*signal) {
                Some(name) => write!(f, "killed by {name}"),
                None => write!(f, "killed by signal {signal}"),
            },
            Self::OutOfMemory { limit } => write!(f, "killed: out of memory (limit {limit})"),
            Self::Fenced => f.write_str("killed: a singleton, and its node could not renew its lease"),
            Self::TookPort { port, owner } => {
                write!(f, "killed, because it had taken port {port}, which belongs to {owner}")
            }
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
    fn a_process_that_is_still_root_does_not_get_the_variables_of_a_service() {
        let program = ProgramOrder {
            program: "/bin/web".into(),
            arguments: vec!["web".into(), "-v".into()],
            environment: BTreeMap::from([("LD_PRELOAD".to_owned(), "/volume/own.so".to_owned())]),
            folder: "/".into(),
        };
        let through = program.through_shim(&["/icefield".into(), "shim".into()], Path::new("/data/web-0"));
        assert_eq!(through.arguments, ["/icefield", "shim", "command", "/data/web-0", "/bin/web", "-v"]);
        assert_eq!(through.environment.keys().collect::<Vec<_>>(), ["ICEFIELD_FOR_PROGRAM_LD_PRELOAD"]);
    }

    #[test]
    fn an_end_is_described_in_words() {
        let words = |outcome: Outcome| outcome.to_string();
        assert_eq!(words(Outcome::Exited { code: 3, left: None }), "exited with status 3");
        assert_eq!(
            words(Outcome::Exited { code: 0, left: Some("nginx".into()) }),
            "exited with status 0, but left nginx running in the background, which was ended, too: have it stay in the \
             foreground with -g 'daemon off;'"
        );
        assert_eq!(words(Outcome::Signalled { signal: 9 }), "killed by SIGKILL");
        assert_eq!(words(Outcome::Signalled { signal: 40 }), "killed by signal 40");
        let limit = Bytes::new(64 << 20);
        assert_eq!(words(Outcome::OutOfMemory { limit }), "killed: out of memory (limit 64MiB)");
    }
}
