//! Starts restic with its environment, credentials and sandbox.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use icefield_api::SecretValue;
use rustix::io::Errno;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::location::Backend;
use crate::sandbox::Paths;
use crate::{Location, ResticError, ResticErrorKind, Sandbox};

/// The timeout for starting restic, which touches a target directory that may be on a hung network mount.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings that all operations on a repository share.
#[derive(Debug, Clone)]
pub(crate) struct Launcher {
    pub(crate) location: Location,
    pub(crate) password: SecretValue,
    pub(crate) scratch: PathBuf,
    pub(crate) search_path: OsString,
    pub(crate) sandbox: Option<Sandbox>,
}

/// A subcommand of restic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subcommand {
    Version,
    Init,
    Backup,
    Snapshots,
    Restore,
    Forget,
    FindDuplicates,
    Check,
    Unlock,
    MasterKey,
}

impl Subcommand {
    const fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Version => &["version"],
            Self::Init => &["init"],
            Self::Backup => &["backup", "--json"],
            // Without locks, these work on a full or read-only target. A concurrent prune can make them fail, but not return wrong data.
            Self::Snapshots => &["snapshots", "--json", "--no-lock", "--no-cache"],
            Self::Restore => &["restore", "--json", "--no-lock"],
            Self::Forget => &["forget", "--quiet"],
            Self::FindDuplicates => &["prune", "--dry-run", "--verbose"],
            Self::Check => &["check", "--quiet"],
            Self::Unlock => &["unlock"],
            Self::MasterKey => &["cat", "masterkey", "--no-lock", "--no-cache"],
        }
    }
}

/// One run of restic.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    pub(crate) subcommand: Subcommand,
    pub(crate) arguments: Vec<OsString>,
    pub(crate) working_directory: Option<PathBuf>,
    pub(crate) paths: Paths,
}

impl Invocation {
    pub(crate) fn new(subcommand: Subcommand) -> Self {
        Self { subcommand, arguments: Vec::new(), working_directory: None, paths: Paths::default() }
    }

    pub(crate) fn args(mut self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }
}

/// A running restic, which is killed on drop.
pub(crate) struct Process {
    pub(crate) child: Child,
    /// Keeps the thread alive whose exit triggers the parent-death signal.
    _parent: oneshot::Sender<()>,
    _private: TempDir,
}

impl Launcher {
    /// Starts restic from a new thread, because both the sandbox and the parent-death signal apply to threads.
    pub(crate) async fn start(&self, invocation: Invocation) -> Result<Process, ResticError> {
        create_directory(&self.scratch).map_err(cannot_start)?;
        // The new thread must never own this. It mounts other directories there, whose files a drop on that thread would delete.
        let private = TempDir::new_in(&self.scratch).map_err(cannot_start)?;
        let path = private.path().to_owned();
        let launcher = self.clone();
        let runtime = Handle::current();
        let (sender, started) = oneshot::channel();
        let (alive, dropped) = oneshot::channel();
        let parent = move || {
            let _runtime = runtime.enter();
            let _ = sender.send(launcher.spawn(invocation, &path));
            let _ = dropped.blocking_recv();
        };
        std::thread::Builder::new().name("restic".into()).spawn(parent).map_err(cannot_start)?;
        let Ok(spawned) = timeout(START_TIMEOUT, started).await else {
            return Err(ResticError::new(
                ResticErrorKind::Stalled,
                "cannot start restic: a file system does not respond",
            ));
        };
        let child = spawned.map_err(cannot_start)??;
        Ok(Process { child, _parent: alive, _private: private })
    }

    fn spawn(&self, invocation: Invocation, private: &Path) -> Result<Child, ResticError> {
        let Invocation { subcommand, arguments, working_directory, mut paths } = invocation;
        let restic = self.find("restic").ok_or_else(|| {
            ResticError::new(ResticErrorKind::NotInstalled, format!("not found in {}", self.search_path.display()))
        })?;
        let cache = std::path::absolute(self.scratch.join("cache")).map_err(cannot_start)?;
        create_directory(&cache).map_err(cannot_start)?;

        let mut command = Command::new(&restic);
        self.set_environment(&mut command, &mut paths);
        command.env("RESTIC_CACHE_DIR", &cache).env("TMPDIR", &cache);
        paths.readable.push(restic);
        paths.writable.push(cache);
        let mut ssh = None;
        match &self.location.backend {
            Backend::Directory(directory) => open_directory(directory, subcommand, &mut paths)?,
            Backend::Sftp(login) => {
                let program =
                    self.find("ssh").ok_or_else(|| ResticError::other("find ssh", "install OpenSSH's client"))?;
                paths.readable.push(program.clone());
                ssh = Some((login, program));
            }
            _ => {}
        }

        let entered = self.sandbox.map_or(Ok(false), |sandbox| sandbox.enter(private, &paths));
        let is_confined = entered.map_err(|error| ResticError::other("create restic's sandbox", error))?;
        if let Some((login, program)) = ssh {
            // In the sandbox, the private key stays in memory.
            let directory = if is_confined { Path::new("/etc") } else { private };
            let session = login.configure(&program, directory).map_err(cannot_start)?;
            command.arg(format!("--option=sftp.command={session}"));
        }
        if let Some(directory) = working_directory {
            command.current_dir(directory);
        }
        command.args(subcommand.arguments()).args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        restrict(&mut command, is_confined);
        command.spawn().map_err(cannot_start)
    }

    fn find(&self, program: &str) -> Option<PathBuf> {
        let candidates = env::split_paths(&self.search_path).filter(|directory| directory.is_absolute());
        candidates.filter_map(|directory| directory.join(program).canonicalize().ok()).find(|path| path.is_file())
    }

    fn set_environment(&self, command: &mut Command, paths: &mut Paths) {
        let is_inherited = |name: &str| match &self.location.backend {
            Backend::Inherited => !name.starts_with("RESTIC_PASSWORD") && !name.starts_with("RESTIC_REPOSITORY"),
            _ => name.to_ascii_lowercase().ends_with("_proxy"),
        };
        command.env_clear().envs(env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)));
        if let Some(bundle) = env::var_os("SSL_CERT_FILE").and_then(|path| fs::canonicalize(path).ok()) {
            command.env("SSL_CERT_FILE", &bundle);
            paths.readable.push(bundle);
        }
        command.env("TZ", "UTC").env("RESTIC_PROGRESS_FPS", "1");
        let mut secrets = vec![("RESTIC_REPOSITORY", &self.location.url), ("RESTIC_PASSWORD", &self.password)];
        if let Backend::S3 { access_key, secret_key, region } = &self.location.backend {
            secrets.extend([("AWS_ACCESS_KEY_ID", access_key), ("AWS_SECRET_ACCESS_KEY", secret_key)]);
            command.envs(region.iter().map(|region| ("AWS_DEFAULT_REGION", region)));
        }
        command.envs(secrets.into_iter().map(|(name, value)| (name, OsStr::from_bytes(value.reveal()))));
    }
}

/// Adds a local repository to `paths`. Its parent is never created: that would hide a disk that is not mounted.
fn open_directory(repository: &Path, subcommand: Subcommand, paths: &mut Paths) -> Result<(), ResticError> {
    let target = repository.parent().unwrap_or(repository);
    if let Err(error) = fs::metadata(target) {
        let detail = format!("{}: {error}; mount or create this directory", target.display());
        return Err(ResticError::new(ResticErrorKind::Unreachable, detail));
    }
    if subcommand == Subcommand::Init {
        create_directory(repository).map_err(|error| {
            let kind = ResticErrorKind::of(&error.to_string());
            ResticError::new(kind, format!("cannot create {}: {error}", repository.display()))
        })?;
    }
    if matches!(repository.try_exists(), Ok(false)) {
        return Err(ResticError::new(ResticErrorKind::Missing, format!("{} does not exist", repository.display())));
    }
    match subcommand {
        Subcommand::Snapshots | Subcommand::Restore => paths.readable.push(repository.to_owned()),
        _ => paths.writable.push(repository.to_owned()),
    }
    Ok(())
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn cannot_start(error: impl std::fmt::Display) -> ResticError {
    ResticError::other("start restic", error)
}

#[expect(unsafe_code, reason = "the parent-death signal can only be set by the child process")]
fn restrict(command: &mut Command, is_confined: bool) {
    let parent = getpid();
    let in_child = move || {
        // This comes first, because a change of credentials can clear the signal.
        if is_confined {
            Sandbox::drop_privileges()?;
        }
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() == Some(parent) { Ok(()) } else { Err(Errno::SRCH.into()) }
    };
    // SAFETY: the closure only makes system calls, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(in_child) };
}
