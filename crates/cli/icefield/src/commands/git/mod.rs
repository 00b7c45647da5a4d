mod build;
mod options;
mod serve;
mod ssh;

use std::io::Read as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_api::SshKey;
use icefield_api::operations::ListRepositories;
use icefield_command::CommandError;
use icefield_command::environment::variable;
use icefield_gitops::{Task, call_socket};

use self::options::EndpointArgs;
use self::serve::GitServeArgs;
use crate::args::build::BuildArgs;
use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Serves `git push`, and lists the repositories
///
/// A push to any server's git endpoint deploys the branch: `main` is production, and every other branch gets its own environment. See
/// docs/push.md.
#[derive(Debug, Args)]
pub(crate) struct GitArgs {
    #[command(subcommand)]
    command: GitCommand,
}

#[derive(Debug, Subcommand)]
enum GitCommand {
    /// Lists the repositories of your namespaces, with their branches
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Prints the cluster's CA certificate, which git needs for HTTPS unless the endpoints use a custom certificate
    Ca,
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
}

/// A public key offered to the system's sshd.
#[derive(Debug, Args)]
struct SshdKeyArgs {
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
        let code = call_socket(&self.socket, key.clone(), command);
        Ok((key, code.map_err(|error| CommandError::caused_by("cannot reach the git endpoint", &error))?))
    }
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: GitArgs) -> Result<u8, CommandError> {
    match arguments.command {
        GitCommand::List { json } => {
            let found = connect::runtime()?.block_on(connect::require(cluster)?.call(ListRepositories, [], &()))?;
            if json.json { output::json(&found) } else { output::print(&render::repositories(&found.repositories)) }
                .map(|()| 0)
        }
        GitCommand::Ca => {
            let trust = connect::runtime()?.block_on(connect::require(cluster)?.trust())?;
            output::content(&trust.bundle.to_pem()).map(|()| 0)
        }
        GitCommand::Serve(arguments) => serve::run(cluster, &arguments),
        GitCommand::Keys(arguments) => {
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
        GitCommand::Shell(arguments) => {
            let text = |name| variable(name).unwrap_or_default().to_string_lossy().into_owned();
            arguments.call_endpoint(Some((text("SSH_ORIGINAL_COMMAND"), text("GIT_PROTOCOL")))).map(|(_, code)| code)
        }
        GitCommand::Session { endpoint, directory } => {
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
        GitCommand::Build(build) => {
            let mut job = String::new();
            std::io::stdin().read_to_string(&mut job)?;
            Ok(build::run(serde_json::from_str(&job).map_err(std::io::Error::other)?, &build))
        }
    }
}
