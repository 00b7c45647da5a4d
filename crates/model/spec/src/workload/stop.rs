use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The graceful shutdown signal that a replica gets before SIGKILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Stop {
    /// The signal that requests a graceful shutdown.
    #[serde(default)]
    pub signal: StopSignal,
    /// The processes that get the signal.
    #[serde(default)]
    pub to: StopTarget,
}

/// A graceful shutdown signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum StopSignal {
    /// SIGTERM.
    #[default]
    Term,
    /// SIGINT.
    Int,
    /// SIGQUIT.
    Quit,
    /// SIGHUP.
    Hup,
    /// SIGUSR1.
    Usr1,
    /// SIGUSR2.
    Usr2,
    /// SIGWINCH.
    Winch,
}

/// The processes of a replica that a stop signal goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StopTarget {
    /// All processes. The replica has stopped when the last one exits.
    #[default]
    All,
    /// Only the main process, which must stop its children. Any that outlive it are killed.
    Main,
}

impl StopSignal {
    /// All signals, by name.
    pub const ALL: [(&'static str, Self); 7] = [
        ("TERM", Self::Term),
        ("INT", Self::Int),
        ("QUIT", Self::Quit),
        ("HUP", Self::Hup),
        ("USR1", Self::Usr1),
        ("USR2", Self::Usr2),
        ("WINCH", Self::Winch),
    ];

    /// Returns the full name, such as `SIGTERM`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Term => "SIGTERM",
            Self::Int => "SIGINT",
            Self::Quit => "SIGQUIT",
            Self::Hup => "SIGHUP",
            Self::Usr1 => "SIGUSR1",
            Self::Usr2 => "SIGUSR2",
            Self::Winch => "SIGWINCH",
        }
    }
}

impl StopTarget {
    /// All targets, by name.
    pub const ALL: [(&'static str, Self); 2] = [("all", Self::All), ("main", Self::Main)];
}
