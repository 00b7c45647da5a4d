use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use icefield_api::operations::SetSshKeys;
use icefield_api::{
    AdminTokenRequest, Role, SshKeys, TokenVerifier, UserTokenRequest, UserTokenRotation, UserTokens, Validity,
};
use icefield_client::{Client, HttpOptions, IdentityDirectory, Keyring};
use icefield_command::CommandError;
use icefield_fleet::ssh_keys::read_ssh_keys;
use icefield_pki::{ExpectedPeer, TokenId, UserToken};
use icefield_spec::{Millis, Name};

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Creates, lists, rotates or revokes user tokens
///
/// Automation uses the same kind of token. A token is shown only once, at creation. Its secret is generated locally: the cluster stores
/// only a hash.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Creates a token and prints it
    Create {
        /// The owner's name, which appears in the audit log
        name: Name,
        /// The role: viewer, deployer or admin
        #[arg(long)]
        role: Role,
        /// Restrict a deployer to this namespace; may be repeated
        #[arg(long, value_name = "NAME")]
        namespace: Vec<Name>,
        /// The token's lifetime, such as 30d, or `forever`
        #[arg(long, value_name = "TIME", default_value_t)]
        ttl: Validity,
        /// Let the owner push with the public keys in this file, as long as the token is valid; may be repeated
        #[arg(long, value_name = "FILE")]
        ssh_key: Vec<PathBuf>,
    },
    /// Replaces a user's SSH keys; without a file, removes them
    Keys {
        /// The owner's name
        name: Name,
        /// The files with the public keys
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Lists the tokens and their owners
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Revokes all tokens of a user
    Revoke {
        /// The owner's name
        name: Name,
    },
    /// Creates a new token for a user and prints it; the old one stays valid for a grace period
    Rotate {
        /// The owner's name
        name: Name,
        /// The grace period of the old token
        #[arg(long, value_name = "TIME", default_value = "1h")]
        overlap: Millis,
        /// The new token's lifetime, such as 30d, or `forever`
        #[arg(long, value_name = "TIME", default_value_t)]
        ttl: Validity,
    },
    /// Creates an admin token when all are lost or expired; run it on a server
    ///
    /// Authenticates with the server's certificate, so it needs read access to the server's data directory. The server must be running, and
    /// be passed with --server. The admin's other tokens are revoked immediately.
    Recover {
        /// The admin's name; a new admin is created if there is none of that name
        #[arg(default_value = "admin")]
        name: Name,
        /// The server's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &TokenArgs) -> Result<u8, CommandError> {
    if let TokenCommand::Recover { name, data } = &arguments.command {
        return recover(cluster, name, data);
    }
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            TokenCommand::Create { name, role, namespace, ttl, ssh_key } => {
                let (token, proof) = new_token(&client).await?;
                let request = UserTokenRequest {
                    name: name.clone(),
                    token: proof,
                    role: *role,
                    namespaces: namespace.iter().cloned().collect(),
                    ttl: Some(*ttl),
                    ssh_keys: read_ssh_keys(ssh_key)?,
                };
                let tokens = client.create_token(&request).await?;
                output::line(&token.reveal())?;
                print_expiry(&tokens, name, token.id());
            }
            TokenCommand::Rotate { name, overlap, ttl } => {
                let (token, proof) = new_token(&client).await?;
                let request = UserTokenRotation { token: proof, overlap: *overlap, ttl: Some(*ttl) };
                let tokens = client.rotate_token(name, &request).await?;
                output::line(&token.reveal())?;
                print_expiry(&tokens, name, token.id());
                output::print_to_stderr(&format!("the previous token expires within {overlap}; {name} must log in with the new one: `icefield login URL`\n"));
            }
            TokenCommand::Keys { name, files } => {
                let request = SshKeys { keys: read_ssh_keys(files)? };
                client.call(SetSshKeys, [name], &request).await?;
                output::line(&format!("{name} now has {}", render::count(request.keys.len() as u64, "SSH key")))?;
            }
            TokenCommand::List { json } => {
                let tokens = client.tokens().await?;
                if json.json {
                    output::json(&tokens)?;
                } else {
                    output::print(&render::user_tokens(&tokens.tokens, connect::now()))?;
                }
            }
            TokenCommand::Revoke { name } => {
                client.revoke_token(name).await?;
                output::line(&format!("revoked all tokens of {name}"))?;
            }
            // `recover` is handled above, because it needs no login.
            TokenCommand::Recover { .. } => {}
        }
        Ok(0)
    })
}

/// Prints a new token's expiry to stderr, so that stdout has only the token.
fn print_expiry(tokens: &UserTokens, name: &Name, id: TokenId) {
    let secrets = tokens.tokens.iter().filter(|status| status.name == *name).flat_map(|status| &status.secrets);
    let ends = secrets.into_iter().find_map(|(known, ends)| (*known == id).then_some(*ends)?);
    if let Some(ends) = ends {
        let day = render::time(ends, "%Y-%m-%d");
        output::print_to_stderr(&format!(
            "the token of {name} expires on {day}; renew it with `icefield auth token rotate {name}`\n"
        ));
    }
}

/// Creates a new token for an admin. The certificate of the server with the directory `data` authorizes that.
fn recover(cluster: &ClusterArgs, name: &Name, data: &Path) -> Result<u8, CommandError> {
    if cluster.server.is_empty() {
        return Err(CommandError::new("no server specified")
            .hint("pass this machine's server with --server https://ADDRESS:PORT"));
    }
    let servers = cluster.server.iter().map(|url| connect::checked(url)).collect::<Result<Vec<_>, _>>()?;
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot use the identity in {}", data.display()), error)
    };
    let credentials = IdentityDirectory::new(data).load().map_err(|error| failed(&error))?;
    let credentials = credentials.ok_or_else(|| {
        CommandError::new(format!("no server identity found in {}", data.display()))
            .hint("pass the server's data directory with --data")
    })?;
    let client = Client::over(Keyring::new(credentials).http(HttpOptions::default(), ExpectedPeer::Server), servers);
    connect::runtime()?.block_on(async {
        let (token, proof) = new_token(&client).await?;
        client.recover_admin(&AdminTokenRequest { name: name.clone(), token: proof }).await?;
        output::line(&token.reveal())?;
        output::print_to_stderr(&format!(
            "this is now the only token of the admin {name}; `icefield login URL` saves it\n"
        ));
        Ok(0)
    })
}

/// Returns a new token, bound to the CA that issues certificates now, and the data that verifies it.
pub(crate) async fn new_token(client: &Client) -> Result<(UserToken, TokenVerifier), CommandError> {
    let authority = client.trust().await?.signer;
    let token =
        UserToken::generate(authority).map_err(|error| CommandError::caused_by("cannot generate a token", &error))?;
    let proof = TokenVerifier { id: token.id(), hash: token.hash(), authority };
    Ok((token, proof))
}
