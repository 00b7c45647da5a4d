use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_spec::StorePath;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::call::Call;
use crate::confinement::{Confinement, scrub_environment};
use crate::expression::ROOT;
use crate::{Nix, NixError, Scope};

/// The access policy for evaluating a target, whose expressions may be untrusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Evaluation {
    mode: EvaluationMode,
    /// The local paths that expressions may read, in addition to stores.
    readable: Vec<PathBuf>,
    /// The paths that Landlock allows, if Nix is confined.
    confined_to: Option<Vec<PathBuf>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvaluationMode {
    /// Expressions may read everything that the user may read, and the environment.
    Unrestricted,
    /// Nix's restricted mode. Flakes are disabled, because the restrictions would not apply to them.
    Restricted,
    /// Nix's pure mode, for flakes.
    Pure,
}

/// The URLs that expressions may fetch in restricted mode. SSH is excluded, because it would use the user's keys.
const ALLOWED_URIS: &str = "http:// https:// git://";

impl Evaluation {
    pub(crate) fn new(scope: &Scope, has_flakes: bool) -> Self {
        let mode = match has_flakes {
            _ if scope.impure => EvaluationMode::Unrestricted,
            true => EvaluationMode::Pure,
            false => EvaluationMode::Restricted,
        };
        Self { mode, readable: scope.readable(), confined_to: scope.confined_to(has_flakes) }
    }

    /// Evaluates the expression in `directory` using `run`, and returns its derivation.
    ///
    /// # Errors
    /// Fails if the expression cannot be evaluated, or has a forbidden input. `what` describes the purpose in errors.
    pub(crate) fn derivation(
        &self,
        nix: &Nix,
        directory: &Path,
        what: &str,
        run: impl FnOnce(Command, Option<Confinement>) -> Result<String, NixError>,
    ) -> Result<StorePath, NixError> {
        let sources = self.confined_to.as_ref().map(|paths| [paths.as_slice(), &[directory.to_owned()]].concat());
        if self.mode == EvaluationMode::Pure {
            check_inputs(nix, directory, "path:.", &self.readable, nix.confinement(sources.as_deref())?, what)?;
        }
        let mut evaluate = self.in_sandbox(nix, &["eval", "--raw"]);
        self.add_installable_args(&mut evaluate, directory);
        let response = run(evaluate, nix.confinement(sources.as_deref())?)?;
        response
            .parse()
            .map_err(|_| NixError::InvalidOutput { what: what.into(), response: response.chars().take(200).collect() })
    }

    /// Returns the command that builds a derivation. It is a separate step because a confined Nix cannot set up the build sandbox.
    pub(crate) fn build_command(&self, nix: &Nix, derivation: &StorePath) -> Command {
        let mut build = self.in_sandbox(nix, &["build", "--json", "--print-build-logs", &format!("{derivation}^*")]);
        if self.confined_to.is_some() {
            scrub_environment(&mut build);
        }
        build
    }

    /// Adds the arguments for the derivation of the expression in `directory`.
    fn add_installable_args(&self, command: &mut Command, directory: &Path) {
        command.arg("--no-write-lock-file");
        if self.mode == EvaluationMode::Pure {
            command.current_dir(directory).arg("path:.#build.drvPath");
            return;
        }
        if self.mode == EvaluationMode::Restricted {
            command.args(["--option", "experimental-features", "nix-command"]);
            command.args(["--option", "restrict-eval", "true", "--option", "allowed-uris", ALLOWED_URIS]);
            for (at, path) in
                with_symlink_targets(self.readable.iter().map(PathBuf::as_path).chain([directory])).enumerate()
            {
                // Files on the search path may be read. The prefix prevents `<nixpkgs>` from being searched for there.
                let mut entry = std::ffi::OsString::from(format!("icefield-{at}="));
                entry.push(path);
                command.arg("-I").arg(entry);
            }
        }
        command.arg("--impure").arg("--file").arg(directory.join(ROOT)).arg("drvPath");
    }

    /// Returns a Nix command with build sandboxing enforced, unless evaluation is unrestricted.
    fn in_sandbox(&self, nix: &Nix, arguments: &[&str]) -> Command {
        let mut command = nix.command(arguments);
        if self.mode != EvaluationMode::Unrestricted && nix.config().builds_as_user() {
            command.args(["--option", "sandbox", "true", "--option", "sandbox-fallback", "false"]);
        }
        command
    }
}

/// Rejects a flake with local inputs outside `allowed`. Pure evaluation may read a flake's inputs, and without a lock file an input can be
/// any directory. `flake` is relative to `directory`.
///
/// # Errors
/// Fails if there is such an input, or if the flake or an input cannot be found. `what` describes the purpose in errors.
pub(crate) fn check_inputs(
    nix: &Nix,
    directory: &Path,
    flake: &str,
    allowed: &[PathBuf],
    confinement: Option<Confinement>,
    what: &str,
) -> Result<(), NixError> {
    let mut command = nix.command(["flake", "metadata", "--json", "--no-write-lock-file", flake]);
    command.current_dir(directory);
    let response = Call::new(command, what).confined(confinement).run()?;
    let response: Value = serde_json::from_str(&response)
        .map_err(|_| NixError::InvalidOutput { what: what.into(), response: response.chars().take(200).collect() })?;
    let allowed: Vec<PathBuf> = with_symlink_targets(allowed.iter().map(PathBuf::as_path)).collect();
    for (_, node) in response["locks"]["nodes"].as_object().into_iter().flatten() {
        let forbidden = |path| NixError::Forbidden { what: what.into(), path };
        for source in local_sources(&node["locked"]).map_err(forbidden)? {
            let source = std::fs::canonicalize(&source).unwrap_or(source);
            // Nix takes a repository as a whole, even if the flake is in a subdirectory, but only the files that git tracks.
            let is_repository = |path: &PathBuf| node["locked"]["type"] == "git" && path.starts_with(&source);
            if !allowed.iter().any(|path| source.starts_with(path) || is_repository(path)) {
                return Err(forbidden(source));
            }
        }
    }
    Ok(())
}

/// Returns the local paths that a locked flake input may resolve to; none for a remote input.
///
/// # Errors
/// Nix, git and curl may each take its URL for another path, so it cannot be checked. The error is the path as it is written.
fn local_sources(locked: &Value) -> Result<Vec<PathBuf>, PathBuf> {
    /// Remote URL schemes. Any other URL is treated as a local path, since paths have many spellings.
    const REMOTE: [&str; 4] = ["http://", "https://", "git://", "ssh://"];
    let text = |name: &str| locked[name].as_str();
    if text("type") == Some("path") {
        // Nix keeps a relative path within the flake that names it.
        return Ok(text("path").map(PathBuf::from).into_iter().filter(|path| path.is_absolute()).collect());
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

/// Returns the paths, and for each symlink also its target, because Nix checks both.
fn with_symlink_targets<'a>(paths: impl Iterator<Item = &'a Path>) -> impl Iterator<Item = PathBuf> {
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
    fn local_and_remote_inputs_are_distinguished() {
        for (locked, place) in [
            (json!({"type": "path", "path": "/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x?dir=y"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x?a=file:///own"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "git", "url": "file:///home/me/x%20y"}), Some("/home/me/x y")),
            (json!({"type": "git", "url": "/home/me/x"}), Some("/home/me/x")),
            (json!({"type": "tarball", "url": "file:///x.tar.gz"}), Some("/x.tar.gz")),
            (json!({"type": "git", "url": "https://host/x"}), None),
            (json!({"type": "path", "path": "./x"}), None),
            (json!({"type": "github", "owner": "o", "repo": "r"}), None),
            (json!(null), None),
        ] {
            assert_eq!(local_sources(&locked), Ok(place.into_iter().map(PathBuf::from).collect()), "{locked}");
        }
    }

    #[test]
    fn ambiguous_local_url_is_rejected() {
        for url in
            ["file:x", "file://host/x", "file:///a/../x", "file:///a/%2e%2e/x", "file:///%252e", "/a#b", "ext::x"]
        {
            assert!(local_sources(&json!({"type": "git", "url": url})).is_err(), "{url}");
        }
    }
}
