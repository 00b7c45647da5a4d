use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::client::{Connector, NO_WAIT};
use icefield_command::environment::{nix_path, own_binary, user_state_dir, variable};
use icefield_nix::{
    Build, BuildCache, Builder, Built, Event, LockFile, Nix, NixConfig, NixError, Target, Targets, is_needed,
    substitute_outputs, targets,
};
use icefield_spec::{Machine, Millis, Name, Spec};

use crate::images::{BuildSecrets, ImagePins, ImageSources};
use crate::packages::binds::{self, LiveBinds};
use crate::{images, packages};

/// The settings of a build.
#[derive(Debug, Clone)]
pub struct BuildOptions {
    /// The Nix executable and store.
    pub nix: NixConfig,
    /// The nixpkgs to use if the spec names none: a path or a flake reference.
    pub nixpkgs: Option<String>,
    /// The `icefield` binary to put into systems and images; by default the running one.
    pub program: Option<PathBuf>,
    /// True if the running binary has no agent, and so is no default for `program`.
    pub is_client: bool,
    /// Remote builders, in the format of `nix --builders`.
    pub builder: Vec<String>,
    /// The URL of the store that gets the results, instead of the cluster's cache.
    pub cache: Option<String>,
    /// The secret key file that signs the results.
    pub key: Option<PathBuf>,
    /// Lifts the restrictions on what Nix expressions can read.
    pub impure: bool,
    /// The timeout of each build.
    pub build_timeout: Millis,
    /// True if the user asked for full build logs.
    pub logs: bool,
    /// The URL of a mirror for public images.
    pub registry_mirror: Option<String>,
    /// The cluster that has the registry credentials.
    pub cluster: Option<Arc<dyn Connector>>,
    /// Registry credentials fetched in advance, for a build that cannot reach the cluster.
    pub logins: Vec<(RegistryLoginRequest, RegistryLogin)>,
    /// The digests to keep for the tags of images.
    pub pins: ImagePins,
    /// The secrets that Dockerfiles may mount.
    pub secrets: BuildSecrets,
    /// The stack that is built, if Podman's storage is only a cache of such builds. The images of its earlier builds are then removed.
    pub cache_owner: Option<String>,
    /// The system types that nodes have reported, where those are not the default; see [`reported_systems`].
    pub systems: BTreeMap<Name, String>,
    /// The NixOS options that a flake's virtual machine may not set.
    pub reserved: Vec<String>,
    /// Files that Nix expressions must not be able to read, such as the user's login.
    pub private_files: Vec<PathBuf>,
    /// True if the build runs in the server-side sandbox of a `git push`.
    pub sandboxed: bool,
    /// True to evaluate without building.
    pub evaluate_only: bool,
    /// True if the nodes mount each `bind()` from the project directory, as those of `icefield dev` do.
    pub live_binds: bool,
}

/// Returns the arguments that pass `nix` on to another `icefield` process.
pub fn nix_arguments(nix: &NixConfig) -> Vec<OsString> {
    let mut arguments = vec!["--nix".into(), nix.program.clone()];
    if let Some(store) = &nix.store {
        arguments.extend(["--nix-store".into(), store.into()]);
    }
    arguments
}

/// Returns the system types that the nodes of a cluster have reported, where those are not the default.
pub async fn reported_systems(client: &Client) -> Result<BTreeMap<Name, String>, CommandError> {
    let nodes = client.status(None, NO_WAIT).await?.nodes.into_iter();
    let others = nodes.filter(|node| !["", Machine::DEFAULT_SYSTEM].contains(&node.info.system.as_str()));
    Ok(others.map(|node| (node.name, node.info.system.into())).collect())
}

/// The part of a spec to build, and its source directory.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    /// The directory of the source file.
    pub directory: &'a Path,
    /// True if the nodes' base NixOS systems are built too.
    pub bases: bool,
}

/// The result of a successful build.
#[derive(Debug, Default)]
pub struct BuildOutput {
    /// The build results.
    pub built: Vec<Built>,
    /// The number of cached results.
    pub cache_hits: usize,
    /// The source files that the results depend on.
    pub watched: Vec<PathBuf>,
}

/// A failed build.
#[derive(Debug)]
pub struct BuildFailure {
    /// The build error.
    pub error: CommandError,
    /// The source files that the build depends on: after a change to one of them it may succeed.
    pub watched: Vec<PathBuf>,
}

impl From<BuildFailure> for CommandError {
    fn from(failure: BuildFailure) -> Self {
        failure.error
    }
}

impl From<CommandError> for BuildFailure {
    fn from(error: CommandError) -> Self {
        Self { error, watched: Vec::new() }
    }
}

impl From<NixError> for BuildFailure {
    fn from(error: NixError) -> Self {
        CommandError::new("cannot build").cause(error.to_string()).into()
    }
}

/// A listener for the progress of builds.
pub trait BuildListener: Sync {
    /// Receives an event of the build of `target`.
    fn on_event(&self, target: &Target, event: Event<'_>);
    /// Receives a line about a step that may take a while, such as pulling an image.
    fn note(&self, line: &str);
    /// Receives a line of output from the build of an image.
    fn on_output(&self, _line: &str) {}
    /// Returns the cancellation flag of all builds.
    fn stop(&self) -> &AtomicBool;
}

/// The maximum number of parallel builds: more would only wait for the same disk.
const MAX_PARALLEL: usize = 8;

impl BuildOptions {
    /// Creates the options of a local build that is neither signed nor copied anywhere.
    pub fn new(nix: NixConfig, build_timeout: Millis) -> Self {
        Self {
            nix,
            nixpkgs: None,
            program: None,
            is_client: false,
            builder: Vec::new(),
            cache: None,
            key: None,
            impure: false,
            build_timeout,
            logs: false,
            registry_mirror: None,
            cluster: None,
            logins: Vec::new(),
            pins: ImagePins::default(),
            secrets: BuildSecrets::new(),
            cache_owner: None,
            systems: BTreeMap::new(),
            reserved: Vec::new(),
            private_files: Vec::new(),
            sandboxed: false,
            evaluate_only: false,
            live_binds: false,
        }
    }

    /// Returns these options as arguments for another process.
    pub fn arguments(&self) -> Vec<OsString> {
        let mut all = nix_arguments(&self.nix);
        all.extend(self.nixpkgs.iter().flat_map(|nixpkgs| ["--nixpkgs".into(), nixpkgs.into()]));
        all.extend(self.program.iter().flat_map(|program| ["--program".into(), program.into()]));
        for builder in &self.builder {
            all.extend(["--builder".into(), OsString::from(builder)]);
        }
        if let Some(cache) = &self.cache {
            all.extend(["--cache".into(), OsString::from(cache)]);
        }
        if let Some(key) = &self.key {
            all.extend(["--key".into(), key.clone().into_os_string()]);
        }
        if self.impure {
            all.push("--impure".into());
        }
        if let Some(mirror) = &self.registry_mirror {
            all.extend(["--registry-mirror".into(), OsString::from(mirror)]);
        }
        all.extend(["--build-timeout".into(), OsString::from(self.build_timeout.to_string())]);
        all
    }

    /// Returns the options for a sandbox, which has its own store and neither builders nor keys, and the files of this machine that they
    /// name.
    pub fn in_sandbox(&self) -> (Self, Vec<PathBuf>) {
        let store = format!(
            "local?store={}&real=/work/nix/store&state=/work/nix/state&log=/tmp/nix",
            self.nix.store_directory()
        );
        let mut readable = Vec::new();
        let mut local = |text: &Path| match std::fs::canonicalize(text) {
            Ok(path) if text.is_absolute() || text.starts_with(".") => readable.push_mut(path).clone(),
            _ => text.to_owned(),
        };
        let nix = NixConfig { program: local(self.nix.program.as_ref()).into(), store: Some(store) };
        let nixpkgs = self.nixpkgs.as_ref().map(|nixpkgs| local(nixpkgs.as_ref()).display().to_string());
        let program = self.program.as_deref().map(local);
        (
            Self { nix, nixpkgs, program, builder: Vec::new(), cache: None, key: None, impure: false, ..self.clone() },
            readable,
        )
    }

    /// Packs the files and builds the programs that `spec` needs, and writes their store paths into it. If there is nothing to build, Nix need not be installed.
    pub fn build(
        &self,
        spec: &mut Spec,
        scope: &Scope<'_>,
        listener: &dyn BuildListener,
    ) -> Result<BuildOutput, BuildFailure> {
        // The spec stays as it was declared, or it would pin a node to the architecture that it has today.
        let declared: Vec<String> = spec.machines().map(|machine| machine.system.clone()).collect();
        spec.assume_systems(&self.systems);
        let built = self.build_for_declared_systems(spec, scope, listener);
        spec.machines_mut().zip(declared).for_each(|(machine, system)| machine.system = system);
        for base in spec.bases.values_mut() {
            let file = base.system.as_ref().map(|system| self.nix.physical_path(&format!("{system}/icefield-drivers")));
            if let Some(Ok(drivers)) = file.map(std::fs::read_to_string) {
                base.drivers = drivers.split_whitespace().map(str::to_owned).collect();
            }
        }
        built
    }

    fn build_for_declared_systems(
        &self,
        spec: &mut Spec,
        scope: &Scope<'_>,
        listener: &dyn BuildListener,
    ) -> Result<BuildOutput, BuildFailure> {
        if self.evaluate_only {
            return self.with_nix(scope, listener, |scope, nix| targets(spec, scope, nix));
        }
        let live = if self.live_binds {
            LiveBinds::create(spec, scope.directory)?
        } else {
            binds::upload(spec, scope.directory)?;
            LiveBinds::default()
        };
        let mut watched = packages::pack(spec, scope.directory)?;
        watched.retain(|path| live.is_watched(path));
        let sources = ImageSources {
            directory: scope.directory,
            mirror: self.registry_mirror.as_deref(),
            cluster: self.cluster.as_deref(),
            logins: &self.logins,
            pins: &self.pins,
            secrets: &self.secrets,
            cache_owner: self.cache_owner.as_deref(),
            steps: Default::default(),
            timeout: self.build_timeout.duration(),
            listener,
        };
        watched.extend(images::pin(spec, &sources)?.into_iter().filter(|path| live.is_watched_for_image(path)));
        packages::delete_old();
        if !is_needed(spec, scope.bases) {
            return Ok(BuildOutput { watched, ..BuildOutput::default() });
        }
        let mut builds =
            self.with_nix(scope, listener, |scope, nix| targets(spec, scope, nix)).map_err(|mut failure| {
                failure.watched.extend(watched.iter().cloned());
                failure
            })?;
        substitute_outputs(spec, &builds.built);
        watched.append(&mut builds.watched);
        Ok(BuildOutput { watched, ..builds })
    }

    /// Returns the icefield binary to embed in systems and images; `None` if a client was given none.
    pub fn program(&self) -> Option<PathBuf> {
        self.program.clone().or_else(|| (!self.is_client).then(|| own_binary().into()))
    }

    /// Returns the settings for evaluating the Nix expressions of `scope`.
    pub fn nix_scope(&self, scope: &Scope<'_>) -> Result<icefield_nix::Scope, BuildFailure> {
        let wanted = icefield_nix::Scope {
            directory: scope.directory.to_path_buf(),
            nixpkgs: self.nixpkgs.clone(),
            search_path: nix_path(),
            lock: LockFile::read(scope.directory)?,
            program: self.program(),
            bases: scope.bases,
            impure: self.impure,
            sandboxed: self.sandboxed,
            reserved: self.reserved.clone(),
        };
        if !self.impure {
            reject_private_directory(scope.directory, &self.private_files)?;
        }
        Ok(wanted)
    }

    /// Adds the flakes of `used` that the lock file lacks.
    fn extend_lock(
        &self,
        scope: &icefield_nix::Scope,
        used: &LockFile,
        listener: &dyn BuildListener,
    ) -> Result<(), NixError> {
        let lock = extended_lock(&scope.lock, used, self.sandboxed, |note| listener.note(note));
        if lock == scope.lock { Ok(()) } else { lock.write(&scope.directory) }
    }

    /// Builds the targets that `choose` returns, signs the results, and copies them to the cache.
    pub fn with_nix(
        &self,
        scope: &Scope<'_>,
        listener: &dyn BuildListener,
        choose: impl FnOnce(&icefield_nix::Scope, &Nix) -> Result<Targets, NixError>,
    ) -> Result<BuildOutput, BuildFailure> {
        let nix = Nix::find(self.nix.clone())?;
        let settings = self.nix_scope(scope)?;
        let wanted = choose(&settings, &nix)?;
        self.extend_lock(&settings, &wanted.lock, listener)?;
        let cache = BuildCache::new(user_state_dir()?.join("nix"));
        let builder = Builder {
            nix: &nix,
            cache: &cache,
            jobs: std::thread::available_parallelism().map_or(1, usize::from).min(MAX_PARALLEL),
            timeout: self.build_timeout.duration(),
            builders: self.builder.clone(),
            evaluate_only: self.evaluate_only,
            stop: listener.stop(),
        };
        let done = builder.build(&wanted.targets, &|target, event| listener.on_event(target, event))?;
        let Build { built, cached: cache_hits, failed: failures } = done;
        if !failures.is_empty() {
            let count = format!("{} of {} could not be built", failures.len(), wanted.targets.len());
            let error = CommandError::new(format!("{count}; nothing was changed"));
            let error = failures.iter().fold(error, |error, failure| error.cause(failure.to_string()));
            let error = failures.iter().find_map(hint_for).into_iter().fold(error, CommandError::hint);
            return Err(BuildFailure { error, watched: wanted.watched.into_iter().collect() });
        }
        let paths: Vec<_> = built.iter().map(|built| built.path.clone()).collect();
        if let Some(key) = &self.key
            && !self.evaluate_only
        {
            nix.sign(&paths, key)?;
        }
        if let Some(cache) = &self.cache
            && !self.evaluate_only
        {
            nix.copy_to(&paths, cache)?;
        }
        Ok(BuildOutput { built, cache_hits, watched: wanted.watched.into_iter().collect() })
    }
}

/// Returns `current` plus the flakes of `used` that it lacks. Existing pins never move, and a sandbox, whose files are discarded, only warns.
fn extended_lock(current: &LockFile, used: &LockFile, sandboxed: bool, mut note: impl FnMut(&str)) -> LockFile {
    let mut lock = current.clone();
    for (flake, locked) in used.flakes.iter().filter(|(flake, _)| !current.flakes.contains_key(*flake)) {
        if sandboxed {
            note(&format!("{flake} is not pinned: run `icefield lock`, and commit {}", LockFile::NAME));
        } else {
            note(&format!("{}: pinned {flake} to {locked}", LockFile::NAME));
            lock.flakes.insert(flake.clone(), locked.clone());
        }
    }
    lock
}

/// Returns a hint for a build failure with a known cause.
pub fn hint_for(failure: &NixError) -> Option<&'static str> {
    if failure.needs_daemon() {
        Some("import from derivation requires the Nix daemon, or --impure for files that you trust")
    } else if failure.is_forbidden() {
        Some("--impure lets Nix read anything that you can read; use it only for files that you trust")
    } else if matches!(failure, NixError::OutOfMemory { .. }) {
        Some("--impure lifts the limit on Nix evaluation memory; use it for files that you trust")
    } else if failure.lacks_source() {
        Some(
            "a flake only sees files tracked by git (`git add`); a module only sees files in the config directory that git does \
             not ignore",
        )
    } else if failure.lacks_hardware() {
        Some(
            "give the base its hardware-configuration.nix, or image = \"qcow2\" if its nodes boot an image, or unmanaged = True",
        )
    } else if failure.is_sandbox_error() {
        Some("--impure builds without a sandbox, if Nix allows it; use it only for files that you trust")
    } else {
        None
    }
}

/// Rejects a source directory that contains the user's home directory or login file, because Nix expressions can read all of it.
fn reject_private_directory(directory: &Path, private_files: &[PathBuf]) -> Result<(), CommandError> {
    let home = variable("HOME").map(PathBuf::from);
    let directory = std::fs::canonicalize(directory)?;
    let mut own = home.iter().chain(private_files).filter_map(|path| std::fs::canonicalize(path).ok());
    match own.find(|own| own.starts_with(&directory)) {
        None => Ok(()),
        Some(own) => Err(CommandError::new(format!(
            "the file's Nix expressions may read all of {}, which contains {}",
            directory.display(),
            own.display()
        ))
        .hint("move the file into its own directory, or pass --impure if you trust it")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(pins: &[(&str, &str)]) -> LockFile {
        let mut lock = LockFile::default();
        lock.flakes.extend(pins.iter().map(|(flake, pin)| ((*flake).into(), (*pin).into())));
        lock
    }

    #[test]
    fn new_flakes_are_pinned_and_existing_pins_stay() {
        let current = lock(&[("a", "old")]);
        let used = lock(&[("a", "new"), ("b", "new")]);
        assert_eq!(extended_lock(&current, &used, false, |_| {}), lock(&[("a", "old"), ("b", "new")]));

        let mut warnings = 0;
        assert_eq!(extended_lock(&current, &used, true, |_| warnings += 1), current);
        assert_eq!(warnings, 1);
    }

    #[test]
    fn a_sandbox_gets_no_key_cache_or_remote_builder() {
        let options = BuildOptions {
            key: Some("/secret.key".into()),
            cache: Some("https://cache".into()),
            builder: vec!["ssh-ng://builder".into()],
            impure: true,
            ..BuildOptions::new(NixConfig { program: "nix".into(), store: None }, Millis::new(1_000))
        };
        let (sandboxed, readable) = options.in_sandbox();
        for flag in ["--key", "--cache", "--builder", "--impure"] {
            assert!(options.arguments().contains(&flag.into()));
            assert!(!sandboxed.arguments().contains(&flag.into()), "{flag}");
        }
        assert!(readable.is_empty());
    }

    #[test]
    fn a_source_directory_that_contains_the_login_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let login = [directory.path().join("login")];
        let project = directory.path().join("project");
        std::fs::write(&login[0], "").unwrap();
        std::fs::create_dir(&project).unwrap();
        assert!(reject_private_directory(directory.path(), &login).is_err());
        assert!(reject_private_directory(&project, &login).is_ok());
    }
}
