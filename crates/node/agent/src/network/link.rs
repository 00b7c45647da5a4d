//! The node's WireGuard key, and whether it is behind NAT.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use crypto_box::SecretKey;
use crypto_box::aead::OsRng;
use data_encoding::BASE64;
use icefield_api::DialBack;
use icefield_api::operations::DetectNat;
use icefield_plan::{NodeLink, WireguardKey};
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::data::{DataDir, access};
use icefield_spec::{Host, Name};
use rustix::process::geteuid;
use tokio::time::{sleep, timeout};

use crate::outbox::Outbox;
use crate::servers::Servers;

pub(super) fn key_file(dirs: &DataDir) -> PathBuf {
    dirs.network().join("wireguard.key")
}

fn nat_file(dirs: &DataDir) -> PathBuf {
    dirs.network().join("behind-nat.json")
}

/// Returns the facts that the node registers with. The first call generates its key.
pub(crate) fn open_link(dirs: &DataDir, address: &Host) -> io::Result<NodeLink> {
    access::open_to_services(&dirs.network())?;
    // Such nodes share their machine, as under `icefield dev`. A real machine's own name often resolves to 127.0.1.1.
    let is_loopback = address.ip().map_or(&**address == "localhost", |ip| ip.is_loopback());
    Ok(NodeLink {
        key: Some(public_key(dirs)?),
        user_mode: is_loopback || !geteuid().is_root(),
        behind_nat: record::read_or_warn(&nat_file(dirs)).unwrap_or(false),
    })
}

fn public_key(dirs: &DataDir) -> io::Result<WireguardKey> {
    let file = key_file(dirs);
    // A damaged key is replaced: the peers learn the new one from the servers.
    let saved =
        fs::read(&file).ok().and_then(|text| SecretKey::from_slice(&BASE64.decode(text.trim_ascii()).ok()?).ok());
    let secret = match saved {
        Some(secret) => secret,
        None => {
            if file.exists() {
                tracing::warn!("replacing the unusable WireGuard key in {}", file.display());
            }
            let secret = SecretKey::generate(&mut OsRng);
            icefield_fs::write_private(&file, BASE64.encode(&secret.to_bytes()).as_bytes())?;
            secret
        }
    };
    Ok(secret.public_key().to_bytes().into())
}

/// Has a server dial back, as libp2p's AutoNAT does.
pub(crate) struct NatDetector {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) dirs: DataDir,
    /// The last result.
    pub(crate) behind_nat: bool,
}

impl NatDetector {
    const INTERVAL: Duration = Duration::from_secs(60);
    const TIMEOUT: Duration = Duration::from_secs(10);
    const RETRY_DELAY: Duration = Duration::from_millis(500);

    /// Reports each change. It ends once a server has seen the node's own address.
    pub(crate) async fn run(mut self, events: Outbox<bool>) {
        loop {
            let mut result = self.dial_back().await;
            // One timeout may be due to a busy machine.
            if result == DialBack::BehindNat && !self.behind_nat {
                result = self.dial_back().await;
            }
            if (result == DialBack::BehindNat) != self.behind_nat {
                self.behind_nat = !self.behind_nat;
                tracing::info!(behind_nat = self.behind_nat, "the node's reachability has changed");
                if let Err(error) = record::write(&nat_file(&self.dirs), &self.behind_nat, Durability::PowerLoss) {
                    tracing::warn!(%error, "cannot save the node's reachability");
                }
                events.send(self.behind_nat);
            }
            if result == DialBack::SameAddress {
                return;
            }
            sleep(self.servers.scale_interval(Self::INTERVAL)).await;
        }
    }

    async fn dial_back(&self) -> DialBack {
        loop {
            let client = self.servers.connected().await;
            if let Ok(Ok(result)) = timeout(Self::TIMEOUT, client.call(DetectNat, [&self.node], &())).await {
                return result;
            }
            sleep(self.servers.scale_interval(Self::RETRY_DELAY)).await;
        }
    }
}
