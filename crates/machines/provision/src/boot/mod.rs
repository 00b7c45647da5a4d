//! The steps from a machine's boot to the start of its agent.
//!
//! [`Boot::attempt`] runs all of them and is safe to retry, since the network, seed or servers may appear minutes later. A machine that
//! already joined with its current seed boots without contacting a server.

mod address;
mod clock;
mod facts;
mod kubeadm;
mod setup;
mod source;
mod step;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_client::{IdentityDirectory, IdentityError, JoinError, JoiningMachine};
use icefield_fs::write_private;
use icefield_pki::{Identity, JoinToken};
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

pub use self::clock::ClockCheck;
use self::kubeadm::KubeadmRun;
use self::source::SeedSources;
use self::step::{BootStep, Membership};
use crate::seed::Seed;
use crate::system::{Context as _, now, read_small};

/// The settings for joining a machine from its seed.
#[derive(Debug, Clone)]
pub struct Boot {
    /// The seed file; `None` to try all seed sources.
    pub seed: Option<PathBuf>,
    /// The agent's data directory.
    pub data: PathBuf,
    /// The node address; `None` to use the seed's, or else the source address of the route to the servers.
    pub address: Option<IpAddr>,
    /// True to configure the hostname, network, SSH keys and clock.
    pub configures_host: bool,
    /// The sysfs directory with the machine's DMI data.
    pub dmi: PathBuf,
}

/// A joined machine, with the settings for its agent.
#[derive(Debug, Clone)]
pub struct Booted {
    /// The node's name.
    pub node: Name,
    /// The address for replicas.
    pub address: IpAddr,
    /// The URLs of the servers.
    pub servers: Vec<String>,
    /// True if the machine joined during this boot.
    pub is_new: bool,
    /// A clock check to keep retrying alongside the agent, if the clock is wrong and no server has responded yet.
    pub clock: Option<ClockCheck>,
}

/// The cluster that a machine belongs to after its boot.
#[derive(Debug, Clone)]
pub enum JoinedCluster {
    /// The machine is an Icefield node, and its agent must be started.
    Icefield(Booted),
    /// It is a Kubernetes node with this name, and runs no Icefield agent.
    Kubernetes(Name),
}

/// An error that prevents a machine from joining.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// No source has a seed.
    #[error(
        "this machine has no seed; create one with `icefield machine seed`, and see docs/machines.md for how to provide it"
    )]
    NoSeed,
    /// The machine has no address yet.
    #[error("waiting for the network")]
    NoNetwork,
    /// The machine cannot join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The machine's identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// An I/O error from a file, a subprocess or the seed server.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl BootError {
    /// Returns true if the cluster rejected the machine, so that retrying needs operator action.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Join(JoinError::Rejected { source, .. })
            if matches!(**source, icefield_client::ClientError::Rejected(_)) && !source.is_transient())
    }
}

/// A record of the last boot, stored in the agent's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct BootRecord {
    /// The seed's instance id.
    seed: String,
    /// The machine's UUID.
    hardware: Option<String>,
    address: Option<IpAddr>,
}

impl Boot {
    /// Runs the remaining steps before the agent can start.
    ///
    /// # Errors
    /// One of them is not possible yet.
    pub async fn attempt(&self) -> Result<JoinedCluster, BootError> {
        let sources = SeedSources::of(self);
        let seed = sources.find().await?;
        let Some((kubernetes, node)) = seed.kubernetes.as_ref().zip(seed.node.as_ref()) else {
            return self.become_node(&sources, seed).await.map(JoinedCluster::Icefield);
        };
        if self.configures_host {
            setup::configure_host(&seed)?;
        }
        let address = self.address.or(seed.network.as_ref().map(|network| network.address.addr()));
        if (KubeadmRun { seed: &seed, kubernetes, node, address }).run_once(&self.data)? {
            sources.consume(&seed).await?;
        }
        Ok(JoinedCluster::Kubernetes(node.clone()))
    }

    async fn become_node(&self, sources: &SeedSources, seed: Seed) -> Result<Booted, BootError> {
        let token = seed.join_token().map_err(io::Error::other)?;
        self.finish_replacing()?;
        let before = self.record();
        let mut record = BootRecord { seed: seed.instance_id(), hardware: facts::hardware(&self.dmi), address: None };
        if self.configures_host {
            setup::configure_host(&seed)?;
        }
        let address = self.address.or_else(|| address::find(&seed, before.address)).ok_or(BootError::NoNetwork)?;
        record.address = Some(address);

        let membership = Membership::read(&self.data, &token)?;
        let step = BootStep::of(&seed, membership.as_ref(), (&before, &record));
        let name = match membership {
            Some(member) if step == BootStep::Rejoin => Some(member.node),
            _ => seed.node.clone(),
        };
        let is_new = match self.execute(step, &Seed { node: name, ..seed.clone() }, &token).await {
            Ok(is_new) => is_new,
            // The machine must come up without servers, so the new token waits for its next start.
            Err(_) if step == BootStep::Rejoin => {
                record.seed.clone_from(&before.seed);
                false
            }
            Err(error) => return Err(error),
        };
        let identity = IdentityDirectory::new(&self.data).load()?.and_then(|content| content.credential);
        let chain = identity.ok_or_else(|| io::Error::other("node identity not found"))?.chain().clone();
        let node = chain.identity().name().clone();
        if is_new || before.seed != record.seed {
            sources.consume(&seed).await?;
        }
        if is_new || record != before {
            let json = serde_json::to_vec(&record).map_err(io::Error::other)?;
            write_private(&self.record_file(), &json).context("record this boot")?;
        }
        let mut clock = None;
        if self.configures_host {
            setup::set_host_name(&node)?;
            if !(chain.starts()..chain.expires()).contains(&now()) {
                let check = ClockCheck {
                    servers: seed.servers.clone(),
                    authority: chain.authority(),
                    earliest: chain.starts(),
                };
                clock = check.correct().await.is_err().then_some(check);
            }
        }
        Ok(Booted { node, address, servers: seed.servers, is_new, clock })
    }

    /// Executes a boot step. Returns true if the machine has a new identity.
    async fn execute(&self, step: BootStep, seed: &Seed, token: &JoinToken) -> Result<bool, BootError> {
        let outcome = match step {
            BootStep::KeepIdentity => return Ok(false),
            BootStep::Join | BootStep::Rejoin => self.join(&self.data, seed, token).await,
            BootStep::Replace | BootStep::ReplaceIfAdmitted => {
                self.join(&self.sibling_path("joining"), seed, token).await
            }
        };
        match (outcome, step) {
            (Ok(()), _) => self.finish_replacing().map(|()| true).map_err(Into::into),
            (Err(error), BootStep::Rejoin | BootStep::ReplaceIfAdmitted) if error.is_rejection() => {
                tracing::info!("cannot rejoin with the seed's token; keeping the existing node identity");
                Ok(false)
            }
            (Err(error), _) => Err(error),
        }
    }

    async fn join(&self, directory: &Path, seed: &Seed, token: &JoinToken) -> Result<(), BootError> {
        if self.configures_host {
            let check = ClockCheck { servers: seed.servers.clone(), authority: token.authority(), earliest: seed.made };
            // If no server responds, joining fails as well, and says why.
            let _ = check.correct().await;
        }
        fs::create_dir_all(directory).context(format_args!("create {}", directory.display()))?;
        // A retried join request gets the same name, so each clone of a disk that was mid-join must generate its own request.
        let mark = directory.join("joining-on");
        let hardware = facts::hardware(&self.dmi).unwrap_or_default();
        if !fs::read_to_string(&mark).is_ok_and(|known| known == hardware) {
            IdentityDirectory::new(directory).forget_request()?;
            write_private(&mark, hardware.as_bytes()).context("record the join attempt")?;
        }
        let facts = Some(facts::gather(directory, seed)?);
        let applicant = JoiningMachine { identity: seed.node.clone().map(Identity::Node), facts };
        icefield_client::join(&IdentityDirectory::new(directory), &seed.servers, token, applicant).await?;
        Ok(())
    }

    /// Puts a new identity in place of the old one, if there is one. The old directory is kept, because it may have volumes.
    fn finish_replacing(&self) -> io::Result<()> {
        let new = self.sibling_path("joining");
        if !IdentityDirectory::new(&new).identity().exists() {
            return Ok(());
        }
        if self.data.exists() {
            let old = self.sibling_path(&format!("before-{}", now().millis() / 1_000));
            fs::rename(&self.data, &old).context(format_args!("move {} aside", self.data.display()))?;
            tracing::warn!(
                "this machine joined as a different node; the previous data directory was moved to {}",
                old.display()
            );
        }
        fs::rename(&new, &self.data).context(format_args!("create {}", self.data.display()))
    }

    fn sibling_path(&self, ending: &str) -> PathBuf {
        self.data.with_added_extension(ending)
    }

    fn record_file(&self) -> PathBuf {
        self.data.join("boot.json")
    }

    /// Reads the record. Without one, the identity alone decides what happens, so a corrupt one is ignored.
    fn record(&self) -> BootRecord {
        let json = read_small(&self.record_file(), 4 << 10).ok().flatten();
        json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}
