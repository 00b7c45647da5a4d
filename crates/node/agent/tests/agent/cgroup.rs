//! The cgroup in which a test runs its own systemd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use icefield_lab::require;

/// A cgroup in every hierarchy. Dropping this kills its processes and removes it.
pub(crate) struct Cgroup(String);

/// Moves the shell into the group that `GROUP` names. Hierarchies in which a new group needs settings first are skipped.
const ENTER: &str = r#"
for root in /sys/fs/cgroup /sys/fs/cgroup/*; do
  [ -e "$root/cgroup.procs" ] && mkdir -p "$root/$GROUP" || continue
  echo $$ > "$root/$GROUP/cgroup.procs" || rmdir "$root/$GROUP"
done 2>/dev/null
"#;

/// Returns the path of systemd, which only root can start with its own cgroups.
pub(crate) fn manager() -> PathBuf {
    require::root();
    require::program("/lib/systemd/systemd")
}

impl Cgroup {
    /// Returns a group whose name is unique, because it comes from a unique `directory`.
    pub(crate) fn of(directory: &Path) -> Self {
        Self(format!("icefield-test-{}", directory.file_name().unwrap().to_str().unwrap().replace('.', "")))
    }

    /// Returns a command that runs `script` in this group, with only `PATH` and `GROUP` in its environment. Its output goes to the
    /// file `log`.
    pub(crate) fn command(&self, script: &str, log: &Path) -> Command {
        let log = fs::File::create(log).unwrap();
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("{ENTER}{script}")])
            .env_clear()
            .env("PATH", std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".into()))
            .env("GROUP", &self.0)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        command
    }

    fn groups(&self) -> Vec<PathBuf> {
        let root = PathBuf::from("/sys/fs/cgroup");
        let below = fs::read_dir(&root).into_iter().flatten().flatten().map(|entry| entry.path());
        below.chain([root.clone()]).map(|root| root.join(&self.0)).filter(|path| path.is_dir()).collect()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for _ in 0..200 {
            let left: usize = self.groups().iter().map(|group| clear(group)).sum();
            if left == 0 {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Kills all processes in a cgroup and removes the group. Returns the number of processes that it found.
fn clear(group: &Path) -> usize {
    let below = fs::read_dir(group).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut left: usize = below.filter(|path| path.is_dir()).map(|path| clear(&path)).sum();
    for pid in fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default().lines() {
        let _ = Command::new("kill").args(["-KILL", pid]).status();
        left += 1;
    }
    let _ = fs::remove_dir(group);
    left
}
