use std::collections::BTreeSet;
use std::time::Duration;

use icefield_api::NodeSecrets;
use icefield_runtime::time::wait_at_most;
use icefield_spec::{Name, SecretVersion};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::outbox::Outbox;
use crate::servers::{Servers, retry_delay};

/// Requests secrets from the servers as long as any is missing.
pub(crate) struct SecretFetcher {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) retry: Duration,
    /// The versions that are missing.
    pub(crate) missing: watch::Receiver<BTreeSet<SecretVersion>>,
}

impl SecretFetcher {
    pub(crate) async fn run(mut self, events: Outbox<NodeSecrets>) {
        let mut failures = 0;
        loop {
            if self.missing.wait_for(|missing| !missing.is_empty()).await.is_err() {
                return;
            }
            let lacking: Vec<_> = self.missing.borrow().iter().copied().collect();
            match self.servers.connected().await.some_node_secrets(&self.node, &lacking).await {
                Ok(secrets) => {
                    let requested = self.missing.borrow().clone();
                    let complete = requested.iter().all(|number| secrets.values.contains_key(number));
                    events.send(secrets);
                    failures = if complete { 0 } else { failures + 1 };
                }
                Err(error) => {
                    tracing::warn!(throttled = true, %error, "cannot fetch secrets; retrying");
                    failures += 1;
                }
            }
            wait_at_most(retry_delay(self.retry, failures), self.missing.changed()).await;
            if failures == 0 {
                continue;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}
