//! Exit codes other than 0 (success) and 1 (error).

/// The exit code if a rollout has failed.
pub const FAILED: u8 = 3;
/// The exit code if the rollout is still in progress.
pub const UNFINISHED: u8 = 4;
/// The exit code after Ctrl-C, following the shell convention for SIGINT.
pub const INTERRUPTED: u8 = 130;
