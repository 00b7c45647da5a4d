use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use clap::Args;
use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_nix::{
    Build, BuildCache, Builder, Built, Event, LockFile, Nix, NixConfig, NixError, Target, Targets, fill_in, is_needed,
    targets,
};
use icefield_spec::{Millis, Spec};

use crate::args::ClusterArgs;
use crate::build_view::BuildView;
use crate::builders::BuildersArgs;
use crate::command_error::CommandError;
use crate::environment::variable;
use crate::home::home;
use crate::images::{self, ImageSources};
use crate::login_file::LoginFile;
use crate::packages;

/// The options for Nix builds and container images.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Building")]
pub(crate) struct BuildOptions {
    #[command(flatten)]
    pub(crate) nix: NixArgs,
    /// The nixpkgs to use if the file names none: a path or a flake reference [default: the input `nixpkgs` of the flake beside the
    /// file, or else nixos-26.05]
    #[arg(long, env = "ICEFIELD_NIXPKGS", value_name = "REFERENCE")]
    nixpkgs: Option<String>,
    /// The icefield binary to put into systems and images, instead of the running one. It must run on the target machines; ./dist builds a
    /// static one
    #[arg(long, env = "ICEFIELD_PROGRAM", value_name = "FILE")]
    program: Option<PathBuf>,
    /// A remote builder, in the syntax of `nix --builders` (ssh-ng://node-1); may be repeated
    #[arg(long, value_name = "MACHINE")]
    builder: Vec<String>,
    /// Copy the results to this store instead of the cluster's own cache (https://…, file://…, ssh-ng://…)
    #[arg(long, env = "ICEFIELD_CACHE", value_name = "URL")]
    pub(crate) cache: Option<String>,
    /// Sign the results with the secret key in this file (see `nix key generate-secret`)
    #[arg(long, env = "ICEFIELD_CACHE_KEY", value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Let Nix expressions read everything that you can read, including the environment, and not only the file's directory; use it
    /// only for files that you trust
    #[arg(long)]
    impure: bool,
    /// The timeout for each build
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub(crate) build_timeout: Millis,
    /// Show the full output of Nix and of the builds
    #[arg(long)]
    pub(crate) logs: bool,
    /// Pull public images through this registry mirror
    #[arg(long, env = "ICEFIELD_REGISTRY_MIRROR", value_name = "URL")]
    registry_mirror: Option<String>,
    /// The cluster to fetch registry credentials from.
    #[arg(skip)]
    cluster: Option<ClusterArgs>,
    /// Prefetched registry credentials, for builds that cannot reach the cluster.
    #[arg(skip)]
    pub(crate) logins: Vec<(RegistryLoginRequest, RegistryLogin)>,
    /// The NixOS options that a flake's virtual machine may not set.
    #[arg(skip)]
    pub(crate) reserved: Vec<String>,
    /// True in the sandbox of a push.
    #[arg(skip)]
    pub(crate) sandboxed: bool,
    /// True to evaluate, and to build nothing.
    #[arg(skip)]
    pub(crate) evaluate_only: bool,
}

/// The options that select the Nix executable and store.
#[derive(Debug, Clone, Args)]
pub(crate) struct NixArgs {
    /// The Nix executable [default: nix in PATH]
    #[arg(long, env = "ICEFIELD_NIX", value_name = "PROGRAM", default_value = "nix")]
    nix: OsString,
    /// An alternative Nix store, in the syntax of `nix --store`
    #[arg(long, env = "ICEFIELD_NIX_STORE", value_name = "URL")]
    nix_store: Option<String>,
}

/// The part of a spec to build, and its source directory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// The directory of the source file.
    pub(crate) directory: &'a Path,
    /// True if bases are built too.
    pub(crate) bases: bool,
}

/// The result of a successful build.
#[derive(Debug, Default)]
pub(crate) struct Builds {
    pub(crate) built: Vec<Built>,
    /// The number of cached results.
    pub(crate) known: usize,
    /// The source files that the results depend on.
    pub(crate) watched: Vec<PathBuf>,
}

/// A failed build.
#[derive(Debug)]
pub(crate) struct BuildFailure {
    pub(crate) error: CommandError,
    /// The source files that the build depends on: after a change to one of them it may succeed.
    pub(crate) watched: Vec<PathBuf>,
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
pub(crate) trait BuildListener: Sync {
    /// Receives an event of the build of `target`.
    fn on_event(&self, target: &Target, event: Event<'_>);
    /// Receives a line about a step that may take a while, such as pulling an image.
    fn note(&self, line: &str);
    /// Receives a line of output from the build of an image.
    fn on_output(&self, _line: &str) {}
    /// Returns the flag that stops all builds once it is set.
    fn stop(&self) -> &AtomicBool;
}

/// The maximum number of parallel builds: more would only wait for the same disk.
const MAX_PARALLEL: usize = 8;

impl NixArgs {
    /// Returns the configuration for `icefield_nix`.
    pub(crate) fn config(&self) -> NixConfig {
        NixConfig { program: self.nix.clone(), store: self.nix_store.clone() }
    }

    /// Returns these options as arguments for another process.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut all = vec!["--nix".into(), self.nix.clone()];
        if let Some(store) = &self.nix_store {
            all.extend(["--nix-store".into(), store.into()]);
        }
        all
    }
}

impl BuildOptions {
    /// Returns these options with the selected nodes of the cluster as further builders.
    pub(crate) fn on(&self, builders: &BuildersArgs, cluster: &ClusterArgs) -> Result<Self, CommandError> {
        let mut all = Self { cluster: Some(cluster.clone()), ..self.clone() };
        all.builder.extend(builders.find(cluster, self.nix.config().store_directory())?);
        Ok(all)
    }

    /// Returns these options as arguments for another process.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut all = self.nix.arguments();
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
    pub(crate) fn in_sandbox(&self) -> (Self, Vec<PathBuf>) {
        let store = format!(
            "local?store={}&real=/work/nix/store&state=/work/nix/state&log=/tmp/nix",
            self.nix.config().store_directory()
        );
        let mut readable = Vec::new();
        let mut local = |text: &Path| match std::fs::canonicalize(text) {
            Ok(path) if text.is_absolute() || text.starts_with(".") => readable.push_mut(path).clone(),
            _ => text.to_owned(),
        };
        let nix = NixArgs { nix: local(self.nix.nix.as_ref()).into(), nix_store: Some(store) };
        let nixpkgs = self.nixpkgs.as_ref().map(|nixpkgs| local(nixpkgs.as_ref()).display().to_string());
        let program = self.program.as_deref().map(local);
        (
            Self { nix, nixpkgs, program, builder: Vec::new(), cache: None, key: None, impure: false, ..self.clone() },
            readable,
        )
    }

    /// Packs the files and builds the programs that `spec` needs, and writes their store paths into it. If there is nothing to build, Nix need not be installed.
    pub(crate) fn build(
        &self,
        spec: &mut Spec,
        scope: &Scope<'_>,
        listener: &dyn BuildListener,
    ) -> Result<Builds, BuildFailure> {
        if self.evaluate_only {
            return self.with_nix(scope, listener, |scope, nix| targets(spec, scope, nix));
        }
        let mut watched = packages::pack(spec, scope.directory)?;
        let sources = ImageSources {
            directory: scope.directory,
            mirror: self.registry_mirror.as_deref(),
            cluster: self.cluster.as_ref(),
            logins: &self.logins,
            timeout: self.build_timeout.duration(),
            listener,
        };
        watched.extend(images::pin(spec, &sources)?);
        packages::delete_old();
        if !is_needed(spec, scope.bases) {
            return Ok(Builds { watched, ..Builds::default() });
        }
        let mut builds =
            self.with_nix(scope, listener, |scope, nix| targets(spec, scope, nix)).map_err(|mut failure| {
                failure.watched.extend(watched.iter().cloned());
                failure
            })?;
        fill_in(spec, &builds.built);
        watched.append(&mut builds.watched);
        Ok(Builds { watched, ..builds })
    }

    /// Returns the icefield binary to embed in systems and images.
    pub(crate) fn program(&self) -> PathBuf {
        self.program.clone().unwrap_or_else(|| crate::own_binary().into())
    }

    /// Returns the settings for evaluating the Nix expressions of `scope`.
    pub(crate) fn nix_scope(&self, scope: &Scope<'_>) -> Result<icefield_nix::Scope, BuildFailure> {
        let wanted = icefield_nix::Scope {
            directory: scope.directory.to_path_buf(),
            nixpkgs: self.nixpkgs.clone(),
            // For Nix, an empty variable is not the same as none: it then searches nowhere.
            search_path: std::env::var("NIX_PATH").ok(),
            lock: LockFile::read(scope.directory)?,
            program: self.program(),
            bases: scope.bases,
            impure: self.impure,
            sandboxed: self.sandboxed,
            reserved: self.reserved.clone(),
        };
        if !self.impure {
            reject_private_directory(scope.directory)?;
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
        let mut lock = scope.lock.clone();
        for (flake, locked) in used.flakes.iter().filter(|(flake, _)| !scope.lock.flakes.contains_key(*flake)) {
            if self.sandboxed {
                listener.note(&format!("{flake} is not pinned: run `icefield lock`, and commit {}", LockFile::NAME));
            } else {
                listener.note(&format!("{}: pinned {flake} to {locked}", LockFile::NAME));
                lock.flakes.insert(flake.clone(), locked.clone());
            }
        }
        if lock == scope.lock { Ok(()) } else { lock.write(&scope.directory) }
    }

    /// Builds the targets that `choose` returns, signs the results, and copies them to the cache.
    pub(crate) fn with_nix(
        &self,
        scope: &Scope<'_>,
        listener: &dyn BuildListener,
        choose: impl FnOnce(&icefield_nix::Scope, &Nix) -> Result<Targets, NixError>,
    ) -> Result<Builds, BuildFailure> {
        let nix = Nix::find(self.nix.config())?;
        let settings = self.nix_scope(scope)?;
        let wanted = choose(&settings, &nix)?;
        self.extend_lock(&settings, &wanted.lock, listener)?;
        let cache = BuildCache::new(home()?.join("nix"));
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
        let Build { built, cached: known, failed: failures } = done;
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
        Ok(Builds { built, known, watched: wanted.watched.into_iter().collect() })
    }
}

/// Returns what a user can do about a failed build, if its cause is a known one.
pub(crate) fn hint_for(failure: &NixError) -> Option<&'static str> {
    if failure.needs_daemon() {
        Some(
            "import from derivation requires the Nix daemon, or --impure for files that you trust",
        )
    } else if failure.is_forbidden() {
        Some("--impure lets Nix read anything that you can read; use it only for files that you trust")
    } else if matches!(failure, NixError::OutOfMemory { .. }) {
        Some("--impure lifts the limit; use it for files that you trust")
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
fn reject_private_directory(directory: &Path) -> Result<(), CommandError> {
    let home = variable("HOME").map(PathBuf::from);
    let login = LoginFile::path().ok();
    let directory = std::fs::canonicalize(directory)?;
    let mut own = home.into_iter().chain(login).filter_map(|path| std::fs::canonicalize(path).ok());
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

/// Builds the services of a spec that is about to be shown or applied.
pub(crate) fn build_services(spec: &mut Spec, directory: &Path, build: &BuildOptions) -> Result<(), CommandError> {
    let view = BuildView::new(build.logs);
    let scope = Scope { directory, bases: false };
    build.build(spec, &scope, &view)?;
    Ok(())
}

/// Builds only the Nix closures of a spec's services.
pub(crate) fn build_closures(spec: &mut Spec, directory: &Path, build: &BuildOptions) -> Result<(), CommandError> {
    if is_needed(spec, false) {
        let scope = Scope { directory, bases: false };
        let builds = build.with_nix(&scope, &BuildView::new(build.logs), |scope, nix| targets(spec, scope, nix))?;
        fill_in(spec, &builds.built);
    }
    Ok(())
}
