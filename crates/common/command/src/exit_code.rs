//! Exit codes other than 0 (success) and 1 (error).

/// The exit code if a rollout has failed.
pub const FAILED: u8 = 3;
/// The exit code if not everything is as declared yet, and the cluster goes on.
pub const UNFINISHED: u8 = 4;
/// The exit code after Ctrl-C: shells use the same for a program that SIGINT ended.
pub const INTERRUPTED: u8 = 130;
