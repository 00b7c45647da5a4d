//! Confines a Nix process that evaluates untrusted expressions.
//!
//! Pure and restricted evaluation are not enough: fetchers can be tricked into reading unchecked files and copying them to the
//! world-readable store, and git runs commands that a repository configures. So Landlock restricts file access, the environment is
//! scrubbed, git runs through `git.sh`, and memory is limited.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::channel;

use icefield_process::Running;
use icefield_spec::Bytes;
use rustix::fs::{Access, access};
use tempfile::TempDir;

use crate::{NixConfig, NixError, kernel, settings};

/// The files that Nix, git and ssh read to start and to reach networks. `/etc` and `/proc` have secrets, so they are not listed whole.
const SYSTEM_PATHS: &str = "/bin /sbin /lib /lib32 /lib64 /usr /dev/random /dev/urandom /proc/cpuinfo /proc/meminfo /proc/stat \
    /etc/ld.so.cache /etc/localtime /etc/passwd /etc/group /etc/nsswitch.conf /etc/hosts /etc/host.conf /etc/resolv.conf /etc/gai.conf \
    /etc/services /etc/protocols /etc/ssl/certs /etc/ssl/openssl.cnf /etc/pki/tls/certs /etc/pki/ca-trust /etc/ca-certificates \
    /etc/crypto-policies /etc/gitconfig /etc/ssh/ssh_config /etc/ssh/ssh_config.d /etc/ssh/ssh_known_hosts /etc/nix/nix.conf \
    /etc/nix/nix.custom.conf /etc/nix/registry.json";
/// Environment variables that point to additional config files.
const CONFIG_ENV_VARS: [&str; 5] =
    ["NIX_CONF_DIR", "NIX_SSL_CERT_FILE", "SSL_CERT_FILE", "GIT_SSL_CAINFO", "CURL_CA_BUNDLE"];
/// Environment variables that relocate the store.
const STORE_ENV_VARS: [&str; 3] = ["NIX_STORE_DIR", "NIX_STATE_DIR", "NIX_LOG_DIR"];
/// Prefixes of the environment variables passed to Nix, in addition to proxy settings.
const ENV_ALLOWLIST: &str = "PATH TMPDIR HOME USER LOGNAME LANG LC_ TZ TERM LD_LIBRARY_PATH NIX_ XDG_ SSL_CERT_ \
    GIT_SSL_CAINFO CURL_CA_BUNDLE SSH_AUTH_SOCK SUDO_UID";
/// The XDG base directories: each variable with its default below the home directory.
const XDG_CONFIG: (&str, &str) = ("XDG_CONFIG_HOME", ".config");
const XDG_CACHE: (&str, &str) = ("XDG_CACHE_HOME", ".cache");
const XDG_DATA: (&str, &str) = ("XDG_DATA_HOME", ".local/share");

const DAEMON: &str = "/nix/var/nix/daemon-socket/socket";
/// The memory limit of an evaluation, in bytes. On small machines, three quarters of total memory is used instead.
const MAX_MEMORY: u64 = 8 << 30;

/// The file access and memory limits of one Nix process.
#[derive(Debug)]
pub(crate) struct Confinement {
    readable: Vec<PathBuf>,
    writable: Vec<PathBuf>,
    /// A private temporary directory, since the shared one exposes other processes' files. It also holds the `git` wrapper.
    temporary: TempDir,
    /// The user's `nix.conf`. It may contain tokens, so it is passed in an environment variable, which expressions cannot read.
    settings: String,
    /// The memory usage at which the caller kills the process. An rlimit would also count address space that Nix only reserves.
    pub(crate) memory: Bytes,
}

impl Confinement {
    /// Grants Nix access to its own files and store, and read access to `sources`.
    ///
    /// # Errors
    /// Fails if a temporary directory cannot be created.
    pub(crate) fn new(config: &NixConfig, sources: &[PathBuf]) -> Result<Self, NixError> {
        let home = env::home_dir().unwrap_or_default();
        let own = xdg_directory(XDG_CONFIG).join("nix");
        let cache = xdg_directory(XDG_CACHE).join("nix");
        let mut readable: Vec<PathBuf> = SYSTEM_PATHS.split_whitespace().map(PathBuf::from).collect();
        readable.push(own.join("registry.json"));
        readable.extend([".ssh/config", ".ssh/known_hosts"].map(|name| home.join(name)));
        readable.extend(CONFIG_ENV_VARS.into_iter().flat_map(paths_in));
        readable.extend(installation(&config.program));
        readable.extend_from_slice(sources);

        // Landlock can allow only what exists. If this fails, so does Nix, with a better message.
        let _ = fs::create_dir_all(&cache);
        // The cache comes first, because many machines mount /tmp with `noexec`.
        let temporary = directory_with_git(&cache).or_else(|_| directory_with_git(&env::temp_dir()));
        let temporary = temporary.map_err(NixError::file("create an executable in", env::temp_dir()))?;
        let link = temporary.path().join("config/nix");
        fs::create_dir(temporary.path().join("config"))
            .and_then(|()| symlink(&own, &link))
            .map_err(NixError::file("create", &link))?;
        let mut writable = vec!["/nix".into(), "/dev/null".into(), cache, temporary.path().to_owned()];
        writable.push(xdg_directory(XDG_DATA).join("nix"));
        writable.extend(STORE_ENV_VARS.into_iter().flat_map(paths_in));
        writable.extend(config.directories());

        let files = match env::var_os("NIX_USER_CONF_FILES") {
            Some(_) => paths_in("NIX_USER_CONF_FILES").collect(),
            None => vec![own.join("nix.conf")],
        };
        let settings = settings::inline_config(&files) + &env::var("NIX_CONFIG").unwrap_or_default();
        let memory = kernel::total_memory().map_or(MAX_MEMORY, |total| MAX_MEMORY.min(total / 4 * 3));
        Ok(Self { readable, writable, temporary, settings, memory: Bytes::new(memory) })
    }

    /// Spawns the confined process and passes it to `supervise`. It is killed when that returns or this process exits. Without Landlock
    /// (before Linux 5.13, and on macOS), file access is unrestricted.
    pub(crate) fn run<T>(
        &self,
        mut command: Command,
        start: impl FnOnce(&mut Command) -> io::Result<Running> + Send,
        supervise: impl FnOnce(Running) -> T,
    ) -> io::Result<T> {
        self.set_variables(&mut command)?;
        kernel::kill_on_parent_death(&mut command);
        std::thread::scope(|scope| {
            let (sender, started) = channel();
            let (_following, ended) = channel::<()>();
            // Landlock restricts the calling thread irreversibly, so use a dedicated one. Child processes inherit the restrictions.
            scope.spawn(move || {
                let restricted = kernel::restrict_this_thread(&self.readable, &self.writable);
                let _ = sender.send(restricted.and_then(|()| start(&mut command)));
                let _ = ended.recv();
            });
            let child = started.recv().map_err(io::Error::other)??;
            // Parallel evaluations may still exhaust memory together. Make the OOM killer pick one of them.
            let _ = fs::write(format!("/proc/{}/oom_score_adj", child.pid()), "1000");
            Ok(supervise(child))
        })
    }

    fn set_variables(&self, command: &mut Command) -> io::Result<()> {
        scrub_environment(command);
        let programs = env::join_paths([self.temporary.path().to_owned()].into_iter().chain(paths_in("PATH")));
        command.env("PATH", programs.map_err(io::Error::other)?).env("TMPDIR", self.temporary.path());
        command.env("NIX_USER_CONF_FILES", "/dev/null").env("NIX_CONFIG", &self.settings);
        // git aborts if the user's config is unreadable, and that config may contain credentials.
        command.env("GIT_CONFIG_GLOBAL", "/dev/null");
        // So does Nix's libgit2, which ignores that variable.
        command.env("HOME", self.temporary.path()).env(XDG_CONFIG.0, self.temporary.path().join("config"));
        command.envs([XDG_CACHE, XDG_DATA].map(|directory| (directory.0, xdg_directory(directory))));
        // Root would open the store itself. On NixOS that takes a mount, which Landlock forbids.
        if paths_in("NIX_REMOTE").next().is_none() && std::os::unix::net::UnixStream::connect(DAEMON).is_ok() {
            command.env("NIX_REMOTE", "daemon");
        }
        Ok(())
    }
}

/// Removes all environment variables that Nix does not need, including tokens. Without a daemon, a build can read any of them
/// (`impureEnvVars`).
pub(crate) fn scrub_environment(command: &mut Command) {
    let is_kept = |name: &str| {
        name.to_ascii_lowercase().ends_with("_proxy") || ENV_ALLOWLIST.split(' ').any(|start| name.starts_with(start))
    };
    command.env_clear().envs(env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept)));
    let settings = env::var("NIX_CONFIG").unwrap_or_default();
    let harmless: Vec<&str> = settings.lines().filter(|line| !line.contains("access-tokens")).collect();
    command.env("NIX_CONFIG", harmless.join("\n"));
}

fn xdg_directory((variable, default): (&str, &str)) -> PathBuf {
    paths_in(variable).next().unwrap_or_else(|| env::home_dir().unwrap_or_default().join(default))
}

/// Returns the paths in a variable that Nix inherits.
fn paths_in(variable: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let paths: Vec<PathBuf> = env::split_paths(&env::var_os(variable).unwrap_or_default()).collect();
    paths.into_iter().filter(|path| !path.as_os_str().is_empty())
}

/// Returns the path of an executable, and the library directories of its installation prefix.
fn installation(program: &OsStr) -> Vec<PathBuf> {
    let file = match program.as_encoded_bytes().contains(&b'/') {
        true => Some(PathBuf::from(program)),
        false => paths_in("PATH").map(|directory| directory.join(program)).find(|file| file.is_file()),
    };
    let Some(file) = file.and_then(|file| file.canonicalize().ok()) else { return Vec::new() };
    let prefix = file.parent().filter(|directory| directory.ends_with("bin")).and_then(Path::parent);
    prefix.iter().flat_map(|prefix| ["lib", "libexec"].map(|name| prefix.join(name))).chain([file.clone()]).collect()
}

/// Creates a temporary directory with `git.sh` as its `git`. Fails if that could not be run, because Nix would then find the real one.
fn directory_with_git(parent: &Path) -> io::Result<TempDir> {
    let directory = tempfile::tempdir_in(parent)?;
    let git = directory.path().join("git");
    fs::write(&git, include_str!("git.sh"))?;
    fs::set_permissions(&git, Permissions::from_mode(0o700))?;
    access(&git, Access::EXEC_OK)?;
    Ok(directory)
}

/// Returns the flake directories plus their enclosing git repositories, which Nix copies in full.
pub(crate) fn with_repositories(directories: &[PathBuf]) -> Vec<PathBuf> {
    let home = env::home_dir().unwrap_or_default();
    directories.iter().flat_map(|directory| repository(directory, &home)).chain(directories.iter().cloned()).collect()
}

/// Returns the directories of the repository that has `directory`; none unless that is below the user's home, or alongside it.
fn repository(directory: &Path, home: &Path) -> Vec<PathBuf> {
    let candidates = directory.ancestors().take_while(|directory| !home.starts_with(directory));
    let mut repositories = candidates.filter(|directory| directory.join(".git").exists());
    let Some(own) = repositories.next() else { return Vec::new() };
    // A submodule has its objects in a repository further up.
    let modules = repositories.map(|outer| outer.join(".git/modules"));
    [own.to_owned()].into_iter().chain(main_git_directory(own)).chain(modules).collect()
}

/// Returns the git directory that has the objects of a linked work tree. Anybody can write the link, so that directory must confirm it.
fn main_git_directory(tree: &Path) -> Option<PathBuf> {
    let path_in = |file: &Path, prefix: &str| {
        file.metadata().ok().filter(|own| own.is_file() && (1..4_096).contains(&own.len()))?;
        let text = fs::read_to_string(file).ok()?;
        file.parent()?.join(text.strip_prefix(prefix)?.trim_end()).canonicalize().ok()
    };
    let link = tree.canonicalize().ok()?.join(".git");
    let entry = path_in(&link, "gitdir: ")?;
    let main = entry.parent().filter(|list| list.ends_with("worktrees"))?.parent()?;
    (path_in(&entry.join("gitdir"), "")? == link && main.join("objects").is_dir()).then(|| main.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_repository_of_the_whole_home_directory_nor_a_false_link_opens_other_directories() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().canonicalize().unwrap().join(name);
        for directory in [".git", "alone", "work/.git/objects", "work/.git/worktrees/a", "work/shop", "linked", "false"]
        {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("work/.git/worktrees/a/gitdir"), format!("{}\n", at("linked/.git").display())).unwrap();
        for tree in ["linked/.git", "false/.git"] {
            fs::write(at(tree), "gitdir: ../work/.git/worktrees/a\n").unwrap();
        }
        let opened = |directory| repository(&at(directory), &at(""));
        assert_eq!(opened("work/shop"), [at("work")]);
        assert!(opened("alone").is_empty());
        assert_eq!(opened("linked"), [at("linked"), at("work/.git")]);
        assert_eq!(opened("false"), [at("false")]);
    }
}
