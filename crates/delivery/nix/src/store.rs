use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_spec::StorePath;

use crate::call::Call;
use crate::{Closure, Nix, NixError};

/// The substituter settings for fetching closures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sources {
    /// Substituter URLs, queried before those in the machine's `nix.conf`.
    pub substituters: Vec<String>,
    /// Public keys whose signatures are accepted, in addition to those that the machine trusts already.
    pub trusted_keys: Vec<String>,
    /// True to bypass Nix's narinfo cache.
    pub ignore_narinfo_cache: bool,
    /// True to ignore the substituters in the machine's `nix.conf`.
    pub exclusive: bool,
}

impl Sources {
    /// Returns the sources as command line options for Nix.
    pub fn options(&self) -> Vec<String> {
        let mut options = Vec::new();
        let mut option = |name: &str, value: &str| options.extend(["--option", name, value].map(str::to_owned));
        if !self.substituters.is_empty() {
            option("substitute", "true");
            option(if self.exclusive { "substituters" } else { "extra-substituters" }, &self.substituters.join(" "));
        }
        if !self.trusted_keys.is_empty() {
            option("extra-trusted-public-keys", &self.trusted_keys.join(" "));
        }
        if self.ignore_narinfo_cache {
            option("narinfo-cache-negative-ttl", "0");
            option("narinfo-cache-positive-ttl", "0");
        }
        options
    }
}

/// The output of `nix flake metadata --json`.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub(crate) struct FlakeMetadata {
    /// The locked flake reference.
    pub(crate) url: String,
    /// The revision and the hash of its source.
    locked: serde_json::Value,
    /// The lock file of its inputs.
    locks: serde_json::Value,
}

impl FlakeMetadata {
    pub(crate) fn has_nixpkgs(&self) -> bool {
        !self.locks["nodes"]["root"]["inputs"]["nixpkgs"].is_null()
    }
}

/// The timeout for fetching or copying a closure.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

impl Nix {
    /// Substitutes the closure of `path` and registers `root` as its GC root. Nothing is evaluated or built from source.
    ///
    /// # Errors
    /// Fails if no source has the path, if it has no trusted signature, or if it is a derivation or not directly in this
    /// store.
    pub fn realise(&self, path: &StorePath, root: &Path, sources: &Sources) -> Result<(), NixError> {
        let store = self.config().store_directory();
        if Path::new(path.as_str()).parent() != Some(Path::new(store)) || path.as_str().ends_with(".drv") {
            return Err(NixError::NotAnOutput { path: path.clone(), store: store.to_owned() });
        }
        if let Some(directory) = root.parent() {
            fs::create_dir_all(directory).map_err(NixError::file("create", directory))?;
        }
        // Unlike `nix build`, `nix-store` has no evaluator, and so cannot take a path for a flake.
        let sibling = Path::new(&self.config().program).with_file_name("nix-store");
        let mut command = Command::new(if sibling.exists() { sibling } else { "nix-store".into() });
        command.args(self.config().store.iter().flat_map(|store| ["--store", store]));
        command.args(["--realise", path.as_str(), "--add-root"]);
        command.arg(root).args(["--max-jobs", "0", "--builders", ""]).args(sources.options());
        Call::new(command, format!("fetching {path}")).timeout(COPY_TIMEOUT).run().map(drop)
    }

    /// Runs the Nix garbage collector.
    ///
    /// # Errors
    /// Fails if the store cannot be changed.
    pub fn collect_garbage(&self) -> Result<(), NixError> {
        Call::new(self.command(["store", "gc"]), "collecting garbage").timeout(COPY_TIMEOUT).run().map(drop)
    }

    /// Opens the store, and creates it if it does not exist.
    pub(crate) fn open_store(&self) -> Result<(), NixError> {
        Call::new(self.command(["store", "ping"]), "opening the store").run().map(drop)
    }

    /// Returns the metadata of the `paths` that exist in the store.
    ///
    /// # Errors
    /// Fails if the store cannot be queried.
    pub fn query_valid_paths(&self, paths: &[StorePath]) -> Result<Closure, NixError> {
        if paths.is_empty() {
            return Ok(Closure::default());
        }
        let arguments = ["path-info", "--json", "--offline"].into_iter().chain(paths.iter().map(StorePath::as_str));
        self.path_info(arguments, "querying valid store paths")
    }

    /// Returns the closure of `path`.
    ///
    /// # Errors
    /// Fails if a part of the closure is missing in the store.
    pub fn closure(&self, path: &StorePath) -> Result<Closure, NixError> {
        let what = format!("querying the closure of {path}");
        self.path_info(["path-info", "--json", "--recursive", path.as_str()], &what)
    }

    fn path_info<'a>(&self, arguments: impl IntoIterator<Item = &'a str>, what: &str) -> Result<Closure, NixError> {
        let response = Call::new(self.command(arguments), what).run()?;
        Closure::parse(&response).ok_or_else(|| NixError::InvalidOutput {
            what: what.into(),
            response: response.chars().take(200).collect(),
        })
    }

    /// Returns the metadata of a flake, without evaluating it. With `sources`, Nix is confined to them.
    pub(crate) fn flake_metadata(&self, url: &str, sources: Option<&[PathBuf]>) -> Result<FlakeMetadata, NixError> {
        let what = format!("resolving flake {url}");
        let mut command = self.command(["flake", "metadata", "--json", "--no-write-lock-file", "--refresh", url]);
        command.current_dir("/");
        let response = Call::new(command, &*what).confined(self.confinement(sources)?).run()?;
        serde_json::from_str(&response)
            .map_err(|_| NixError::InvalidOutput { what, response: response.chars().take(200).collect() })
    }

    /// Copies a file into the store, and returns its path there.
    pub(crate) fn add_file(&self, file: &Path, name: &str) -> Result<String, NixError> {
        let mut command = self.command(["store", "add-file", "--name", name]);
        command.arg(file.canonicalize().map_err(NixError::file("read", file))?);
        Ok(Call::new(command, format!("adding {} to the store", file.display())).run()?.trim().to_owned())
    }

    /// Signs the closures of `paths` with a secret key file, as created by `nix key generate-secret`.
    ///
    /// # Errors
    /// Fails if the key cannot be read or is invalid.
    pub fn sign(&self, paths: &[StorePath], key: &Path) -> Result<(), NixError> {
        let mut command = self.command(["store", "sign", "--recursive", "--key-file"]);
        command.arg(key).args(paths.iter().map(StorePath::as_str));
        Call::new(command, "signing build outputs").run().map(drop)
    }

    /// Copies the closures of `paths` to another store: `https://cache.example`, `file:///srv/cache`, `ssh-ng://node`.
    ///
    /// # Errors
    /// Fails if the other store cannot be reached or rejects the paths.
    pub fn copy_to(&self, paths: &[StorePath], store: &str) -> Result<(), NixError> {
        let mut command = self.command(["copy", "--to", store]);
        command.args(paths.iter().map(StorePath::as_str));
        Call::new(command, format!("copying build outputs to {store}")).timeout(COPY_TIMEOUT).run().map(drop)
    }
}
