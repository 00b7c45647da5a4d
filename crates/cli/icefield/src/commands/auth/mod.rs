//! The `icefield auth` subcommands.

pub(crate) mod ca;
pub(crate) mod join_token;
pub(crate) mod sso;
pub(crate) mod token;

use clap::{Args, Subcommand};
use icefield_command::CommandError;

use crate::args::ClusterArgs;

/// Manages tokens, single sign-on and the cluster CA
#[derive(Debug, Args)]
pub(crate) struct AuthArgs {
    #[command(subcommand)]
    command: AuthCommand,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    Token(token::TokenArgs),
    JoinToken(join_token::JoinTokenArgs),
    Sso(sso::SsoArgs),
    Ca(ca::CaArgs),
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &AuthArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        AuthCommand::Token(arguments) => token::run(cluster, arguments),
        AuthCommand::JoinToken(arguments) => join_token::run(cluster, arguments),
        AuthCommand::Sso(arguments) => sso::run(cluster, arguments),
        AuthCommand::Ca(arguments) => ca::run(cluster, arguments),
    }
}
