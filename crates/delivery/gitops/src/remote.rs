//! The remote repository of a GitOps source.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use icefield_api::{BranchName, CommitId, GitopsSource, SecretValue};
use icefield_datapath::BuildAccess;
use icefield_spec::{PushPolicy, StackName};

use crate::checkout::check_tree_size;
use crate::fetcher::{Fetcher, GitScript};
use crate::git::{IGNORED_FSCK_CHECKS, run};
use crate::{Git, PushError, SandboxSettings, Session};

/// Fetches the ref `$2`, and prints its commit. For a pattern, that is the highest version; pre-releases match only a pattern like `v*-rc*`.
const FETCH_SCRIPT: &str = r#"if ! [ -d "$GIT_DIR/objects" ]; then git init --quiet --bare --template=; fi
find "$GIT_DIR" -name '*.lock' -delete
ref=$2
case $ref in *'*'*)
  remote ls-remote --tags --refs --sort=-version:refname -- "$1" "$2" > /tmp/tags
  skipped='\.[0-9]+-'
  if printf %s "$2" | grep -Eq '(\.[0-9]+|\*)-'; then skipped='^$'; fi
  ref=$(cut -f 2 /tmp/tags | grep -Ev '^refs/tags/(.*/)?refs/tags/' | grep -Ev -m 1 "$skipped") ||
    { echo "no tag matches ${2#refs/tags/}" >&2; exit 1; }
esac
remote -c fetch.fsckObjects=true $ignored fetch --quiet --no-tags --no-recurse-submodules --update-shallow -- "$1" "+$ref:refs/followed"
git rev-parse --verify 'refs/followed^{commit}'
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
    pub(crate) fetcher: Fetcher<'a>,
    source: &'a GitopsSource,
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
        (settings, policy, access): (&'a SandboxSettings, &'a PushPolicy, &'a BuildAccess),
        stack: Option<&StackName>,
        (source, credentials): (&'a GitopsSource, Option<&'a SecretValue>),
    ) -> Result<Self, PushError> {
        let git = session.new_repository()?;
        let cache = session.directories.fetched(stack)?;
        let fetcher = Fetcher { session, settings, policy, access, origin: Some(&source.url), credentials, cache };
        Ok(Self { fetcher, source, git })
    }

    /// Fetches the branch or tag, and returns its newest commit.
    ///
    /// # Errors
    /// Git fails, or exceeds the limits of a build.
    pub fn fetch(&self) -> Result<CommitId, PushError> {
        let ignored: String =
            IGNORED_FSCK_CHECKS.iter().map(|check| format!(" -c fetch.fsck.{check}=ignore")).collect();
        let (reference, what) = match &self.source.tag {
            Some(pattern) => (format!("refs/tags/{pattern}"), "fetch the tag"),
            None => (format!("refs/heads/{}", self.source.branch), "fetch the branch"),
        };
        let text = format!("ignored='{ignored}'\n{FETCH_SCRIPT}");
        let output = self.fetcher.run_with_login(&self.script(&text, &reference, what), read_result)?;
        let objects = self.fetcher.cache.join("repository/objects");
        fs::write(self.git.directory().join("objects/info/alternates"), objects.as_os_str().as_encoded_bytes())?;
        output.trim().parse().map_err(|_| PushError::Git { what, output: "it does not point to a SHA-1 commit".into() })
    }

    fn script<'s>(&'s self, text: &'s str, argument: &'s str, what: &'static str) -> GitScript<'s> {
        GitScript { text, url: &self.source.url, argument, source: self.git.directory(), what }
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
        let script = self.script(VERIFY_SIGNATURES_SCRIPT, &commits, "verify the signatures");
        match self.fetcher.run(&script, keys.as_bytes(), read_result)?.trim() {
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
        check_tree_size(&self.git, parent)?;
        git(&["read-tree", parent.as_str()], "")?;
        for (path, text) in files {
            let blob = git(&["hash-object", "-w", "--stdin"], text)?;
            git(&["update-index", "-z", "--index-info"], &format!("100644 {blob}\t{}\0", Path::display(path)))?;
        }
        let commit = git(&["commit-tree", "-p", parent.as_str(), &git(&["write-tree"], "")?], message)?;
        // Inside, the fetched objects are at another path.
        fs::remove_file(self.git.directory().join("objects/info/alternates"))?;
        let script = "GIT_ALTERNATE_OBJECT_DIRECTORIES=/source/objects remote push --quiet -- \"$1\" \"$2\"";
        let refspec = format!("+{commit}:refs/heads/{branch}");
        self.fetcher.run_with_login(&self.script(script, &refspec, "push the branch for review"), read_result)?;
        commit.parse().map_err(|_| PushError::Git { what: WHAT, output: commit })
    }
}

/// Reads the one-line output of a script.
fn read_result(output: &mut dyn Read) -> Result<String, PushError> {
    Ok(std::io::read_to_string(output.take(1_000))?)
}
