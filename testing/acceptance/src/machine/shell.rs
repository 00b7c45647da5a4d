use std::path::PathBuf;
use std::process::Command;

use rustix::process::Pid;
use serde::de::DeserializeOwned;

/// Root's shell on a machine, until the machine loses power. It needs no network.
#[derive(Debug, Clone, Copy)]
pub struct Shell {
    /// The machine's systemd, as the host sees it.
    pub(super) init: Pid,
}

impl Shell {
    /// Runs a script with `sh -e` in `/root`, and returns its standard output.
    ///
    /// # Errors
    /// It fails, or runs for five minutes. The error has the script and all its output.
    pub fn try_run(self, script: &str) -> Result<String, String> {
        // An orphaned nsenter would block the shutdown of the machine.
        let mut command = Command::new("setpriv");
        command.env_clear().env("HOME", "/root").env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin");
        command.args(["--pdeathsig", "KILL", "nsenter", "--all", "--target", &self.init.as_raw_nonzero().to_string()]);
        command.args(["timeout", "--kill-after=5", "300", "sh", "-ec", &format!("cd; {script}")]);
        stdout_of(&mut command).map_err(|error| format!("`{script}`: {error}"))
    }

    /// Like [`Self::try_run`], for a script that must succeed.
    #[track_caller]
    pub fn run(self, script: &str) -> String {
        match self.try_run(script) {
            Ok(output) => output,
            Err(error) => panic!("{error}"),
        }
    }

    /// Runs `icefield ARGUMENTS --json`, and parses its output.
    pub(crate) fn query<T: DeserializeOwned>(self, arguments: &str) -> Result<T, String> {
        let output = self.try_run(&format!("icefield {arguments} --json"))?;
        Ok(serde_json::from_str(&output).unwrap_or_else(|error| panic!("icefield {arguments}: {error} in {output}")))
    }

    /// Returns the host's path to an absolute path of the machine.
    pub fn host_path(self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.init.as_raw_nonzero()).into()
    }
}

/// Runs a command on the host. Returns its standard output, or its exit status and all its output.
pub(crate) fn stdout_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        return Err(format!("{}\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr)));
    }
    Ok(stdout)
}
