use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::private_files::{private_directory, read_private};
use icefield_fs::write_private;
use icefield_pki::LocalToken;
use icefield_process::{Run, UNLIMITED};
use icefield_spec::{Revision, ServiceName};
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use crate::RunningGit;

/// The name of the file with the list of running processes.
const RUNTIME_STATE_FILE: &str = "dev.json";
/// The name of the file that `icefield dev` locks.
const LOCK: &str = "dev.lock";

/// The files and directories of a dev cluster, all below its data directory.
#[derive(Debug, Clone)]
pub struct Layout {
    root: PathBuf,
}

/// Lets all users traverse, but not list, a root-owned directory.
fn make_traversable(directory: &Path) -> io::Result<()> {
    let found = fs::metadata(directory)?;
    match found.uid() == 0 && found.mode() & 0o001 == 0 {
        true => fs::set_permissions(directory, Permissions::from_mode(found.mode() & 0o7777 | 0o011)),
        false => Ok(()),
    }
}

/// The processes of a dev cluster, as listed in `dev.json` in its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// The version of the file format.
    pub schema: u32,
    /// The PID of `icefield dev`.
    pub pid: u32,
    /// The source file that is applied.
    pub file: PathBuf,
    /// The working directory of `icefield dev`.
    pub started_in: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// True if the data directory is removed on shutdown.
    pub temporary: bool,
    /// The dev cluster's server processes.
    pub servers: Vec<RunningServer>,
    /// The dev cluster's agent processes, one per node.
    pub nodes: Vec<RunningNode>,
    /// The git endpoint, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub git: Option<RunningGit>,
    /// The revision of the spec after the last apply of the file; `None` before the first.
    pub applied: Option<Revision>,
    /// The port on 127.0.0.1 that leads to each website; see [`Forwarders`](crate::Forwarders).
    pub forwarded: BTreeMap<ServiceName, u16>,
}

/// A server of a dev cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningServer {
    /// The server's name.
    pub name: String,
    /// The server's URL.
    pub api: String,
    /// The server's PID; `None` while it is being restarted.
    pub pid: Option<u32>,
}

/// An agent of a dev cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningNode {
    /// The node's name.
    pub name: String,
    /// The agent's PID; `None` while it is being restarted, or after `kill-node`.
    pub pid: Option<u32>,
    /// The address where it serves DNS.
    pub dns: Option<SocketAddr>,
}

impl Running {
    /// Returns the URLs of the servers.
    pub fn urls(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.api.clone()).collect()
    }

    /// Returns the token that the cluster accepts; `None` if it cannot be read.
    pub fn token(&self) -> Option<LocalToken> {
        let text = read_private(&Layout::new(self.data.clone()).token()).ok()?;
        std::str::from_utf8(&text).ok()?.parse().ok()
    }

    /// Returns a client of the cluster.
    pub fn client(&self) -> Client {
        match self.token() {
            Some(token) => Client::local(&token, self.urls()),
            None => Client::new(self.urls()),
        }
    }
}

impl Layout {
    /// Creates the layout below `root`.
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Returns the data directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the file that persists port and address allocations across restarts.
    pub fn slots(&self) -> PathBuf {
        self.root.join("slots.json")
    }

    /// Returns the file with the token that the cluster accepts. Each start makes a new one.
    pub fn token(&self) -> PathBuf {
        self.root.join("token")
    }

    /// Returns the log file for the output of a process of the cluster.
    pub fn log(&self, process: &str) -> PathBuf {
        self.root.join("logs").join(format!("{process}.log"))
    }

    /// Returns the directory with a server's state.
    pub fn server(&self, name: &str) -> PathBuf {
        self.root.join("servers").join(name)
    }

    /// Returns the directory with an agent's state.
    pub fn node(&self, name: &str) -> PathBuf {
        self.root.join("nodes").join(name)
    }

    /// Returns the marker file of a powered-off node. While it exists, the node's agent is not started.
    pub fn power_off_marker(&self, name: &str) -> PathBuf {
        self.root.join("unplugged").join(name)
    }

    /// Returns the state directories of all nodes that have one here.
    pub fn nodes(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.root.join("nodes")).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    }

    /// Checks, without writing anything, that this program can use the directories of all servers and nodes.
    fn check_formats(&self) -> Result<(), CommandError> {
        let refused = |error: &dyn std::error::Error| {
            let data = self.root.display();
            CommandError::caused_by(format!("cannot use the dev cluster in {data}"), error)
                .hint(format!("to start over, move all of {data} away, or choose another directory with --data"))
        };
        for server in fs::read_dir(self.root.join("servers")).into_iter().flatten().flatten() {
            icefield_raft::check_format(&server.path()).map_err(|error| refused(&error))?;
        }
        for node in self.nodes() {
            icefield_agent::check_format(&node).map_err(|error| refused(&error))?;
        }
        Ok(())
    }

    /// Creates the data directory `path` if it does not exist. Only this user can list it. If that is root, replicas may run as
    /// other users, who must be able to pass through it to their own directories.
    ///
    /// # Errors
    /// The directory cannot be created, belongs to another user, or holds data in another format.
    pub fn prepare(path: &Path) -> Result<Self, CommandError> {
        Self::new(path.into()).check_formats()?;
        if geteuid().is_root() {
            // If this fails, the next step says why.
            let _ = DirBuilder::new().recursive(true).mode(0o711).create(path);
        }
        let root = private_directory(path)?;
        if geteuid().is_root() {
            // An earlier command may have created the directory above for this user alone.
            for directory in [root.parent(), Some(&root)].into_iter().flatten() {
                make_traversable(directory).map_err(|error| {
                    CommandError::caused_by(
                        format!("cannot make {} traversable for service users", directory.display()),
                        &error,
                    )
                })?;
            }
        }
        Ok(Self::new(root))
    }

    /// Creates the subdirectories.
    pub fn create(&self) -> Result<(), CommandError> {
        for (directory, mode) in [("logs", 0o700), ("servers", 0o700), ("nodes", 0o711), ("unplugged", 0o700)] {
            let directory = self.root.join(directory);
            let created = DirBuilder::new().recursive(true).mode(mode).create(&directory);
            created
                .map_err(|error| CommandError::caused_by(format!("cannot create {}", directory.display()), &error))?;
        }
        Ok(())
    }

    /// Removes the data directory. The lock and the list of processes go last: if something cannot be removed, the list still says
    /// that the directory is temporary, and a later attempt removes the rest.
    pub fn remove(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let entry = entry?;
            if entry.file_name() == LOCK || entry.file_name() == RUNTIME_STATE_FILE {
                continue;
            }
            if entry.file_type()?.is_dir() {
                // The stores of builds are read-only.
                icefield_gitops::remove_tree(&entry.path());
                if entry.path().exists() && !rustix::process::geteuid().is_root() {
                    // Files in the volumes of containers belong to subordinate users. What remains is reported below.
                    let mut podman = std::process::Command::new("podman");
                    podman.args(["unshare", "rm", "-rf", "--one-file-system", "--"]).arg(entry.path());
                    let _ = Run::new(&mut podman, UNLIMITED).foreground().output();
                }
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        fs::remove_dir_all(&self.root)
    }

    /// Locks the data directory for this process; `None` if another process has locked it. The lock ends with the process.
    pub fn lock(&self) -> Result<Option<File>, CommandError> {
        let path = self.root.join(LOCK);
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(|error| CommandError::caused_by(format!("cannot open {}", path.display()), &error))?;
        // A command that checks if a cluster is running holds the lock for a moment.
        for _ in 0..20 {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Some(file)),
                Err(rustix::io::Errno::WOULDBLOCK) => std::thread::sleep(Duration::from_millis(5)),
                Err(error) => return Err(CommandError::caused_by(format!("cannot lock {}", path.display()), &error)),
            }
        }
        Ok(None)
    }

    /// Returns true if a process has locked the data directory.
    pub fn is_locked(&self) -> bool {
        let Ok(file) = File::open(self.root.join(LOCK)) else { return false };
        flock(&file, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK)
    }

    /// Writes the list of running processes.
    pub fn write_running(&self, running: &Running) -> Result<(), CommandError> {
        write_json(&self.root.join(RUNTIME_STATE_FILE), running)
    }

    /// Reads the list of running processes, which may be out of date; `None` if another user could have written it.
    pub fn read_running(&self) -> Option<Running> {
        serde_json::from_slice(&read_private(&self.root.join(RUNTIME_STATE_FILE)).ok()?).ok()
    }
}

/// Atomically writes `value` to a file that only this user can read.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), CommandError> {
    let fail =
        |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot write {}", path.display()), error);
    let mut text = serde_json::to_string_pretty(value).map_err(|error| fail(&error))?;
    text.push('\n');
    write_private(path, text.as_bytes()).map_err(|error| fail(&error))
}
