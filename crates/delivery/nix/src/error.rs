use std::io;
use std::path::PathBuf;
use std::time::Duration;

use icefield_spec::Bytes;

/// An error from a Nix build or fetch.
#[derive(Debug, thiserror::Error)]
pub enum NixError {
    /// A path to fetch is a derivation, or is not a direct child of the store.
    #[error("{path} is not a build output in the Nix store {store}")]
    NotAnOutput {
        /// The rejected store path.
        path: icefield_spec::StorePath,
        /// The store's directory.
        store: String,
    },
    /// The `nix` executable was not found.
    #[error(
        "executable {program:?} not found; install Nix (nixos.org/download, or the Debian 13 package nix-bin), or set ICEFIELD_NIX"
    )]
    NotInstalled {
        /// The executable's name.
        program: String,
    },
    /// The installed Nix is too old.
    #[error("{program} reports version {version:?}; Nix 2.18 or newer is needed")]
    TooOld {
        /// The executable.
        program: String,
        /// The output of `--version`.
        version: String,
    },
    /// `nix` could not be started.
    #[error("cannot run {program}: {source}")]
    Spawn {
        /// The executable.
        program: String,
        /// The underlying error.
        source: io::Error,
    },
    /// `nix` exited with an error.
    #[error("{what}: nix failed{}\n{output}", .log.as_ref().map_or_else(String::new, |log| format!("; the full log is in {}", log.display())))]
    Failed {
        /// The operation that failed.
        what: String,
        /// The last lines of its output.
        output: String,
        /// The full log file.
        log: Option<PathBuf>,
    },
    /// `nix` timed out.
    #[error("{what}: nix timed out after {after:?}{}\n{output}", .log.as_ref().map_or_else(String::new, |log| format!("; the full log is in {}", log.display())))]
    TimedOut {
        /// The operation that failed.
        what: String,
        /// The timeout that the Nix command exceeded.
        after: Duration,
        /// The last lines of its output.
        output: String,
        /// The full log file.
        log: Option<PathBuf>,
    },
    /// A confined evaluation exceeded its memory limit.
    #[error("{what}: evaluation exceeded the memory limit of {limit}")]
    OutOfMemory {
        /// The operation that failed.
        what: String,
        /// The exceeded limit, in bytes.
        limit: Bytes,
    },
    /// The output of `nix` is too large.
    #[error("{what}: nix output exceeds {limit}")]
    OutputTooLarge {
        /// The operation that failed.
        what: String,
        /// The exceeded limit, in bytes.
        limit: Bytes,
    },
    /// The call was cancelled by the user or by another failure.
    #[error("{what}: cancelled because of another failure")]
    Cancelled {
        /// The operation that failed.
        what: String,
    },
    /// The output of `nix` could not be parsed.
    #[error("{what}: cannot parse nix output: {response}")]
    InvalidOutput {
        /// The operation that failed.
        what: String,
        /// The start of the output.
        response: String,
    },
    /// A file is missing, or cannot be read or written.
    #[error("cannot {action} {}: {source}", .path.display())]
    File {
        /// The attempted operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A flake uses files of this machine that pure evaluation must not read.
    #[error("{what}: a flake uses the local input {}, which is forbidden in pure evaluation", .path.display())]
    Forbidden {
        /// The operation that failed.
        what: String,
        /// The directory that the flake uses.
        path: PathBuf,
    },
    /// Part of the spec cannot be converted to a Nix expression.
    #[error("{what}: {reason}")]
    InvalidSpec {
        /// The affected part of the spec.
        what: String,
        /// The underlying error.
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

    /// True if a confined evaluation tried to run a build itself (import from derivation).
    pub fn needs_daemon(&self) -> bool {
        self.output().contains("opening pseudoterminal master")
    }

    /// True if a file is missing in Nix's copy of a flake.
    pub fn lacks_source(&self) -> bool {
        self.output().lines().any(|line| {
            line.contains("source/") && ["No such file", "does not exist"].iter().any(|words| line.contains(words))
        })
    }

    /// True if a NixOS system lacks its hardware configuration.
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
