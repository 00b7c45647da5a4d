//! Runs the node's programs for network volumes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use icefield_process::Run;
use icefield_runtime::driver::find_executable;

/// The timeout for each command, so that an unreachable server cannot block a replica forever.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The directories that are searched in addition to `PATH`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The node's mount helpers, Ceph clients and file system tools.
#[derive(Debug, Clone)]
pub(super) struct StorageTools {
    path: String,
    /// Variables in addition to the agent's own.
    pub(super) environment: Vec<(&'static str, String)>,
}

/// The failure of one of the [`StorageTools`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum StorageToolError {
    #[error("{program} not found on this node; install the package {}", package_of(program))]
    Missing { program: &'static str },
    #[error("{command}: {source}")]
    Spawn { command: String, source: io::Error },
    #[error("{command}: timed out after {}s; check that the storage is healthy and reachable", TIMEOUT.as_secs())]
    TimedOut { command: String },
    #[error("{command}: {message}")]
    Failed { command: String, message: String },
}

fn package_of(program: &str) -> &'static str {
    match program {
        "mount.nfs" => "nfs-common",
        "rbd" | "rados" => "ceph-common",
        "mkfs.ext4" | "resize2fs" => "e2fsprogs",
        "mkfs.xfs" | "xfs_growfs" => "xfsprogs",
        _ => "mount",
    }
}

impl StorageTools {
    /// Searches `path` for programs first, and then the usual system directories.
    pub(super) fn new(path: &str) -> Self {
        Self { path: format!("{path}:{SYSTEM_PATH}"), environment: Vec::new() }
    }

    pub(super) fn find(&self, program: &'static str) -> Result<PathBuf, StorageToolError> {
        find_executable(program, &self.path, Path::new("/")).map_err(|_| StorageToolError::Missing { program })
    }

    /// Runs a program, and returns its trimmed stdout.
    pub(super) async fn run(&self, program: &'static str, arguments: &[&str]) -> Result<String, StorageToolError> {
        let mut process = Command::new(self.find(program)?);
        process.args(arguments).envs(self.environment.clone());
        let command = format!("{program} {}", arguments.join(" "));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match Run::new(&mut process, TIMEOUT).output_async().await {
            Ok(output) if output.status.success() => Ok(text(&output.stdout)),
            Ok(output) => Err(StorageToolError::Failed { command, message: text(&output.stderr) }),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(StorageToolError::TimedOut { command }),
            Err(source) => Err(StorageToolError::Spawn { command, source }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_named_with_its_package() {
        let tools = StorageTools { path: "/nowhere".into(), environment: Vec::new() };
        let missing = |program| tools.find(program).unwrap_err().to_string();
        assert_eq!(missing("mount.nfs"), "mount.nfs not found on this node; install the package nfs-common");
        assert_eq!(missing("rbd"), "rbd not found on this node; install the package ceph-common");
    }
}
