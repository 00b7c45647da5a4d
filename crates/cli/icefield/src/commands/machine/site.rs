//! Keeps the user's login in step with the local VMs' cluster.

use std::fs;

use icefield_client::Client;
use icefield_command::CommandError;
use icefield_fleet::local::Site;

use crate::args::ClusterArgs;
use crate::commands::login::log_in;
use crate::connect;
use crate::contexts::Contexts;

/// Fails if the target cluster for new machines is ambiguous.
pub(super) fn check_cluster(cluster: &ClusterArgs) -> Result<(), CommandError> {
    if cluster.context.is_some() {
        return Err(CommandError::new("--context cannot be used with local machines")
            .hint("pass --server URL to join the machines to an existing cluster"));
    }
    match Site::open()? {
        Some(site) if cluster.server.is_empty() || cluster.server.iter().any(|url| site.urls().contains(url)) => Ok(()),
        Some(site) => Err(CommandError::new(format!(
            "the local machines belong to the cluster at {}",
            site.urls().join(", ")
        ))
        .hint("delete them with `icefield machine destroy --all`, or set another ICEFIELD_HOME for a separate set")),
        None => match Contexts::load()?.current() {
            Some(login) if cluster.server.is_empty() => {
                let url = login.servers.first().cloned().unwrap_or_default();
                Err(CommandError::new(format!("you are logged in to the cluster at {url}"))
                    .hint(format!("pass --server {url} to join the machines to that cluster"))
                    .hint("set another ICEFIELD_HOME to create a separate cluster for the machines"))
            }
            _ => Ok(()),
        },
    }
}

/// Returns a client of the machines' cluster.
pub(super) fn client(site: &Site) -> Result<Client, CommandError> {
    let is_logged_in = Contexts::load()?.for_servers(&site.urls()).is_some();
    match fs::read_to_string(site.admin_token()) {
        Ok(token) if !is_logged_in => Ok(connect::pinned(site.urls(), &connect::read_token(&token)?)),
        _ => connect::require(&ClusterArgs::of_servers(site.urls())),
    }
}

/// Starts the site, and logs in to its own cluster unless the user has a login.
pub(super) fn start(cluster: &ClusterArgs) -> Result<Site, CommandError> {
    let site = Site::start(connect::server_urls(&cluster.server)?, client)?;
    if site.has_own_server() && Contexts::load()?.current().is_none() {
        log_in(site.urls(), &fs::read_to_string(site.admin_token())?, None)?;
    }
    Ok(site)
}

/// Deletes the site, and the login to its own cluster.
pub(super) fn delete(site: Site) -> Result<(), CommandError> {
    let own_servers = if site.has_own_server() { site.urls() } else { Vec::new() };
    site.delete()?;
    Contexts::update(|contexts| {
        while let Some(login) = contexts.for_servers(&own_servers) {
            contexts.remove(&login.name.clone());
        }
        Ok(())
    })
}
