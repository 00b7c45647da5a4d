//! A real Ceph cluster. Every function panics if it fails.

use std::fs;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

/// One monitor and one in-memory OSD, with the pool `data`. The user `icefield` has only `profile rbd`.
#[derive(Debug)]
pub struct Ceph {
    script: Child,
    directory: TempDir,
}

impl Ceph {
    /// Starts the cluster on Ceph's usual ports, in the thread's network namespace.
    pub fn start(address: Ipv4Addr) -> Self {
        crate::require::programs(&["ceph-mon", "ceph-osd", "rbd"]);
        let directory = tempfile::tempdir().expect("cannot create a temporary directory");
        let mut command = Command::new("sh");
        command.args(["-ec", include_str!("ceph.sh"), "sh", &address.to_string()]).current_dir(&directory);
        let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("cannot run sh");
        script.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("Ceph did not start");
        Self { script, directory }
    }

    /// Runs a script as Ceph's admin, and returns its trimmed stdout.
    pub fn shell(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.directory).env("CEPH_CONF", "ceph.conf");
        let output = command.output().expect("cannot run sh");
        assert!(output.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Returns the variables with which a program on this machine connects as `icefield`.
    pub fn client_environment(&self) -> Vec<(&'static str, String)> {
        let config = self.directory.path().join("ceph.conf");
        vec![("CEPH_CONF", config.display().to_string()), ("CEPH_ARGS", "--id icefield".into())]
    }

    /// Returns the contents of `ceph.conf` and of the keyring of `icefield`, for another machine.
    pub fn client_files(&self) -> [String; 2] {
        let read = |name| fs::read_to_string(self.directory.path().join(name)).expect("cannot read Ceph's files");
        ["client.conf", "client.keyring"].map(read)
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        // This closes the script's stdin, and the daemons die with it.
        let _ = self.script.wait();
    }
}
