use clap::{Args, Subcommand};
use icefield_api::PoolLimit;
use icefield_command::CommandError;
use icefield_fleet::join::{TokenHolder, create_token};
use icefield_pki::TokenId;
use icefield_spec::{Millis, Name};

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Creates, lists or revokes join tokens for machines
///
/// A join token is short-lived, and valid for one machine or for several machines of a pool. It pins the cluster's CA, so that a machine
/// cannot be tricked into joining another cluster.
#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    #[command(subcommand)]
    command: JoinTokenCommand,
}

#[derive(Debug, Subcommand)]
enum JoinTokenCommand {
    /// Creates a join token and prints it. By default, it admits any one new node
    Create {
        /// Create the token for a server instead of a node
        #[arg(long, conflicts_with = "node")]
        as_server: bool,
        /// Restrict the token to this node name; an existing machine with that name is replaced
        #[arg(long, value_name = "NAME")]
        node: Option<Name>,
        /// For the machines of this pool: each gets the next free name
        #[arg(long, value_name = "POOL", conflicts_with_all = ["node", "as_server"], requires = "limit")]
        pool: Option<Name>,
        /// The number of machines that may join the pool with it
        #[arg(long, value_name = "N", requires = "pool", value_parser = clap::value_parser!(u32).range(1..))]
        limit: Option<u32>,
        /// The token's lifetime, at most seven days
        #[arg(long, value_name = "TIME", default_value = "1h")]
        ttl: Millis,
    },
    /// Lists the tokens
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Revokes a token
    Revoke {
        /// The token's id: the part after "icefield-join."
        id: TokenId,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &JoinTokenArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            JoinTokenCommand::Create { as_server, node, pool, limit, ttl } => {
                let holder = match (node.clone(), pool.clone().zip(*limit)) {
                    _ if *as_server => TokenHolder::Server,
                    (_, Some((name, limit))) => TokenHolder::Pool(PoolLimit { name, limit }),
                    (node, None) => TokenHolder::Node(node),
                };
                output::line(&create_token(&client, holder, *ttl).await?.reveal())?;
            }
            JoinTokenCommand::List { json } => {
                let tokens = client.join_tokens().await?;
                if json.json {
                    output::json(&tokens)?;
                } else {
                    output::print(&render::join_tokens(&tokens.tokens))?;
                }
            }
            JoinTokenCommand::Revoke { id } => {
                client.revoke_join_token(*id).await?;
                output::line(&format!("revoked join token {id}"))?;
            }
        }
        Ok(0)
    })
}
