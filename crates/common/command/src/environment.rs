//! The user's environment. This is the only library module that reads environment variables; an empty one counts as unset.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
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

/// Returns the root of the repository around the canonical path `directory`, or `directory` if there is none. A project may use the files
/// below it. `$ICEFIELD_REPOSITORY` names the root of a checkout without `.git`.
pub fn repository_root(directory: &Path) -> &Path {
    let named = variable("ICEFIELD_REPOSITORY").and_then(|root| std::fs::canonicalize(root).ok());
    let home = variable("HOME").and_then(|home| std::fs::canonicalize(home).ok());
    for ancestor in directory.ancestors() {
        // Otherwise a repository of dotfiles would open the user's keys to every downloaded project.
        if home.as_ref().is_some_and(|home| home.starts_with(ancestor)) {
            break;
        }
        if named.as_deref() == Some(ancestor) || ancestor.join(".git").exists() {
            return ancestor;
        }
    }
    directory
}

/// Returns the path of `directory` relative to its [`repository_root`].
pub fn path_in_repository(directory: &Path) -> String {
    let Ok(directory) = directory.canonicalize() else { return String::new() };
    directory.strip_prefix(repository_root(&directory)).map(|path| path.display().to_string()).unwrap_or_default()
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

/// Returns the path of the system CA bundle. Nix reads the same variables.
pub fn ca_bundle_path() -> PathBuf {
    /// The locations on Debian and NixOS, on Fedora, and on macOS.
    const DEFAULTS: [&str; 3] =
        ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
    let found = variable("NIX_SSL_CERT_FILE").or_else(|| variable("SSL_CERT_FILE"));
    let installed = || DEFAULTS.into_iter().find(|path| Path::new(path).exists()).unwrap_or(DEFAULTS[0]);
    found.map_or_else(|| installed().into(), PathBuf::from)
}

/// Returns `NIX_PATH`, even if it is empty: Nix then searches nowhere, instead of in its default path.
pub fn nix_path() -> Option<String> {
    std::env::var("NIX_PATH").ok()
}
