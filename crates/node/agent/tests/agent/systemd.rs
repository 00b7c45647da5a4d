//! A real systemd for a single test: a user's manager with its own directory and its own cgroup.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use icefield_agent::SystemdConfig;

use crate::cgroup::{Cgroup, manager};

/// The targets that a user's manager needs. They are created here, because it cannot see the machine's own units.
const TARGETS: [&str; 8] = ["basic", "default", "exit", "paths", "shutdown", "slices", "sockets", "timers"];

/// Starts the manager. If systemd did not start the machine, a private mount makes the manager believe that it did.
const START: &str = r#"
if [ -d /run/systemd/system ]; then exec "$MANAGER" --user --log-target=console; fi
mkdir -p /run/systemd
exec unshare --mount sh -c 'mount -t tmpfs tmpfs /run/systemd && mkdir /run/systemd/system && exec "$MANAGER" --user --log-target=console'
"#;

pub(crate) struct Systemd {
    directory: tempfile::TempDir,
    _group: Cgroup,
    child: Child,
}

impl Systemd {
    /// Starts a manager.
    pub(crate) fn start() -> Self {
        let program = manager();
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path().join("run");
        let own = directory.path().join("own");
        fs::create_dir_all(run.join("systemd/user")).unwrap();
        fs::set_permissions(&run, fs::Permissions::from_mode(0o700)).unwrap();
        fs::create_dir(&own).unwrap();
        for target in TARGETS {
            let text = format!("[Unit]\nDescription={target}\nDefaultDependencies=no\n");
            fs::write(own.join(format!("{target}.target")), text).unwrap();
        }
        let group = Cgroup::of(directory.path());
        let child = group
            .command(START, &directory.path().join("log"))
            .env("HOME", directory.path())
            .env("XDG_RUNTIME_DIR", &run)
            .env("SYSTEMD_UNIT_PATH", format!("{}:{}", run.join("systemd/user").display(), own.display()))
            .env("MANAGER", program)
            .spawn()
            .unwrap();
        let systemd = Self { directory, _group: group, child };
        let begun = Instant::now();
        while systemd.systemctl(&["show", "--property=Version", "--value"]).is_err() {
            let log = fs::read_to_string(systemd.directory.path().join("log")).unwrap();
            assert!(begun.elapsed() < Duration::from_secs(30), "systemd does not come up: {log}");
            std::thread::sleep(Duration::from_millis(50));
        }
        systemd
    }

    pub(crate) fn config(&self) -> SystemdConfig {
        SystemdConfig::user(self.directory.path().join("run"))
    }

    /// Returns the output of `systemctl`, or its error.
    pub(crate) fn systemctl(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new("systemctl");
        command.args(["--user", "--no-pager"]).args(arguments);
        let output = command.env("XDG_RUNTIME_DIR", self.directory.path().join("run")).output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap().trim().to_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    /// Returns a property of a unit.
    pub(crate) fn property(&self, unit: &str, name: &str) -> String {
        self.systemctl(&["show", &format!("--property={name}"), "--value", "--", unit]).unwrap()
    }

    /// Returns a path in the directory that units are linked into.
    pub(crate) fn unit(&self, name: &str) -> PathBuf {
        self.config().unit_dir.join(name)
    }

    /// Returns the names of all files in that directory.
    pub(crate) fn units(&self) -> Vec<String> {
        let entries = fs::read_dir(self.config().unit_dir).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
