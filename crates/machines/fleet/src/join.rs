//! Join tokens, node names and server URLs for new machines.

use icefield_api::{JoinRole, JoinTokenRequest, NodeStatus, PoolLimit};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::format::count;
use icefield_pki::JoinToken;
use icefield_spec::{Millis, Name};

/// The scope of a join token.
#[derive(Debug, Clone)]
pub enum TokenHolder {
    /// The join token is for one server.
    Server,
    /// One node: any new one, or the one of this name, which replaces the machine that has it.
    Node(Option<Name>),
    /// Several nodes of a pool.
    Pool(PoolLimit),
}

/// Creates a join token, and registers it with the cluster.
pub async fn create_token(client: &Client, holder: TokenHolder, ttl: Millis) -> Result<JoinToken, CommandError> {
    let token = JoinToken::generate(client.trust().await?.signer);
    let token = token.map_err(|error| CommandError::caused_by("cannot generate a token", &error))?;
    let (role, name, pool) = match holder {
        TokenHolder::Server => (JoinRole::Server, None, None),
        TokenHolder::Node(name) => (JoinRole::Node, name, None),
        TokenHolder::Pool(pool) => (JoinRole::Node, None, Some(pool)),
    };
    client.create_join_token(&JoinTokenRequest { id: token.id(), hash: token.hash(), role, name, pool, ttl }).await?;
    Ok(token)
}

/// Returns the URLs of a cluster's servers for machines.
pub async fn server_urls(client: &Client) -> Result<Vec<String>, CommandError> {
    let urls: Vec<String> = client.members().await?.servers.into_iter().map(|server| server.api).collect();
    if urls.iter().any(|url| !url.starts_with("https://")) {
        return Err(CommandError::new("no other machine can join a dev cluster")
            .hint("stop it with `icefield dev --stop`, or select another cluster with --server"));
    }
    Ok(urls)
}

/// Returns the lowest `wanted` names of a pool (or all) that are neither registered nor `is_taken`, each with its number.
pub fn free_names(
    nodes: &[NodeStatus],
    pool: &Name,
    wanted: Option<u32>,
    is_taken: impl Fn(&Name) -> bool,
) -> Result<Vec<(u32, Name)>, CommandError> {
    let free = nodes.iter().filter(|node| {
        node.labels.get("pool").is_some_and(|of| of == pool.as_str()) && !node.enrolled && !is_taken(&node.name)
    });
    let mut free: Vec<(u32, Name)> = free
        .filter_map(|node| Some((node.name.as_str().rsplit_once('-')?.1.parse().ok()?, node.name.clone())))
        .collect();
    free.sort();
    let wanted = wanted.map_or(free.len().max(1), |wanted| wanted as usize);
    if free.len() < wanted {
        let free = count(free.len() as u64, "name");
        return Err(CommandError::new(format!(
            "pool {pool} has {free} without a machine or a seed, and that is not enough for {wanted}"
        ))
        .hint("raise the pool's count and apply the file, free a name with `icefield node remove NAME`, or delete seeds that were never \
         used"));
    }
    free.truncate(wanted);
    Ok(free)
}
