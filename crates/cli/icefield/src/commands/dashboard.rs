use std::net::Ipv4Addr;

use clap::Args;
use icefield_api::operations::GetCaller;
use icefield_command::CommandError;
use icefield_pki::LocalToken;
use tokio::net::TcpListener;

use crate::args::ClusterArgs;
use crate::{connect, output};

/// Prints a login URL for the web dashboard
///
/// Every server hosts the dashboard, but browsers do not trust the cluster's CA. For a remote cluster, this command therefore proxies it on
/// a local port with your credentials, until Ctrl-C.
#[derive(Debug, Args)]
pub(crate) struct DashboardArgs {
    /// The local port [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
}

/// Returns a login URL. The token is in the fragment, which browsers never send.
pub(crate) fn address(url: &str, token: &LocalToken) -> String {
    format!("{url}/#token={}", token.reveal())
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &DashboardArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        client.call(GetCaller, [], &()).await?;
        let servers = client.servers();
        if let Some(url) = servers.first().filter(|url| url.starts_with("http:"))
            && let Some(token) = connect::local_token(&servers)?
        {
            return output::line(&address(url, &token)).map(|()| 0);
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, arguments.port)).await;
        let listener = listener
            .map_err(|error| CommandError::caused_by(format!("cannot listen on port {}", arguments.port), &error))?;
        let token =
            LocalToken::generate().map_err(|error| CommandError::caused_by("cannot generate a token", &error))?;
        output::line(&address(&format!("http://{}", listener.local_addr()?), &token))?;
        output::print_to_stderr("Open this in a browser on this machine. It works until Ctrl-C.\n");
        icefield_dashboard::serve_relay(listener, client, token).await;
        Ok(0)
    })
}
