use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use procfs::net::TcpState;
use procfs::process::{FDTarget, LimitValue, MountInfo, Process, all_processes};
use procfs::{ProcError, ProcResult};

/// A running server or agent of Icefield on this machine, as the kernel describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Daemon {
    /// The daemon's PID.
    pub(crate) pid: i32,
    /// The subcommand that the daemon runs: server or agent.
    pub(crate) role: Role,
    /// Its command line, without the program's own name, and with the options that its environment sets.
    pub(crate) arguments: Vec<String>,
    /// True if it has any of root's capabilities, apart from listening on ports below 1024.
    pub(crate) privileged: bool,
    /// True if core dumps are enabled.
    pub(crate) dumps_core: bool,
    /// True if `no_new_privs` is set, so that setuid executables cannot grant privileges.
    pub(crate) no_new_privileges: bool,
    /// True if `/etc` is mounted read-only for it, as with `ProtectSystem=full` or `strict`.
    pub(crate) system_is_read_only: bool,
    /// The TCP addresses on which it listens.
    pub(crate) listens: BTreeSet<SocketAddr>,
}

/// The bit of `CAP_NET_BIND_SERVICE`.
const CAP_NET_BIND_SERVICE: u64 = 1 << 10;

/// The kind of an Icefield daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Server,
    Agent,
    /// The network-facing process of a git endpoint.
    GitListener,
}

impl Role {
    fn of(word: &str) -> Option<Self> {
        match word {
            "server" => Some(Self::Server),
            "agent" => Some(Self::Agent),
            "git-listener" => Some(Self::GitListener),
            _ => None,
        }
    }

    /// Returns its name, as on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
            Self::GitListener => "git-listener",
        }
    }
}

impl Daemon {
    /// Returns all servers and agents of this machine except those of `icefield dev` and of containers, and the number of
    /// processes that this user may not examine.
    ///
    /// # Errors
    /// There is no `/proc`.
    pub(crate) fn running() -> ProcResult<(Vec<Self>, usize)> {
        let mut found = Vec::new();
        let mut hidden = 0;
        for process in all_processes()? {
            match process.and_then(|process| Self::of(&process)) {
                Ok(program) => found.extend(program),
                Err(ProcError::PermissionDenied(_)) => hidden += 1,
                // The process has exited meanwhile.
                Err(_) => {}
            }
        }
        Ok((found, hidden))
    }

    /// Inspects a process; `None` if it is not an Icefield daemon.
    fn of(process: &Process) -> ProcResult<Option<Self>> {
        let mut words = process.cmdline()?.into_iter();
        let is_icefield = words.next().is_some_and(|name| name.rsplit('/').next() == Some("icefield"));
        let mut arguments: Vec<String> = words.collect();
        let role = if is_icefield { arguments.iter().find_map(|word| Role::of(word)) } else { None };
        let Some(role) = role else { return Ok(None) };
        // These options mark the programs of `icefield dev`, which only serve the developer's own machine.
        if arguments.iter().any(|word| word == "--die-with-parent" || role == Role::GitListener && word == "--plain") {
            return Ok(None);
        }
        // On installed machines, these come from a drop-in of the unit.
        let environment = process.environ().unwrap_or_default();
        for (variable, option) in [("ICEFIELD_ALLOW_USER", "--allow-user"), ("ICEFIELD_AUDIT_TO", "--audit-to")] {
            let Some(values) = environment.get(OsStr::new(variable)) else { continue };
            arguments.extend(values.to_string_lossy().split(',').map(|value| format!("{option}={value}")));
        }
        let status = process.status()?;
        // The paths and the firewall of a daemon in a container are not this machine's.
        if status.nspid.as_ref().map(Vec::len) > Process::myself()?.status()?.nspid.as_ref().map(Vec::len) {
            return Ok(None);
        }
        let core = process.limits()?.max_core_file_size.soft_limit;
        Ok(Some(Self {
            pid: process.pid(),
            role,
            arguments,
            privileged: status.capeff & !CAP_NET_BIND_SERVICE != 0,
            dumps_core: !matches!(core, LimitValue::Value(0)),
            no_new_privileges: status.nonewprivs == Some(1),
            system_is_read_only: is_read_only(Path::new("/etc"), &process.mountinfo()?.0),
            listens: listens(process)?,
        }))
    }

    /// Returns the values of an option on its command line, written `--name VALUE` or `--name=VALUE`.
    pub(crate) fn option(&self, name: &str) -> impl Iterator<Item = &str> {
        let pairs = self.arguments.iter().zip(self.arguments.iter().skip(1));
        let apart = pairs.filter(move |(word, _)| *word == name).map(|(_, value)| value.as_str());
        let joined = self.arguments.iter().filter_map(move |word| word.strip_prefix(name)?.strip_prefix('='));
        apart.chain(joined)
    }

    /// Returns the daemon's data directory.
    pub(crate) fn data(&self) -> Option<PathBuf> {
        self.option("--data").next().map(PathBuf::from)
    }

    /// Returns its name for findings.
    pub(crate) fn name(&self) -> String {
        format!("the {} with PID {}", self.role.name(), self.pid)
    }
}

/// Returns true if the innermost of the `mounts` that contain `path` is read-only. Later mounts hide earlier ones.
fn is_read_only(path: &Path, mounts: &[MountInfo]) -> bool {
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    let innermost = containing.max_by_key(|mount| mount.mount_point.components().count());
    // In a chroot there is none.
    innermost.is_none_or(|mount| mount.mount_options.contains_key("ro"))
}

/// Returns the TCP addresses on which a process listens.
fn listens(process: &Process) -> ProcResult<BTreeSet<SocketAddr>> {
    let sockets: BTreeSet<u64> = process
        .fd()?
        .filter_map(Result::ok)
        .filter_map(|file| match file.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        })
        .collect();
    let entries = process.tcp()?.into_iter().chain(process.tcp6().unwrap_or_default());
    let own = entries.filter(|entry| entry.state == TcpState::Listen && sockets.contains(&entry.inode));
    Ok(own.map(|entry| entry.local_address).collect())
}

#[cfg(test)]
impl Daemon {
    /// Returns a daemon that passes all checks.
    pub(crate) fn sample(role: Role, arguments: &[&str]) -> Self {
        Self {
            pid: 41,
            role,
            arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
            privileged: false,
            dumps_core: false,
            no_new_privileges: true,
            system_is_read_only: true,
            listens: BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_in_both_forms() {
        let program = Daemon::sample(Role::Server, &["server", "--data", "/a", "--join=x", "--join", "y"]);
        assert_eq!(program.data(), Some("/a".into()));
        assert_eq!(program.option("--join").collect::<Vec<_>>(), ["y", "x"]);
    }

    #[test]
    fn the_innermost_mount_decides_if_a_path_is_read_only() {
        let mount = |place: &&str| MountInfo::from_line(&format!("2 1 8:1 / {place} - ext4 /dev/sda1 rw")).unwrap();
        let protects = |places: &[&str]| is_read_only(Path::new("/etc"), &places.iter().map(mount).collect::<Vec<_>>());
        assert!(!protects(&["/ rw", "/etc/hosts ro", "/et ro"]));
        assert!(protects(&["/ rw", "/etc ro"]));
        assert!(protects(&["/ rw", "/ ro", "/var/lib/icefield rw"]));
        assert!(!protects(&["/etc rw", "/ ro"]));
    }

    #[test]
    fn the_kernel_tells_what_a_process_listens_on() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listens(&Process::myself().unwrap()).unwrap();
        assert!(own.contains(&listener.local_addr().unwrap()), "{own:?}");
        assert!(Daemon::running().is_ok());
    }
}
