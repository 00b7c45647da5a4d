//! The remote repository of a GitOps source. All access is sandboxed, because its URL and server are untrusted.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use icefield_api::{BranchName, CommitId, GitopsSource, SecretValue};
use icefield_spec::{PushPolicy, StackName};
use parking_lot::Mutex;

use crate::git::{IGNORED_FSCK_CHECKS, run};
use crate::{Git, PushError, Sandbox, SandboxSettings, Session};

/// The prelude of every script. It reads the credentials from stdin; `$1` is the URL. This sandbox runs no repository code and has its own
/// directory.
const AUTH_PRELUDE: &str = r#"set -e
(umask 077; cat > /tmp/login)
export GIT_DIR=/work/repository GIT_TERMINAL_PROMPT=0 GIT_ALLOW_PROTOCOL=https:http:git:ssh
export GIT_SSH_COMMAND='ssh -F /dev/null -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=20 -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=/work/known_hosts -o IdentitiesOnly=yes -i /tmp/login'
if ! [ -d "$GIT_DIR/objects" ]; then git init --quiet --bare --template=; fi
find "$GIT_DIR" -name '*.lock' -delete
helper='!f() { IFS=: read -r user password < /tmp/login; printf "username=%s\npassword=%s\n" "$user" "$password"; }; f'
if ! [ -s /tmp/login ] || grep -q 'PRIVATE KEY' /tmp/login; then helper=; echo >> /tmp/login; fi
remote() {
  git -c credential.helper="$helper" -c http.lowSpeedLimit=1000 -c http.lowSpeedTime=30 -c core.bigFileThreshold=1m \
    -c fetch.fsckObjects=true -c gc.autoDetach=false -c maintenance.autoDetach=false "$@"
}
"#;

/// Prints the first commit in `$2` that no allowed signer has signed, or else `signed`. Reads the signers' keys from stdin.
const VERIFY_SIGNATURES_SCRIPT: &str = r#"set -e
export GIT_DIR=/work/repository GIT_NO_REPLACE_OBJECTS=1 GNUPGHOME=/tmp/keys
mkdir -m 700 "$GNUPGHOME"
cd "$GNUPGHOME"
cat > all
grep '^signer ' all > ssh || true
printf 'no-autostart\nno-auto-key-retrieve\n' > gpg.conf
if grep -v '^signer ' all > pgp; then gpg --batch --quiet --import pgp; fi
for commit in $2; do
  git -c gpg.ssh.allowedSignersFile="$PWD/ssh" -c gpg.x509.program=false verify-commit "$commit" || exec echo "$commit"
done
echo signed
"#;

/// The maximum number of new commits whose signatures are verified in one sync.
const MAX_VERIFIED_COMMITS: usize = 1_000;

/// The remote repository that a stack syncs from.
#[derive(Debug)]
pub struct Remote<'a> {
    session: &'a Session,
    settings: &'a SandboxSettings,
    policy: &'a PushPolicy,
    source: &'a GitopsSource,
    credentials: Option<&'a SecretValue>,
    /// The fetch cache, used as the sandbox's working directory.
    fetched: PathBuf,
    /// A temporary repository that has the fetched objects.
    pub git: Git,
}

impl<'a> Remote<'a> {
    /// Sets up access to the remote repository of a stack.
    ///
    /// # Errors
    /// A directory cannot be created.
    pub fn new(
        session: &'a Session,
        (settings, policy): (&'a SandboxSettings, &'a PushPolicy),
        stack: Option<&StackName>,
        (source, credentials): (&'a GitopsSource, Option<&'a SecretValue>),
    ) -> Result<Self, PushError> {
        let git = session.new_repository()?;
        let fetched = session.directories.fetched(stack)?;
        Ok(Self { session, settings, policy, source, credentials, fetched, git })
    }

    /// Fetches the branch, and returns its newest commit.
    ///
    /// # Errors
    /// Git fails, or exceeds the limits of a build.
    pub fn fetch(&self) -> Result<CommitId, PushError> {
        let ignored: String =
            IGNORED_FSCK_CHECKS.iter().map(|check| format!(" -c fetch.fsck.{check}=ignore")).collect();
        let script = format!(
            "remote{ignored} fetch --quiet --no-tags --no-recurse-submodules -- \"$1\" \"+refs/heads/$2:refs/heads/followed\"\n\
             git rev-parse --verify 'refs/heads/followed^{{commit}}'"
        );
        let output = self.run(&script, self.source.branch.as_str(), "fetch the branch")?;
        let objects = self.fetched.join("repository/objects");
        fs::write(self.git.directory().join("objects/info/alternates"), objects.as_os_str().as_encoded_bytes())?;
        output.trim().parse().map_err(|_| PushError::Git {
            what: "fetch the branch",
            output: "the branch does not point to a SHA-1 commit".into(),
        })
    }

    /// Runs a script that talks to the repository.
    fn run(&self, script: &str, argument: &str, what: &'static str) -> Result<String, PushError> {
        let login = self.credentials.map_or(&[][..], SecretValue::reveal);
        self.run_sandboxed(&format!("{AUTH_PRELUDE}{script}"), argument, login, what)
    }

    /// Runs a script in the sandbox, with the URL as `$1` and `argument` as `$2`.
    fn run_sandboxed(
        &self,
        script: &str,
        argument: &str,
        input: &[u8],
        what: &'static str,
    ) -> Result<String, PushError> {
        let scratch = self.session.new_path("scratch");
        let settings = self.settings;
        let policy = self.policy;
        let stop = &*self.session.stop;
        let sandbox = Sandbox {
            settings,
            policy,
            is_online: true,
            source: self.git.directory(),
            work: &self.fetched,
            scratch: &scratch,
            stop,
        };
        let command = ["sh", "-c", script, "sh", self.source.url.as_str(), argument].map(OsString::from);
        let errors = Mutex::new(Vec::new());
        let on_line = |line: &str| {
            let mut errors = errors.lock();
            if errors.len() < 5 && !line.is_empty() {
                errors.push(line.trim_start_matches("fatal: ").to_owned());
            }
        };
        let read = |output: &mut dyn Read| std::io::read_to_string(output.take(1_000));
        match sandbox.run(&command, input, &on_line, read)? {
            (output, true) => Ok(output?),
            (_, false) => Err(PushError::Git { what, output: errors.into_inner().join("\n") }),
        }
    }

    /// Checks that one of the signers has signed `commit` and every commit between `applied` and it. Does nothing without
    /// signers.
    ///
    /// # Errors
    /// A commit is unsigned, or `commit` is not a descendant of `applied`, which would allow replaying an old signed commit.
    pub fn check_signatures(&self, applied: Option<&CommitId>, commit: &CommitId) -> Result<(), PushError> {
        if self.source.signers.is_empty() || applied == Some(commit) {
            return Ok(());
        }
        let mut commits = commit.to_string();
        if let Some(applied) = applied {
            if !self.git.is_ancestor(applied, commit)? {
                return Err(PushError::rejected(format!(
                    "{} is not a descendant of the applied commit {}\nif the history was rewritten on purpose, run `icefield \
                     gitops` again",
                    commit.short(),
                    applied.short()
                )));
            }
            let max = format!("--max-count={}", MAX_VERIFIED_COMMITS + 1);
            commits = run(
                self.git.command(["rev-list", &max, &format!("{applied}..{commit}")]),
                &[],
                "list the new commits",
            )?;
        }
        if commits.lines().count() > MAX_VERIFIED_COMMITS {
            return Err(PushError::rejected(format!(
                "there are more than {MAX_VERIFIED_COMMITS} new commits; run `icefield gitops` again"
            )));
        }
        // A tenant chooses the keys and the signatures, and a kilobyte of either can keep GnuPG busy for hours.
        let entry = |key: &String| {
            if key.starts_with("-----BEGIN PGP") {
                format!("{key}\n")
            } else {
                format!("signer namespaces=\"git\" {}\n", key.trim())
            }
        };
        let keys: String = self.source.signers.iter().map(entry).collect();
        match self.run_sandboxed(VERIFY_SIGNATURES_SCRIPT, &commits, keys.as_bytes(), "verify the signatures")?.trim() {
            "signed" => Ok(()),
            commit => Err(PushError::rejected(format!("commit {commit:.8} is not signed by an allowed signer"))),
        }
    }

    /// Commits these files on top of `parent` and force-pushes the result to `branch`. Returns the commit, which is deterministic.
    ///
    /// # Errors
    /// Git fails, or the credentials lack write access.
    pub fn propose(
        &self,
        parent: &CommitId,
        files: &BTreeMap<PathBuf, String>,
        message: &str,
        branch: &BranchName,
    ) -> Result<CommitId, PushError> {
        const WHAT: &str = "create the commit for review";
        let git = |arguments: &[&str], input: &str| {
            let date = run(self.git.command(["log", "-1", "--format=%cI", parent.as_str()]), &[], WHAT)?;
            let mut command = self
                .git
                .command(["-c", "user.name=Icefield", "-c", "user.email=icefield@localhost"].iter().chain(arguments));
            command.env("GIT_AUTHOR_DATE", date.trim()).env("GIT_COMMITTER_DATE", date.trim());
            run(command, input.as_bytes(), WHAT).map(|output| output.trim().to_owned())
        };
        git(&["read-tree", parent.as_str()], "")?;
        for (path, text) in files {
            let blob = git(&["hash-object", "-w", "--stdin"], text)?;
            git(&["update-index", "-z", "--index-info"], &format!("100644 {blob}\t{}\0", Path::display(path)))?;
        }
        let commit = git(&["commit-tree", "-p", parent.as_str(), &git(&["write-tree"], "")?], message)?;
        // Inside, the fetched objects are at another path.
        fs::remove_file(self.git.directory().join("objects/info/alternates"))?;
        let script = "GIT_ALTERNATE_OBJECT_DIRECTORIES=/source/objects remote push --quiet -- \"$1\" \"$2\"";
        self.run(script, &format!("+{commit}:refs/heads/{branch}"), "push the branch for review")?;
        commit.parse().map_err(|_| PushError::Git { what: WHAT, output: commit })
    }
}
