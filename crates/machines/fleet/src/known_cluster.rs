//! Records which cluster a Terraform state's machines belong to.
//!
//! Checked against any other cluster, they would appear never to have joined, and be destroyed without a drain.

use std::path::{Path, PathBuf};

use icefield_client::Client;
use icefield_command::CommandError;
use icefield_fs::write_private;
use icefield_pki::Fingerprint;
use serde::{Deserialize, Serialize};

use crate::join::server_urls;

/// Identifies a cluster. Its CA or its server URLs may change between two commands, but not both.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KnownCluster {
    authority: Fingerprint,
    pub(super) servers: Vec<String>,
}

impl KnownCluster {
    fn path(directory: &Path) -> PathBuf {
        directory.join("cluster.json")
    }

    /// Returns true if `directory` has a cluster record.
    pub(super) fn exists_in(directory: &Path) -> bool {
        Self::path(directory).exists()
    }

    /// Identifies the cluster. Fails if `directory` records a different one.
    pub(super) async fn identify(client: &Client, directory: &Path) -> Result<Self, CommandError> {
        let now = Self { servers: server_urls(client).await?, authority: client.trust().await?.signer };
        let path = Self::path(directory);
        let Some(known) = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Self>(&json).ok()) else {
            return Ok(now);
        };
        if known.authority != now.authority && !known.servers.iter().any(|server| now.servers.contains(server)) {
            let then = known.servers.join(", ");
            let now = now.servers.join(", ");
            return Err(CommandError::new(format!(
                "the machines were created for the cluster at {then}, not the one at {now}"
            ))
            .hint(format!("log in to that cluster; if it no longer exists, delete {}", path.display())));
        }
        now.save(directory).map(|()| now)
    }

    pub(super) fn save(&self, directory: &Path) -> Result<(), CommandError> {
        Ok(write_private(&Self::path(directory), &serde_json::to_vec(self).map_err(std::io::Error::other)?)?)
    }
}
