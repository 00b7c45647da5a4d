use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::Failure;

/// A user with a key and a repository.
pub(super) struct GitUser {
    pub(super) directory: PathBuf,
    key: String,
}

impl GitUser {
    pub(super) fn create(home: &Path, name: &str) -> Result<Self, Failure> {
        let user = Self { directory: home.join(name), key: format!("{}/{name}.key", home.display()) };
        fs::create_dir(&user.directory)?;
        if !Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &user.key]).status()?.success() {
            return Err("ssh-keygen has failed".into());
        }
        user.git(&["init", "-q", "-b", "main"], &[])?;
        Ok(user)
    }

    pub(super) fn public_key(&self) -> String {
        format!("{}.pub", self.key)
    }

    /// Returns an `ssh` command line that logs in with the key.
    pub(super) fn ssh(&self) -> String {
        let options = "-o IdentitiesOnly=yes -o BatchMode=yes -o LogLevel=ERROR -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
        format!("ssh -F /dev/null -i {} {options}", self.key)
    }

    /// Runs git with `input`, and returns its output.
    pub(super) fn git_bytes(&self, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>, Failure> {
        let mut command = Command::new("git");
        command
            .args(["-c", "user.name=Tester", "-c", "user.email=tester@example.org"])
            .args(arguments)
            .current_dir(&self.directory);
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_SSH_COMMAND", self.ssh());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().ok_or("git has no stdin")?.write_all(input)?;
        let output = child.wait_with_output()?;
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(format!("git {arguments:?} has failed: {}", String::from_utf8_lossy(&output.stderr)).into()),
        }
    }

    /// Does the same for output that is a line of text.
    pub(super) fn git(&self, arguments: &[&str], input: &[u8]) -> Result<String, Failure> {
        Ok(String::from_utf8(self.git_bytes(arguments, input)?)?.trim().to_owned())
    }

    /// Commits a service whose script differs in one line for each `version`, and returns the commit.
    pub(super) fn commit(&self, version: usize, healthy_for: Duration) -> Result<String, Failure> {
        let starlark = format!(
            "service(\"web\", run = exec([\"sh\", \"web.sh\"], package = directory(\"app\")), cpu = \"10m\", memory = \"16MiB\",\n    \
             update = rolling(healthy_for = \"{}ms\"))\n",
            healthy_for.as_millis()
        );
        fs::create_dir_all(self.directory.join("app"))?;
        fs::write(self.directory.join("icefield.star"), starlark)?;
        fs::write(self.directory.join("app/web.sh"), format!("echo version {version}\nexec sleep 100000\n"))?;
        self.git(&["add", "-A"], &[])?;
        self.git(&["commit", "-q", "-m", "a change"], &[])?;
        self.git(&["rev-parse", "HEAD"], &[])
    }

    /// Pushes, and returns the time that it has taken.
    pub(super) fn push(&self, arguments: &[&str]) -> Result<Duration, Failure> {
        let start = Instant::now();
        self.git(&[&["push"], arguments].concat(), &[])?;
        Ok(start.elapsed())
    }
}
