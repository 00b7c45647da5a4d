//! Runs git against other servers. All access is sandboxed, because their URLs and responses are untrusted.

use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};

use icefield_api::{GitUrl, SecretValue};
use icefield_datapath::BuildAccess;
use icefield_spec::PushPolicy;
use parking_lot::Mutex;

use crate::{PushError, Sandbox, SandboxSettings, Session, remove_tree};

/// The prelude of every script. It reads the credentials from stdin; `$1` is the URL. This sandbox runs no repository code and has its own
/// directory.
const AUTH_PRELUDE: &str = r#"set -e
(umask 077; cat > /tmp/login)
export GIT_DIR=/work/repository GIT_TERMINAL_PROMPT=0 GIT_ALLOW_PROTOCOL=https:http:git:ssh
export GIT_SSH_COMMAND='ssh -F /dev/null -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=20 -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=/work/known_hosts -o IdentitiesOnly=yes -i /tmp/login'
# Git LFS retries for as long as it gets credentials, so rejected ones are erased.
helper='!f() {
  if [ "$1" = erase ]; then : > /tmp/login; fi
  if [ -s /tmp/login ]; then IFS=: read -r user password < /tmp/login; printf "username=%s\npassword=%s\n" "$user" "$password"; fi
}; f'
if ! [ -s /tmp/login ] || grep -q 'PRIVATE KEY' /tmp/login; then helper=; echo >> /tmp/login; fi
# After a redirect, git asks for the credentials of another server.
case $1 in http://* | https://*) scope=$(printf %s "$1" | cut -d / -f 1-3). ;; *) scope= helper= ;; esac
remote() {
  git -c "credential.${scope}helper=$helper" -c http.lowSpeedLimit=1000 -c http.lowSpeedTime=30 -c core.bigFileThreshold=1m \
    -c gc.autoDetach=false -c maintenance.autoDetach=false "$@"
}
"#;

/// A shell script for a [`Fetcher`].
pub(crate) struct GitScript<'a> {
    pub(crate) text: &'a str,
    /// The value of `$1`.
    pub(crate) url: &'a GitUrl,
    /// The value of `$2`.
    pub(crate) argument: &'a str,
    /// The directory to mount at `/source`.
    pub(crate) source: &'a Path,
    /// The name of the operation in errors.
    pub(crate) what: &'static str,
}

/// The sandbox and credentials for the downloads of one stack.
#[derive(Debug)]
pub(crate) struct Fetcher<'a> {
    pub(crate) session: &'a Session,
    pub(crate) settings: &'a SandboxSettings,
    pub(crate) policy: &'a PushPolicy,
    pub(crate) access: &'a BuildAccess,
    /// The URL of the GitOps source; `None` for a push.
    pub(crate) origin: Option<&'a GitUrl>,
    /// The credentials for the server of `origin`.
    pub(crate) credentials: Option<&'a SecretValue>,
    /// The directory to mount at `/work`.
    pub(crate) cache: PathBuf,
}

impl Fetcher<'_> {
    /// Returns the credentials for `url`. A commit chooses the URLs of submodules and LFS servers, so other servers get none.
    fn login(&self, url: &GitUrl) -> Option<&SecretValue> {
        if server_of(self.origin?) == server_of(url) { self.credentials } else { None }
    }

    /// Replaces an SSH URL for which there is no key by HTTPS, over which forges serve the same repositories.
    pub(crate) fn usable_url(&self, url: GitUrl) -> GitUrl {
        if self.login(&url).is_some() { url } else { ssh_to_https(&url).unwrap_or(url) }
    }

    /// Runs a script that may call `remote`, which is `git` with the credentials for its URL. `read` consumes its stdout.
    pub(crate) fn run_with_login<T: Send>(
        &self,
        script: &GitScript<'_>,
        read: impl FnOnce(&mut dyn Read) -> Result<T, PushError> + Send,
    ) -> Result<T, PushError> {
        let login = self.login(script.url).map_or(&[][..], SecretValue::reveal);
        self.run(&GitScript { text: &format!("{AUTH_PRELUDE}{}", script.text), ..*script }, login, read)
    }

    /// Runs a script with `input` on stdin. `read` consumes its stdout.
    pub(crate) fn run<T: Send>(
        &self,
        script: &GitScript<'_>,
        input: &[u8],
        read: impl FnOnce(&mut dyn Read) -> Result<T, PushError> + Send,
    ) -> Result<T, PushError> {
        let scratch = self.session.new_path("scratch");
        let sandbox = Sandbox {
            settings: self.settings,
            policy: self.policy,
            access: Some(self.access),
            source: script.source,
            work: &self.cache,
            scratch: &scratch,
            stop: &self.session.stop,
        };
        let command = ["sh", "-c", script.text, "sh", script.url.as_str(), script.argument].map(OsString::from);
        let errors = Mutex::new(Vec::new());
        let on_line = |line: &str| {
            let mut errors = errors.lock();
            if errors.len() < 5 && !line.is_empty() {
                errors.push(line.trim_start_matches("fatal: ").to_owned());
            }
        };
        let outcome = sandbox.run(&command, input, &on_line, read);
        remove_tree(&scratch);
        let errors = errors.into_inner();
        match outcome? {
            (result, true) => result,
            // The script dies silently of SIGPIPE if `read` rejects its output.
            (Err(error), false) if errors.is_empty() => Err(error),
            (_, false) => Err(PushError::Git { what: script.what, output: errors.join("\n") }),
        }
    }
}

/// Splits a URL after the separator that ends its server: `https://HOST/` or `USER@HOST:`.
pub(crate) fn split_url(url: &GitUrl) -> (&str, &str) {
    let url = url.as_str();
    let path = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/'),
        None => url.split_once("]:").or_else(|| url.split_once(':')),
    };
    url.split_at(url.len() - path.map_or(0, |(_, path)| path.len()))
}

/// Returns the scheme and the authority of a URL.
fn server_of(url: &GitUrl) -> (&str, &str) {
    let server = split_url(url).0.trim_end_matches(['/', ':']);
    server.split_once("://").unwrap_or(("ssh", server))
}

fn ssh_to_https(url: &GitUrl) -> Option<GitUrl> {
    let ("ssh", authority) = server_of(url) else { return None };
    let address = authority.rsplit('@').next()?;
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => address,
    };
    format!("https://{host}/{}", split_url(url).1).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> GitUrl {
        text.parse().unwrap()
    }

    #[test]
    fn a_server_is_its_scheme_host_and_port() {
        assert_eq!(server_of(&url("git@a.example:o/r")), server_of(&url("ssh://git@a.example/o/t")));
        for other in ["http://a.example/r", "https://a.example:8/r", "https://a.example.org/r", "git@a.example:r"] {
            assert_ne!(server_of(&url("https://a.example/r")), server_of(&url(other)));
        }
    }

    #[test]
    fn only_ssh_urls_become_https() {
        for ssh in ["git@a.example:o/r", "ssh://git@a.example:2222/o/r"] {
            assert_eq!(ssh_to_https(&url(ssh)), Some(url("https://a.example/o/r")));
        }
        assert_eq!(ssh_to_https(&url("git://a.example/o/r")), None);
    }
}
