//! Test users who push with the real `git` and `ssh`.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use icefield_lab::require;

use super::{DevCluster, Outcome, TestEnvironment};

/// The settings of Nix for the tests' derivations, which use the machine's own programs.
pub(crate) const NIX_IN_SANDBOX: &str =
    "substitute = false\nbuild-users-group =\nsandbox-paths = /bin /usr /lib /lib64?\n";

/// A user with an SSH key and a repository.
pub(crate) struct Pusher {
    pub(crate) directory: PathBuf,
    key: PathBuf,
    /// The port of the endpoint's SSH server.
    pub(crate) port: u16,
}

impl Pusher {
    /// Creates the key and the repository, both named after the user.
    pub(crate) fn new(environment: &TestEnvironment, name: &str) -> Self {
        require::programs(&["git", "ssh", "bwrap", "slirp4netns"]);
        let pusher = Self { directory: environment.path(name), key: environment.path(&format!("{name}.key")), port: 0 };
        fs::create_dir_all(&pusher.directory).unwrap();
        assert!(
            Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                .arg(&pusher.key)
                .status()
                .unwrap()
                .success()
        );
        pusher.ok(&["init", "-q", "-b", "main"]);
        pusher
    }

    /// Starts `icefield dev --push` for this user. `more` holds extra arguments, such as the fleet's file.
    pub(crate) fn start_dev(&mut self, environment: &TestEnvironment, more: &[&str]) -> DevCluster {
        let cluster = DevCluster::running_already(environment);
        let said = environment.ok([&["dev", "--push", "--detach", "--ssh-key", &self.public_key()], more].concat());
        let (_, port) = said.split_once("git remote add icefield ssh://git@127.0.0.1:").expect(&said);
        self.port = port.split_once('/').unwrap().0.parse().unwrap();
        cluster
    }

    /// Returns the path of the public key.
    pub(crate) fn public_key(&self) -> String {
        format!("{}.pub", self.key.display())
    }

    /// Returns the options of `ssh`. All servers count as one host, so their host keys must be the same.
    fn ssh_options(&self) -> String {
        let key = self.key.display();
        format!(
            "-F /dev/null -i {key} -o IdentitiesOnly=yes -o BatchMode=yes -o LogLevel=ERROR -o HostKeyAlias=cluster \
             -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile={key}.hosts"
        )
    }

    /// Runs `ssh` with these options, and then these words as its command.
    pub(crate) fn ssh(&self, options: &[&str], words: &str) -> Outcome {
        self.ssh_with_input(options, words, Stdio::null())
    }

    /// Like [`Self::ssh`], with `input` on stdin.
    pub(crate) fn ssh_with_input(&self, options: &[&str], words: &str, input: impl Into<Stdio>) -> Outcome {
        let mut command = Command::new("ssh");
        command.args(self.ssh_options().split_whitespace()).args(options).args([
            "-p",
            &self.port.to_string(),
            "git@127.0.0.1",
        ]);
        command.args(words.split_whitespace()).stdin(input).output().unwrap().into()
    }

    /// Returns a git command that runs in the repository and ignores the developer's git config.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args(["-c", "user.name=Tester", "-c", "user.email=tester@example.org", "-c", "gpg.format=ssh"]);
        command
            .args(["-c", &format!("user.signingkey={}", self.key.display())])
            .args(arguments)
            .current_dir(&self.directory);
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_TERMINAL_PROMPT", "0");
        command.env("no_proxy", "*").env("GIT_SSH_COMMAND", format!("ssh {}", self.ssh_options())).stdin(Stdio::null());
        command
    }

    pub(crate) fn git(&self, arguments: &[&str]) -> Outcome {
        self.command(arguments).output().unwrap().into()
    }

    /// Runs git with `input` on stdin, expects success, and returns its output without the trailing newline.
    pub(crate) fn feed(&self, arguments: &[&str], input: &[u8]) -> String {
        let mut child = self
            .command(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let outcome = Outcome::from(child.wait_with_output().unwrap());
        assert_eq!(outcome.code, Some(0), "git {arguments:?}: {outcome:#?}");
        outcome.stdout.trim_end().to_owned()
    }

    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        self.feed(arguments, &[])
    }

    /// Commits a tree with only these files, and returns the commit.
    pub(crate) fn commit(&self, files: &[(&str, &str)]) -> String {
        self.ok(&["rm", "-qrf", "--ignore-unmatch", "."]);
        for (path, text) in files {
            let path = self.directory.join(path);
            fs::create_dir_all(path.parent().unwrap_or(Path::new("."))).unwrap();
            fs::write(path, text).unwrap();
        }
        self.ok(&["add", "-A"]);
        self.ok(&["commit", "-q", "--allow-empty", "-m", "a change"]);
        self.ok(&["rev-parse", "HEAD"])
    }

    /// Returns the URL of a repository of the cluster.
    pub(crate) fn url(&self, repository: &str) -> String {
        format!("ssh://git@127.0.0.1:{}/{repository}", self.port)
    }

    /// Pushes with these arguments after the URL, expects success, and returns git's output.
    pub(crate) fn push(&self, repository: &str, words: &str) -> String {
        let outcome = self.try_push(repository, words);
        assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
        outcome.stderr
    }

    /// Pushes, and expects a rejection with `reason`.
    pub(crate) fn refused(&self, repository: &str, words: &str, reason: &str) -> String {
        let outcome = self.try_push(repository, words);
        assert!(outcome.code != Some(0) && outcome.stderr.contains(reason), "expected {reason:?}:\n{}", outcome.stderr);
        outcome.stderr
    }

    fn try_push(&self, repository: &str, words: &str) -> Outcome {
        self.git(&[vec!["push", &self.url(repository)], words.split_whitespace().collect()].concat())
    }

    /// Returns the commit of a branch in the cluster.
    pub(crate) fn branch(&self, repository: &str, branch: &str) -> Option<String> {
        let listed = self.git(&["ls-remote", &self.url(repository), &format!("refs/heads/{branch}")]);
        assert!(listed.code == Some(0) || listed.stderr.contains("repository not found"), "{listed:#?}");
        listed.stdout.split_whitespace().next().map(str::to_owned)
    }
}

/// Creates the stand-in for nixpkgs, with a kernel and an initrd, and returns its directory.
pub(crate) fn nixpkgs(environment: &TestEnvironment, kernel: &[u8], initrd: &[u8]) -> String {
    environment.write("nixpkgs/flake.nix", include_str!("nixpkgs.nix"));
    fs::write(environment.path("nixpkgs/kernel"), kernel).unwrap();
    fs::write(environment.path("nixpkgs/initrd"), initrd).unwrap();
    environment.path("nixpkgs").display().to_string()
}

/// Returns the flake of `examples/flake` with the stand-in in the directory `nixpkgs`.
pub(crate) fn example_flake(nixpkgs: &str) -> String {
    let flake = fs::read_to_string(super::example("flake/flake.nix")).unwrap();
    flake.replace("github:NixOS/nixpkgs/nixos-26.05", &format!("path:{nixpkgs}"))
}
