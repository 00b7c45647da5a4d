use std::convert::Infallible;
use std::time::Duration;

use super::{IdentityDirectory, Keyring};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// An identity that another process on this machine owns and renews: a server or an agent.
#[derive(Debug, Clone)]
pub struct SharedIdentity {
    /// The owner's data directory.
    pub directory: IdentityDirectory,
    /// The keyring of this process.
    pub keyring: Keyring,
}

impl SharedIdentity {
    /// Reads the identity again. If that fails, the previous one stays in use.
    pub fn reload(&self) {
        if let Ok(Some(identity)) = self.directory.load() {
            self.keyring.update(|content| *content = identity);
        }
    }

    /// Calls [`Self::reload`] every five seconds.
    pub async fn reload_periodically(self) -> Infallible {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            self.reload();
        }
    }
}
