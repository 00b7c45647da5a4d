use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use icefield_client::{ServerDiscovery, ServerList};

use crate::hub::Hub;
use crate::network::Site;
use crate::server::{Rejection, Server};

/// Sends requests from a site to the servers. Each server handles them or redirects to the leader.
#[derive(Debug, Clone)]
pub(crate) struct Requester {
    pub(crate) hub: Arc<Hub>,
    pub(crate) site: Site,
}

impl Requester {
    /// The timeout of a request.
    const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

    /// Tries `servers` (URLs) in order until the leader responds. Returns `None` if it does not.
    pub(crate) async fn ask_leader<T, F>(
        &self,
        servers: &[String],
        handle: impl Fn(Arc<Server>) -> F + Clone + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Rejection>> + Send,
    {
        for server in servers {
            let mut leader = None;
            match self.hub.request(self.site, server, Self::REQUEST_TIMEOUT, handle.clone()).await {
                Ok(Ok(done)) => return Some(done),
                Ok(Err(refusal)) => leader = refusal.leader,
                Err(_) => {}
            }
            if let Some(leader) = leader
                && let Ok(Ok(done)) = self.hub.request(self.site, &leader, Self::REQUEST_TIMEOUT, handle.clone()).await
            {
                return Some(done);
            }
        }
        None
    }
}

impl ServerDiscovery for Requester {
    type Error = Infallible;

    async fn query(&self, servers: &[String], _: usize) -> Result<Vec<ServerList>, Infallible> {
        let ask = async |url: &String| {
            let handle = async |server: Arc<Server>| (server.group.name().to_string(), server.roster().await);
            let (name, roster) = self.hub.request(self.site, url, Self::REQUEST_TIMEOUT, handle).await.ok()?;
            Some(ServerList {
                from: url.clone(),
                name,
                servers: roster.servers,
                as_of: roster.as_of,
                ..ServerList::default()
            })
        };
        Ok(join_all(servers.iter().map(ask)).await.into_iter().flatten().collect())
    }
}
