//! The limits of a Nix that reads flakes.
//!
//! Nix's pure mode lets a flake read a local repository whose commit it knows, and makes Nix copy any file that a flake names into the
//! store, which all users can read. So the kernel (Landlock) hides all other files from that process.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use landlock::{ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, path_beneath_rules};
use tempfile::TempDir;

use crate::{NixConfig, NixError};

/// The files that Nix, git and ssh read to start and to reach networks. `/etc` and `/proc` have secrets, so they are not listed whole.
const SYSTEM: &str = "/bin /sbin /lib /lib32 /lib64 /usr /dev/random /dev/urandom /proc/cpuinfo /proc/meminfo /proc/stat \
    /etc/ld.so.cache /etc/localtime /etc/passwd /etc/group /etc/nsswitch.conf /etc/hosts /etc/host.conf /etc/resolv.conf /etc/gai.conf \
    /etc/services /etc/protocols /etc/ssl/certs /etc/ssl/openssl.cnf /etc/pki/tls/certs /etc/pki/ca-trust /etc/ca-certificates \
    /etc/crypto-policies /etc/gitconfig /etc/ssh/ssh_config /etc/ssh/ssh_config.d /etc/ssh/ssh_known_hosts /etc/nix/nix.conf \
    /etc/nix/nix.custom.conf /etc/nix/registry.json";
/// The variables that name further files of settings.
const SETTINGS: [&str; 6] =
    ["NIX_CONF_DIR", "NIX_USER_CONF_FILES", "NIX_SSL_CERT_FILE", "SSL_CERT_FILE", "GIT_SSL_CAINFO", "CURL_CA_BUNDLE"];
/// The variables that move the folders of a store.
const STORE: [&str; 3] = ["NIX_STORE_DIR", "NIX_STATE_DIR", "NIX_LOG_DIR"];
const DAEMON: &str = "/nix/var/nix/daemon-socket/socket";

/// The files that one run of Nix can use.
#[derive(Debug)]
pub(crate) struct Confinement {
    readable: Vec<PathBuf>,
    writable: Vec<PathBuf>,
    /// Its folder for temporary files, because the usual one has those of other programs.
    temporary: TempDir,
}

impl Confinement {
    /// Allows Nix its own files and its store, and to read `sources` and the git repositories that they are part of.
    ///
    /// # Errors
    /// Fails if there is no place for temporary files.
    pub(crate) fn new(config: &NixConfig, sources: &[PathBuf]) -> Result<Self, NixError> {
        let temporary = tempfile::tempdir().map_err(NixError::file("create a folder in", env::temp_dir()))?;
        let home = env::home_dir().unwrap_or_default();
        let base = |name: &str, usual: &str| paths_in(name).next().unwrap_or_else(|| home.join(usual));
        let (settings, cache) = (base("XDG_CONFIG_HOME", ".config"), base("XDG_CACHE_HOME", ".cache").join("nix"));

        let mut readable: Vec<PathBuf> = SYSTEM.split_whitespace().map(PathBuf::from).collect();
        readable.extend(["nix/nix.conf", "nix/registry.json"].map(|name| settings.join(name)));
        readable.extend([".ssh/config", ".ssh/known_hosts"].map(|name| home.join(name)));
        readable.extend(SETTINGS.into_iter().flat_map(paths_in));
        readable.extend(installation(&config.program));
        readable.extend(sources.iter().map(|source| repository(source, &home).to_owned()));

        // Landlock can allow only what exists. If this fails, so does Nix, with a better message.
        let _ = std::fs::create_dir_all(&cache);
        let mut writable = vec!["/nix".into(), "/dev/null".into(), cache, temporary.path().to_owned()];
        writable.push(base("XDG_DATA_HOME", ".local/share").join("nix"));
        writable.extend(STORE.into_iter().flat_map(paths_in));
        writable.extend(config.folders());
        Ok(Self { readable, writable, temporary })
    }

    /// Starts the program within the limits. On a kernel without Landlock (before Linux 5.13), it has none.
    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        command.env("TMPDIR", self.temporary.path());
        // git ends if it cannot read the user's settings, and they may have credentials.
        command.env("GIT_CONFIG_GLOBAL", "/dev/null");
        // Root would open the store itself. On NixOS that takes a mount, which Landlock forbids.
        if paths_in("NIX_REMOTE").next().is_none() && std::os::unix::net::UnixStream::connect(DAEMON).is_ok() {
            command.env("NIX_REMOTE", "daemon");
        }
        // The limits apply to one thread for good, and its children inherit them.
        let start = || self.restrict_this_thread().map_err(io::Error::other).and_then(|()| command.spawn());
        std::thread::scope(|scope| scope.spawn(start).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn restrict_this_thread(&self) -> Result<(), landlock::RulesetError> {
        let (read, all) = (AccessFs::from_read(ABI::V3), AccessFs::from_all(ABI::V3));
        let rules = Ruleset::default().handle_access(all)?.create()?;
        let rules = rules.add_rules(path_beneath_rules(&self.readable, read))?;
        rules.add_rules(path_beneath_rules(&self.writable, all))?.restrict_self().map(drop)
    }
}

/// Returns the paths in a variable that Nix inherits.
fn paths_in(variable: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let paths: Vec<PathBuf> = env::split_paths(&env::var_os(variable).unwrap_or_default()).collect();
    paths.into_iter().filter(|path| !path.as_os_str().is_empty())
}

/// Returns the file of a program, and the folders of libraries that belong to a `bin` with it.
fn installation(program: &OsStr) -> Vec<PathBuf> {
    let file = match program.as_encoded_bytes().contains(&b'/') {
        true => Some(PathBuf::from(program)),
        false => paths_in("PATH").map(|folder| folder.join(program)).find(|file| file.is_file()),
    };
    let Some(file) = file.and_then(|file| file.canonicalize().ok()) else { return Vec::new() };
    let prefix = file.parent().filter(|folder| folder.ends_with("bin")).and_then(Path::parent);
    prefix.iter().flat_map(|prefix| ["lib", "libexec"].map(|name| prefix.join(name))).chain([file.clone()]).collect()
}

/// Returns the git repository that Nix takes as a whole for a flake in `source`; `source` if there is none below the user's home.
fn repository<'a>(source: &'a Path, home: &Path) -> &'a Path {
    let mut candidates = source.ancestors().take_while(|folder| !home.starts_with(folder));
    candidates.find(|folder| folder.join(".git").exists()).unwrap_or(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_of_the_whole_home_folder_does_not_open_it() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        for folder in [".git", "alone", "work/.git", "work/shop"] {
            std::fs::create_dir_all(at(folder)).unwrap();
        }
        assert_eq!(repository(&at("work/shop"), home.path()), at("work"));
        assert_eq!(repository(&at("alone"), home.path()), at("alone"));
    }
}
