use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The CPU time for one search. It runs on the agent's loop, and chains of symlinks make a single lookup take milliseconds.
const SEARCH_BUDGET: Duration = Duration::from_millis(50);

/// Finds an executable. A name with a slash is relative to `workdir`. Any other name is searched in `path`, as a shell would.
pub fn find_executable(name: &str, path: &str, workdir: &Path) -> Result<PathBuf, ExecutableNotFound> {
    if name.contains('/') {
        let file = workdir.join(name);
        let name = name.to_owned();
        return match (file.is_file(), is_executable(&file)) {
            (_, true) => Ok(file),
            (true, false) => Err(ExecutableNotFound::NotExecutable { name, file }),
            (false, _) => Err(ExecutableNotFound::NoFile { name, file }),
        };
    }
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let deadline = cpu_time() + SEARCH_BUDGET;
    for (number, directory) in path.split(':').filter(|directory| !directory.is_empty()).enumerate() {
        // An ordinary PATH is searched whole, however slow the machine.
        if number >= 16 && cpu_time() > deadline {
            return Err(ExecutableNotFound::Timeout { name: name.into() });
        }
        let file = workdir.join(directory).join(name);
        if is_executable(&file) {
            return Ok(file);
        }
    }
    // The PATH of a developer's shell would fill the screen.
    let shown = if path.len() > 120 { format!("{}…", &path[..path.floor_char_boundary(120)]) } else { path.into() };
    Err(ExecutableNotFound::NotInPath { name: name.into(), path: shown })
}

/// The reason why an executable was not found.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ExecutableNotFound {
    #[error("{name}: {} is not executable; use `chmod +x`", file.display())]
    NotExecutable { name: String, file: PathBuf },
    #[error("{name}: no such file: {}", file.display())]
    NoFile { name: String, file: PathBuf },
    #[error("{name}: executable not found in PATH ({path})")]
    NotInPath { name: String, path: String },
    #[error("{name}: the search in PATH timed out; shorten PATH")]
    Timeout { name: String },
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_relative_to_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("run.sh");
        let find = || find_executable("./run.sh", "/bin", directory.path());
        assert!(find().unwrap_err().to_string().contains("no such file"));
        std::fs::write(&file, "#!/bin/sh\n").unwrap();
        assert!(find().unwrap_err().to_string().contains("is not executable"));
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find().unwrap(), directory.path().join("./run.sh"));
        assert!(find_executable("run.sh", "/bin", directory.path()).is_err(), "not by its bare name");
        assert!(find_executable("run.sh", ".:/bin", directory.path()).is_ok(), "unless PATH says so");
    }

    #[test]
    fn a_path_of_symlink_loops_times_out() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("./".repeat(2_000) + "a", directory.path().join("a")).unwrap();
        let result = find_executable("x", &"a:".repeat(60_000), directory.path());
        assert!(matches!(result, Err(ExecutableNotFound::Timeout { .. })));
    }
}
