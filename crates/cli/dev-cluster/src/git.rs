//! The git endpoint of a dev cluster.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use icefield_build::BuildOptions;
use icefield_command::environment::{user_state_dir, variable};
use icefield_command::private_files::private_directory;
use icefield_command::{CommandError, ROOT_FILE};
use icefield_fleet::ssh_keys::read_ssh_keys;
use icefield_fs::write_private;
use icefield_gitops::check_tools;
use serde::{Deserialize, Serialize};

use crate::Layout;

/// The fleet of `icefield dev --push` without a file.
const FLEET: &str = r#"cluster("dev")
pool("node", count = 2, cpu = 8, memory = "8GiB", resources = {"disk": "100GiB"})
gateway("dev-gateway", domain = "localhost", http = 7780, on = {"node": "node-1"})
"#;

/// The options of a dev cluster's git endpoint.
#[derive(Debug, Clone)]
pub struct DevGit {
    /// The files with the developer's public keys.
    pub keys: Vec<PathBuf>,
}

/// The git endpoint of a running dev cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningGit {
    /// The SSH port on 127.0.0.1.
    pub ssh: u16,
    /// The HTTP port on 127.0.0.1.
    pub http: u16,
}

impl DevGit {
    /// The port for SSH, if it is free.
    pub const PORT: u16 = 2222;

    /// Checks that this machine can take pushes with the keys in `files`; without any, with those in `~/.ssh`.
    pub fn new(files: &[PathBuf]) -> Result<Self, CommandError> {
        check_tools()?;
        let mut keys = files.iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>()?;
        if keys.is_empty() {
            let own = variable("HOME").and_then(|home| fs::read_dir(PathBuf::from(home).join(".ssh")).ok());
            let own = own.into_iter().flatten().flatten().map(|entry| entry.path());
            // The directory may also contain other users' public keys, but not their private keys.
            let is_own = |file: &PathBuf| {
                file.extension().is_some_and(|ending| ending == "pub") && file.with_extension("").exists()
            };
            keys = own.filter(|file| is_own(file) && read_ssh_keys(std::slice::from_ref(file)).is_ok()).collect();
        }
        if read_ssh_keys(&keys)?.is_empty() {
            return Err(CommandError::new("no SSH key found in ~/.ssh")
                .hint("generate one with `ssh-keygen -t ed25519`, or pass --ssh-key FILE"));
        }
        Ok(Self { keys })
    }

    /// Writes the file of a fleet with two nodes, and returns its path.
    pub fn fleet() -> Result<PathBuf, CommandError> {
        let file = Layout::prepare(&user_state_dir()?.join("push"))?.root().join(ROOT_FILE);
        // A running cluster watches it.
        if fs::read_to_string(&file).ok().as_deref() != Some(FLEET) {
            write_private(&file, FLEET.as_bytes())?;
        }
        Ok(file)
    }

    /// Returns the arguments of `icefield git serve` besides those of all processes of the cluster.
    pub fn arguments(
        &self,
        layout: &Layout,
        ports: RunningGit,
        build: &BuildOptions,
    ) -> Result<Vec<OsString>, CommandError> {
        // All of a user's dev clusters share one host key, so that ssh does not warn about a changed key.
        let secret = private_directory(&user_state_dir()?.join("push"))?.join("host-secret");
        if !secret.exists() {
            write_private(&secret, icefield_pki::random_hex()?.as_bytes())?;
        }
        let mut arguments = vec!["--host-secret".into(), secret.into(), "--data".into(), layout.server("s1").into()];
        arguments.extend(["--work".into(), layout.root().join("git").into()]);
        let ssh = format!("127.0.0.1:{}", ports.ssh);
        let http = format!("127.0.0.1:{}", ports.http);
        arguments.extend(["--ssh", &ssh, "--https", &http, "--build-network", "host"].map(Into::into));
        arguments.extend(self.keys.iter().flat_map(|file| ["--developer-key".into(), file.into()]));
        arguments.extend(build.arguments());
        Ok(arguments)
    }
}

impl RunningGit {
    /// Returns the instructions for pushing to this endpoint.
    pub fn push_instructions(self) -> String {
        format!(
            "deploy a repository:  git remote add icefield ssh://git@127.0.0.1:{}/app && git push icefield HEAD:main\n\
             or by HTTP:           http://127.0.0.1:{}/app, with `icefield dev token` as the password",
            self.ssh, self.http
        )
    }
}
