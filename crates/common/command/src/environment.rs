//! The user's environment. This is the only library module that reads environment variables; an empty one counts as unset.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use icefield_spec::Timestamp;

use crate::CommandError;

/// Returns the per-user state directory: `$ICEFIELD_HOME`, else `$XDG_STATE_HOME/icefield`, else `~/.local/state/icefield`.
pub fn user_state_dir() -> Result<PathBuf, CommandError> {
    let directory = |name: &str| variable(name).map(PathBuf::from);
    directory("ICEFIELD_HOME")
        .or_else(|| directory("XDG_STATE_HOME").map(|state| state.join("icefield")))
        .or_else(|| directory("HOME").map(|home| home.join(".local/state/icefield")))
        .ok_or_else(|| {
            CommandError::new("neither ICEFIELD_HOME nor HOME is set").hint("set ICEFIELD_HOME to a directory")
        })
}

/// Returns the value of an environment variable.
pub fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// The path of the `icefield` binary, if this process is an add-on.
pub static CORE_BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Returns a path of the `icefield` binary, to start other parts of it as processes. It is valid as long as this process runs.
pub fn own_binary() -> OsString {
    if let Some(core) = CORE_BINARY.get() {
        return core.into();
    }
    match std::env::current_exe() {
        Ok(path) if path.exists() => path.into(),
        // The file was replaced, for example by an upgrade. This link still leads to the running binary. `/proc/self` would not
        // do, because a child that passes the path on has another `self`.
        _ => format!("/proc/{}/exe", std::process::id()).into(),
    }
}

/// Returns the current wall-clock time.
pub fn now() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::EPOCH + now.into()
}

/// Creates the runtime of a command: one thread is enough for a client.
pub fn runtime() -> Result<tokio::runtime::Runtime, CommandError> {
    // An agent samples its node every ten seconds, which is exactly when an idle thread would exit by default.
    let keep_alive = std::time::Duration::from_secs(15);
    let runtime = tokio::runtime::Builder::new_current_thread().thread_keep_alive(keep_alive).enable_all().build();
    runtime.map_err(|error| CommandError::caused_by("cannot start the async runtime", &error))
}

/// Returns the path of the system CA bundle. Nix searches the same locations.
pub fn ca_bundle_path() -> PathBuf {
    let found = variable("NIX_SSL_CERT_FILE").or_else(|| variable("SSL_CERT_FILE"));
    found.map_or_else(|| "/etc/ssl/certs/ca-certificates.crt".into(), PathBuf::from)
}

/// Returns `NIX_PATH`, even if it is empty: Nix then searches nowhere, instead of in its default path.
pub fn nix_path() -> Option<String> {
    std::env::var("NIX_PATH").ok()
}
