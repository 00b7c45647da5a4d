use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::NixError;
use crate::call::Call;
use crate::confinement::Confinement;
use crate::version::Version;

/// The Nix executable and store to use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NixConfig {
    /// The executable: a path, or a name to look up in `PATH`.
    pub program: OsString,
    /// The URL of the store, in the syntax of `nix --store`. If it is absent, the machine's default store is used.
    pub store: Option<String>,
}

impl Default for NixConfig {
    fn default() -> Self {
        Self { program: "nix".into(), store: None }
    }
}

impl NixConfig {
    /// The default store directory.
    pub const DEFAULT_DIRECTORY: &str = "/nix/store";

    /// Returns the logical store directory from the store URL, or the default.
    pub fn store_directory(&self) -> &str {
        let parameters = self.store.as_deref().and_then(|store| store.split_once('?'));
        parameters.and_then(|(_, parameters)| url_parameter(parameters, "store")).unwrap_or(Self::DEFAULT_DIRECTORY)
    }

    /// Returns the directory on this machine that contains the store's paths.
    pub fn physical_directory(&self) -> PathBuf {
        let inside = PathBuf::from(self.physical_path(&format!("{}/x", self.store_directory())));
        inside.parent().map_or_else(PathBuf::new, Path::to_owned)
    }

    /// Returns the directories of this machine that the store's URL names.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let Some(store) = &self.store else { return Vec::new() };
        let (url, parameters) = store.split_once('?').unwrap_or((store, ""));
        let root = url_parameter(parameters, "root").or_else(|| Some(url.strip_prefix("local://").unwrap_or(url)));
        let below_root = root.filter(|root| root.starts_with('/')).map(|root| Path::new(root).join("nix"));
        let named = ["state", "log"].into_iter().filter_map(|name| url_parameter(parameters, name));
        named.map(PathBuf::from).chain(below_root).chain([self.physical_directory()]).collect()
    }

    /// True if builds run as this user, who is not root. This is the case without a daemon, in a store that the user owns.
    pub(crate) fn builds_as_user(&self) -> bool {
        let is_own = match access(self.physical_directory(), Access::WRITE_OK) {
            Ok(()) | Err(Errno::NOENT) => true,
            Err(_) => false,
        };
        is_own && !geteuid().is_root()
    }

    /// Returns the physical location of a store path. It differs from `path` if the store URL sets another root or directory.
    pub fn physical_path(&self, path: &str) -> String {
        let Some(store) = &self.store else { return path.to_owned() };
        let Some((_, parameters)) = store.split_once('?') else {
            let root = if store.starts_with('/') { store.trim_end_matches('/') } else { "" };
            return format!("{root}{path}");
        };
        match (url_parameter(parameters, "real"), url_parameter(parameters, "root")) {
            (Some(real), _) => {
                let inside = path.strip_prefix(self.store_directory()).and_then(|inside| inside.strip_prefix('/'));
                format!("{real}/{}", inside.unwrap_or_else(|| path.rsplit('/').next().unwrap_or_default()))
            }
            (None, root) => format!("{}{path}", root.unwrap_or_default()),
        }
    }
}

/// Returns a parameter of a store's URL.
fn url_parameter<'a>(parameters: &'a str, name: &str) -> Option<&'a str> {
    let value = parameters.split('&').find_map(|parameter| parameter.strip_prefix(name)?.strip_prefix('='));
    value.map(|value| value.trim_end_matches('/'))
}

/// The local `nix` executable.
#[derive(Debug, Clone)]
pub struct Nix {
    config: NixConfig,
    version_text: String,
}

/// The timeout of `nix --version`.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

impl Nix {
    /// Locates the `nix` executable and checks its version.
    ///
    /// # Errors
    /// Fails if the program is missing, is too old, or does not run.
    pub fn find(config: NixConfig) -> Result<Self, NixError> {
        let mut command = Command::new(&config.program);
        command.arg("--version");
        let output = Call::new(command, "querying the Nix version").timeout(VERSION_TIMEOUT).run()?;
        let version_text = output.trim().to_owned();
        match Version::parse(&version_text) {
            Some(version) if version >= Version::MIN_SUPPORTED => Ok(Self { config, version_text }),
            _ => {
                Err(NixError::TooOld { program: config.program.to_string_lossy().into_owned(), version: version_text })
            }
        }
    }

    /// Returns the version string: `nix (Nix) 2.26.3`.
    pub fn version_text(&self) -> &str {
        &self.version_text
    }

    /// Returns the configured program and store.
    pub const fn config(&self) -> &NixConfig {
        &self.config
    }

    /// Returns the limits for a call that evaluates or fetches, and may read `sources`; none if there is no such list.
    ///
    /// # Errors
    /// Fails if the store cannot be opened, or a temporary directory cannot be created.
    pub(crate) fn confinement(&self, sources: Option<&[PathBuf]>) -> Result<Option<Confinement>, NixError> {
        let Some(sources) = sources else { return Ok(None) };
        // A confined Nix could not create the directories of a new store.
        if self.config.store.is_some() || !self.config.physical_directory().exists() {
            self.open_store()?;
        }
        Confinement::new(&self.config, sources).map(Some)
    }

    /// Returns a command that runs `nix`, with the experimental features enabled that this crate needs.
    pub(crate) fn command<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Command {
        let mut command = Command::new(&self.config.program);
        command.args(["--extra-experimental-features", "nix-command flakes"]);
        if let Some(store) = &self.config.store {
            command.args(["--store", store]);
        }
        command.args(arguments);
        // Without a daemon, builds can read environment variables (`impureEnvVars`), so secret ones are removed.
        command.env_remove("ICEFIELD_TOKEN").env_remove("ICEFIELD_JOIN_TOKEN");
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_below_another_root_is_found() {
        let at = |store: Option<&str>| {
            NixConfig { store: store.map(str::to_owned), ..NixConfig::default() }.physical_path("/nix/store/x")
        };
        assert_eq!(at(None), "/nix/store/x");
        assert_eq!(at(Some("daemon")), "/nix/store/x");
        assert_eq!(at(Some("/mnt/")), "/mnt/nix/store/x");
        assert_eq!(at(Some("local?root=/mnt&trusted=1")), "/mnt/nix/store/x");
        assert_eq!(at(Some("local?store=/nix/store&real=/mnt/x/&state=/y")), "/mnt/x/x");
        assert_eq!(at(Some("local?store=/nix/store&state=/var/x")), "/nix/store/x");
    }

    #[test]
    fn the_directory_of_a_store_is_found() {
        let at = |store: Option<&str>| {
            let config = NixConfig { store: store.map(str::to_owned), ..NixConfig::default() };
            (config.store_directory().to_owned(), config.physical_directory().display().to_string())
        };
        let pair = |directory: &str, physical: &str| (directory.to_owned(), physical.to_owned());
        assert_eq!(at(None), pair("/nix/store", "/nix/store"));
        assert_eq!(at(Some("/mnt")), pair("/nix/store", "/mnt/nix/store"));
        assert_eq!(at(Some("local?store=/x/store&real=/mnt/x/&state=/y")), pair("/x/store", "/mnt/x"));
        assert_eq!(at(Some("local?store=/x/store&state=/y")), pair("/x/store", "/x/store"));
    }

    #[test]
    fn missing_executable_is_reported() {
        let config = NixConfig { program: "/nowhere/nix".into(), store: None };
        let error = Nix::find(config).unwrap_err().to_string();
        assert!(error.contains("\"/nowhere/nix\"") && error.contains("install Nix"), "{error}");
        let config = NixConfig { program: "true".into(), store: None };
        assert!(Nix::find(config).unwrap_err().to_string().contains("2.18 or newer"));
    }
}
