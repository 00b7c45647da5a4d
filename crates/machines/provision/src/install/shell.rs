use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::time::Duration;

use crate::system::{Context as _, run_within};

/// The timeout of one script. Sized for copying the binary over a slow link.
const TIMEOUT: Duration = Duration::from_secs(900);

/// An SSH destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshTarget {
    /// The login user; `None` to use the SSH config.
    pub user: Option<String>,
    /// The host name or the address.
    pub host: String,
    /// The port; `None` to use the SSH config.
    pub port: Option<u16>,
}

/// An error parsing an SSH URL.
#[derive(Debug, thiserror::Error)]
#[error("expected a URL like ssh://root@10.0.0.1 or ssh://anna@host:2222")]
pub struct InvalidSshUrl;

impl FromStr for SshTarget {
    type Err = InvalidSshUrl;

    fn from_str(text: &str) -> Result<Self, InvalidSshUrl> {
        let url = url::Url::parse(text).map_err(|_| InvalidSshUrl)?;
        let is_plain = url.scheme() == "ssh" && url.password().is_none() && url.path().len() <= 1;
        let host = url
            .host_str()
            .filter(|host| is_plain && !host.is_empty() && !host.starts_with('-'))
            .ok_or(InvalidSshUrl)?;
        let user = Some(url.username().to_owned()).filter(|user| !user.is_empty());
        Ok(Self { user, host: host.trim_matches(['[', ']']).to_owned(), port: url.port() })
    }
}

/// Runs scripts as root on a machine. Non-root users need passwordless `sudo`.
#[derive(Debug, Clone)]
pub enum Shell {
    /// Runs locally.
    Local,
    /// Runs over SSH.
    Ssh {
        /// The SSH binary with its options.
        command: Vec<String>,
        /// The SSH destination.
        target: SshTarget,
    },
}

impl Shell {
    /// Runs a script, and returns its output. Other users of both machines can see the script, so it must hold no secret.
    ///
    /// # Errors
    /// The machine is unreachable, or the script fails. The error has its messages.
    pub fn run(&self, script: &str) -> io::Result<String> {
        self.run_on(script, Stdio::null(), Some(TIMEOUT))
    }

    /// Runs a script with `text` on stdin, which is safe for secrets.
    pub(super) fn run_with_stdin(&self, script: &str, text: &str) -> io::Result<String> {
        self.run_on(script, piped(text)?, Some(TIMEOUT))
    }

    /// Like [`Self::run_with_stdin`], for a download of any size that detects stalls by itself.
    pub(super) fn run_without_timeout(&self, script: &str, text: &str) -> io::Result<String> {
        self.run_on(script, piped(text)?, None)
    }

    /// Runs a script with a local file on stdin.
    pub(super) fn send(&self, script: &str, file: &Path) -> io::Result<String> {
        self.run_on(script, File::open(file).context(format_args!("read {}", file.display()))?.into(), Some(TIMEOUT))
    }

    fn run_on(&self, script: &str, input: Stdio, timeout: Option<Duration>) -> io::Result<String> {
        let script = format!("PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin; umask 022\n{script}");
        let as_root =
            format!(r#"s={}; [ "$(id -u)" = 0 ] && exec sh -ec "$s"; exec sudo -n sh -ec "$s""#, quoted(&script));
        let mut command;
        match self {
            Self::Local => {
                command = Command::new("sh");
                command.args(["-c", &as_root]);
            }
            Self::Ssh { command: ssh, target } => {
                let (program, options) =
                    ssh.split_first().ok_or_else(|| io::Error::other("the SSH command is empty"))?;
                command = Command::new(program);
                command.args(options).args(["-T", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15"]);
                command.args(target.user.iter().flat_map(|user| ["-l", user]));
                command.args(target.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
                // The login shell may not be a POSIX shell.
                command.args(["--", &target.host, "sh", "-c", &quoted(&as_root)]);
            }
        }
        run_within(&mut command, input, timeout.unwrap_or(icefield_process::UNLIMITED))
    }
}

/// Returns a pipe that yields `text`.
fn piped(text: &str) -> io::Result<Stdio> {
    let (reader, mut writer) = io::pipe()?;
    let text = text.to_owned();
    // Writing fails only if the script has ended early, which its exit status reports.
    std::thread::spawn(move || writer.write_all(text.as_bytes()));
    Ok(reader.into())
}

/// Shell-quotes a string.
pub(super) fn quoted(text: &str) -> String {
    shlex::try_quote(text).expect("scripts have no null bytes").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_url_becomes_an_option_of_ssh() {
        let target: SshTarget = "ssh://anna@[fd00::1]:2222".parse().unwrap();
        assert_eq!(target, SshTarget { user: Some("anna".into()), host: "fd00::1".into(), port: Some(2222) });
        for text in
            ["root@host", "ssh://-oProxyCommand=x", "ssh://a:secret@host", "ssh://host/path", "https://host", "ssh://"]
        {
            assert!(text.parse::<SshTarget>().is_err(), "{text}");
        }
    }
}
