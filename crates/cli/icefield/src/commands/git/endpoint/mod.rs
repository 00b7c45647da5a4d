//! The commands of a server's git endpoint.

mod build;
mod options;
mod serve;
mod ssh;

use std::io::Read as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_api::SshKey;
use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_gitops::{Task, call_socket};

use self::options::EndpointArgs;
use self::serve::GitServeArgs;
use crate::args::ClusterArgs;
use crate::args::build::BuildArgs;
use crate::{connect, output};

#[derive(Debug, Subcommand)]
pub(super) enum EndpointCommand {
    Serve(Box<GitServeArgs>),
    /// Prints the authorized_keys line for a user's key; use it as sshd's AuthorizedKeysCommand
    Keys(SshdKeyArgs),
    /// Runs the command of a user whom sshd has authenticated
    #[command(hide = true)]
    Shell(SshdKeyArgs),
    /// Handles one request for an endpoint
    #[command(hide = true)]
    Session {
        #[command(flatten)]
        endpoint: Box<EndpointArgs>,
        directory: PathBuf,
    },
    /// Builds a commit within a sandbox
    #[command(hide = true)]
    Build(Box<BuildArgs>),
    /// Builds a commit on a node, for an endpoint
    #[command(hide = true)]
    RemoteBuild {
        directory: PathBuf,
    },
}

/// A public key offered to the system's sshd.
#[derive(Debug, Args)]
pub(super) struct SshdKeyArgs {
    /// The endpoint's socket
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// The key's type: %t
    kind: String,
    /// The key in base 64: %k
    key: String,
}

impl SshdKeyArgs {
    fn call_endpoint(&self, command: Option<(String, String)>) -> Result<(SshKey, u8), CommandError> {
        let key: SshKey =
            format!("{} {}", self.kind, self.key).parse().map_err(|error| CommandError::new(format!("{error}")))?;
        let code = connect::runtime()?.block_on(call_socket(&self.socket, key.clone(), command))?;
        Ok((key, code))
    }
}

pub(super) fn run(cluster: &ClusterArgs, command: EndpointCommand) -> Result<u8, CommandError> {
    match command {
        EndpointCommand::Serve(arguments) => serve::run(cluster, &arguments),
        EndpointCommand::Keys(arguments) => {
            if let (key, 0) = arguments.call_endpoint(None)? {
                let program = std::env::current_exe()?;
                let socket = arguments.socket.display();
                output::line(&format!(
                    "restrict,command=\"'{}' git shell --socket '{socket}' {key}\" {key}",
                    program.display()
                ))?;
            }
            Ok(0)
        }
        EndpointCommand::Shell(arguments) => {
            let text = |name| variable(name).unwrap_or_default().to_string_lossy().into_owned();
            arguments.call_endpoint(Some((text("SSH_ORIGINAL_COMMAND"), text("GIT_PROTOCOL")))).map(|(_, code)| code)
        }
        EndpointCommand::Session { endpoint, directory } => {
            let session = endpoint.session(cluster, &directory)?;
            let settings = endpoint.build_settings();
            match &session.request.task {
                Task::Git(request) => Ok(icefield_gitops::push(&session, &settings, request)),
                Task::Command(words) => ssh::run(&session, &settings, words),
                Task::Sync { stack, ticket } => {
                    icefield_gitops::sync(&session, &settings, stack.as_ref(), *ticket).map(|()| 0)
                }
            }
        }
        EndpointCommand::RemoteBuild { directory } => build::run_remote(&directory),
        EndpointCommand::Build(build) => {
            let mut job = String::new();
            std::io::stdin().read_to_string(&mut job)?;
            Ok(build::run(serde_json::from_str(&job).map_err(std::io::Error::other)?, &build))
        }
    }
}
