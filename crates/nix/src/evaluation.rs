use std::path::{Path, PathBuf};
use std::process::Command;

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::call::Call;
use crate::confinement::Confinement;
use crate::expression::ROOT;
use crate::{Nix, NixError};

/// The access rights of a target's evaluation. Its expressions may come from a stranger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Evaluation {
    /// The evaluation may read everything that the user may read, and the environment.
    Unrestricted,
    /// The evaluation may read these files and folders of this machine, stores, and networks. This is Nix's restricted
    /// mode. Flakes are disabled, because the restrictions would not apply to them.
    Restricted(Vec<PathBuf>),
    /// The evaluation may read flakes. This is Nix's pure mode.
    Pure {
        /// The paths that inputs of flakes on this machine must be below.
        readable: Vec<PathBuf>,
        /// True if the kernel hides all other files from the evaluation.
        confined: bool,
    },
}

/// The URLs that expressions may fetch in restricted mode. SSH is excluded, because it would use the user's keys.
const NETWORKS: &str = "http:// https:// git://";

impl Evaluation {
    /// Returns the command that builds the expression in `folder`. Callers can add options to it.
    ///
    /// Flakes are evaluated here, by a confined Nix that `run` runs, because that one cannot make the sandbox of a build. Everything
    /// else is evaluated by the returned command.
    ///
    /// # Errors
    /// Fails if a flake cannot be evaluated, or has a forbidden input. `what` describes the purpose in errors.
    pub(crate) fn command(
        &self,
        nix: &Nix,
        folder: &Path,
        what: &str,
        run: impl FnOnce(Command, Option<Confinement>) -> Result<String, NixError>,
    ) -> Result<Command, NixError> {
        let mut command = self.in_sandbox(nix, ["build", "--json", "--print-build-logs", "--no-write-lock-file"]);
        match self {
            Self::Unrestricted => {
                command.arg("--impure").arg("--file").arg(folder.join(ROOT));
            }
            Self::Restricted(paths) => {
                command.args(["--option", "experimental-features", "nix-command"]);
                command.args(["--option", "restrict-eval", "true", "--option", "allowed-uris", NETWORKS, "--impure"]);
                for (at, path) in with_targets(paths.iter().map(PathBuf::as_path).chain([folder])).enumerate() {
                    // Files on the search path may be read. The prefix prevents `<nixpkgs>` from being searched for there.
                    let mut entry = std::ffi::OsString::from(format!("icefield-{at}="));
                    entry.push(path);
                    command.arg("-I").arg(entry);
                }
                command.arg("--file").arg(folder.join(ROOT));
            }
            Self::Pure { readable, confined: false } => {
                check_inputs(nix, folder, "path:.", readable, None, what)?;
                command.current_dir(folder).arg("path:.#build");
            }
            Self::Pure { readable, confined: true } => {
                let sources = [readable.as_slice(), &[folder.to_owned()]].concat();
                check_inputs(nix, folder, "path:.", readable, nix.confinement(Some(&sources))?, what)?;
                let mut evaluate =
                    self.in_sandbox(nix, ["eval", "--raw", "--no-write-lock-file", "path:.#build.drvPath"]);
                evaluate.current_dir(folder);
                let answer = run(evaluate, nix.confinement(Some(&sources))?)?;
                let unreadable =
                    |_| NixError::Unreadable { what: what.into(), answer: answer.chars().take(200).collect() };
                command.arg(nix.outputs_of(&answer.parse().map_err(unreadable)?));
            }
        }
        Ok(command)
    }

    /// Returns a command of Nix whose builds cannot read the user's files, unless the expression may.
    fn in_sandbox(&self, nix: &Nix, arguments: [&str; 4]) -> Command {
        let mut command = nix.command(arguments);
        if *self != Self::Unrestricted && nix.config().builds_as_user() {
            command.args(["--option", "sandbox", "true", "--option", "sandbox-fallback", "false"]);
        }
        command
    }
}

/// Refuses a flake with inputs that are on this machine, but not below `allowed`. In pure mode a flake may read its
/// inputs, and without a lock file an input can be any folder. The reference `flake` is relative to `folder`.
///
/// # Errors
/// Fails if there is such an input, or if the flake or an input cannot be found. `what` describes the purpose in errors.
pub(crate) fn check_inputs(
    nix: &Nix,
    folder: &Path,
    flake: &str,
    allowed: &[PathBuf],
    confinement: Option<Confinement>,
    what: &str,
) -> Result<(), NixError> {
    let mut command = nix.command(["flake", "metadata", "--json", "--no-write-lock-file", flake]);
    command.current_dir(folder);
    let answer = Call::new(command, what).confined(confinement).run()?;
    let answer: Value = serde_json::from_str(&answer)
        .map_err(|_| NixError::Unreadable { what: what.into(), answer: answer.chars().take(200).collect() })?;
    let allowed: Vec<PathBuf> = with_targets(allowed.iter().map(PathBuf::as_path)).collect();
    for (_, node) in answer["locks"]["nodes"].as_object().into_iter().flatten() {
        let forbidden = |path| NixError::Forbidden { what: what.into(), path };
        for source in local_sources(&node["locked"]).map_err(forbidden)? {
            let source = std::fs::canonicalize(&source).unwrap_or(source);
            // Nix takes a repository as a whole, even if the flake is in a subfolder.
            let is_repository = |path: &PathBuf| source.join(".git").exists() && path.starts_with(&source);
            if !allowed.iter().any(|path| source.starts_with(path) || is_repository(path)) {
                return Err(forbidden(source));
            }
        }
    }
    Ok(())
}

/// Returns the paths on this machine that a flake's locked input may stand for; none if it is on a network.
///
/// # Errors
/// Nix, git and curl may each take its URL for another path, so it cannot be checked. The error is the path as it is written.
fn local_sources(locked: &Value) -> Result<Vec<PathBuf>, PathBuf> {
    /// The schemes of networks. Every other URL counts as a path, because there are many ways to write one.
    const REMOTE: [&str; 4] = ["http://", "https://", "git://", "ssh://"];
    let text = |name: &str| locked[name].as_str();
    if text("type") == Some("path") {
        return Ok(text("path").map(PathBuf::from).into_iter().collect());
    }
    let Some(url) = text("url").filter(|url| !REMOTE.iter().any(|scheme| url.starts_with(scheme))) else {
        return Ok(Vec::new());
    };
    let url = url.split('?').next().unwrap_or(url);
    let written = url.strip_prefix("file://").or_else(|| url.strip_prefix("file:")).unwrap_or(url);
    let decoded = percent_decode_str(written).decode_utf8().map_err(|_| written)?;
    if !written.starts_with('/') || decoded.contains(['%', '?', '#']) || decoded.split('/').any(|part| part == "..") {
        return Err(written.into());
    }
    // Some versions of Nix do not decode the path.
    let undecoded = Some(PathBuf::from(written)).filter(|path| decoded != written && path.exists());
    Ok(undecoded.into_iter().chain([PathBuf::from(&*decoded)]).collect())
}

/// Returns the paths, and for each symbolic link also its target, because Nix checks both.
fn with_targets<'a>(paths: impl Iterator<Item = &'a Path>) -> impl Iterator<Item = PathBuf> {
    paths.flat_map(|path| {
        let target = std::fs::canonicalize(path).ok().filter(|target| target != path);
        std::iter::once(path.to_path_buf()).chain(target)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn inputs_of_this_machine_are_told_from_those_of_networks() {
        for (locked, place) in [
            (json!({"type": "path", "path": "/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x?dir=y"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x?a=file:///own"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x%20y"}), Some("/home/me/x y")),
            (json!({"type": "git", "url": "/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "tarball", "url": "file:///x.tar.gz"}), Some("/x.tar.gz")),
            (json!({"type": "git", "url": "https://host/x"}), None),
            (json!({"type": "github", "owner": "o", "repo": "r"}), None),
            (json!(null), None),
        ] {
            assert_eq!(local_sources(&locked), Ok(place.into_iter().map(PathBuf::from).collect()), "{locked}");
        }
    }

    #[test]
    fn a_url_that_could_mean_several_paths_is_refused() {
        for url in
            ["file:x", "file://host/x", "file:///a/../x", "file:///a/%2e%2e/x", "file:///%252e", "/a#b", "ext::x"]
        {
            assert!(local_sources(&json!({"type": "git", "url": url})).is_err(), "{url}");
        }
    }
}
