use std::io;
use std::path::PathBuf;
use std::time::Duration;

use icefield_spec::Bytes;

/// The reason why something could not be built or fetched.
#[derive(Debug, thiserror::Error)]
pub enum NixError {
    /// A path to fetch is a derivation, or is not a direct child of the store.
    #[error("{path} is not a build output in the Nix store {store}")]
    NotAnOutput {
        /// The path.
        path: icefield_spec::StorePath,
        /// The store's directory.
        store: String,
    },
    /// The program does not exist.
    #[error(
        "executable {program:?} not found; install Nix (nixos.org/download, or the Debian 13 package nix-bin), or set ICEFIELD_NIX"
    )]
    Absent {
        /// The program that was looked for.
        program: String,
    },
    /// The installed Nix is too old.
    #[error("{program} reports version {version:?}; Nix 2.18 or newer is needed")]
    TooOld {
        /// The program.
        program: String,
        /// Its response to `--version`.
        version: String,
    },
    /// The program could not be run.
    #[error("cannot run {program}: {source}")]
    NotRun {
        /// The program.
        program: String,
        /// The reason.
        source: io::Error,
    },
    /// The program failed. The error includes its own message.
    #[error("{what}: nix failed{}\n{output}", .log.as_ref().map_or_else(String::new, |log| format!("; the full log is in {}", log.display())))]
    Failed {
        /// The purpose of the call.
        what: String,
        /// The last lines of its output.
        output: String,
        /// The file with all of its output.
        log: Option<PathBuf>,
    },
    /// The program did not end in time.
    #[error("{what}: nix timed out after {after:?}{}\n{output}", .log.as_ref().map_or_else(String::new, |log| format!("; the full log is in {}", log.display())))]
    TimedOut {
        /// The purpose of the call.
        what: String,
        /// The timeout.
        after: Duration,
        /// The last lines of its output.
        output: String,
        /// The file with all of its output.
        log: Option<PathBuf>,
    },
    /// A confined evaluation has taken too much memory.
    #[error("{what}: evaluation exceeded the memory limit of {limit}")]
    OutOfMemory {
        /// The purpose of the call.
        what: String,
        /// The limit.
        limit: Bytes,
    },
    /// The program's response is too long.
    #[error("{what}: nix output exceeds {limit}")]
    OutputTooLarge {
        /// The purpose of the call.
        what: String,
        /// The limit.
        limit: Bytes,
    },
    /// The program was stopped, because something else had failed or the user asked for it.
    #[error("{what}: cancelled because of another failure")]
    Stopped {
        /// The purpose of the call.
        what: String,
    },
    /// The program's response could not be parsed.
    #[error("{what}: cannot parse nix output: {response}")]
    Unreadable {
        /// The purpose of the call.
        what: String,
        /// The beginning of the response.
        response: String,
    },
    /// A file is missing, or cannot be read or written.
    #[error("cannot {action} {}: {source}", .path.display())]
    File {
        /// The attempted operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// A flake uses files of this machine that pure evaluation must not read.
    #[error("{what}: a flake uses the local input {}, which is forbidden in pure evaluation", .path.display())]
    Forbidden {
        /// The purpose of the call.
        what: String,
        /// The directory that the flake uses.
        path: PathBuf,
    },
    /// A part of the declaration cannot be written as a Nix expression.
    #[error("{what}: {reason}")]
    Declared {
        /// The declared thing.
        what: String,
        /// The reason.
        reason: String,
    },
}

impl NixError {
    /// True if an expression tried to use something that restricted or pure evaluation forbids.
    pub fn is_forbidden(&self) -> bool {
        match self {
            Self::Forbidden { .. } => true,
            // These are the words of Nix ("access to … is forbidden in restricted mode"), and of the kernel for a confined one.
            _ => ["forbidden in", "Permission denied"].iter().any(|words| self.output().contains(words)),
        }
    }

    /// True if a confined evaluation has tried to build something itself.
    pub fn needs_daemon(&self) -> bool {
        self.output().contains("opening pseudoterminal master")
    }

    /// True if a file is missing in Nix's copy of a flake.
    pub fn lacks_source(&self) -> bool {
        self.output().lines().any(|line| {
            line.contains("source/") && ["No such file", "does not exist"].iter().any(|words| line.contains(words))
        })
    }

    /// True if a NixOS system does not say what it boots from.
    pub fn lacks_hardware(&self) -> bool {
        ["your root file system", "boot.loader.grub.devices"].iter().any(|words| self.output().contains(words))
    }

    /// True if the build failed because Nix cannot use a sandbox.
    pub fn is_sandbox_error(&self) -> bool {
        self.output().contains("sandbox")
    }

    /// Returns the last lines of the program's output, if there are any.
    fn output(&self) -> &str {
        match self {
            Self::Failed { output, .. } | Self::TimedOut { output, .. } => output,
            _ => "",
        }
    }

    pub(crate) fn file(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { action, path, source }
    }
}
