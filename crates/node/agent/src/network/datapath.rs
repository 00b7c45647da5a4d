use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use icefield_datapath::{DatapathConfig, DatapathReport};
use icefield_runtime::driver::Drivers;
use icefield_runtime::network::{NodeNamespace, Ruleset, Section, apply_datapath};
use icefield_spec::ClusterNetwork;
use parking_lot::Mutex;

/// The node's datapath, in the host's network namespace or in a private one. All methods block.
pub(crate) struct NodeDatapath {
    drivers: Arc<Drivers>,
    user_mode: bool,
    /// Locked during each change, so that a late one cannot undo the shutdown.
    phase: Mutex<DatapathPhase>,
}

#[derive(PartialEq, Eq)]
enum DatapathPhase {
    Unused,
    Applied,
    ShutDown,
}

impl NodeDatapath {
    pub(crate) fn new(drivers: Arc<Drivers>, user_mode: bool) -> Self {
        Self { drivers, user_mode, phase: Mutex::new(DatapathPhase::Unused) }
    }

    /// Applies `config`. Also returns the private namespace, if the node has one.
    pub(super) fn apply(&self, config: &DatapathConfig) -> io::Result<(DatapathReport, Option<NodeNamespace>)> {
        let mut phase = self.phase.lock();
        if *phase == DatapathPhase::ShutDown {
            return Err(io::Error::other("the agent is shutting down"));
        }
        let host = &self.drivers.host;
        let namespace = self.user_mode.then(|| NodeNamespace::open(host)).transpose()?;
        let mut uplink = Ok(());
        if let Some((namespace, address)) = namespace.as_ref().zip(config.resolve(&config.network.node.host))
            && !config.network.peers.is_empty()
        {
            uplink = namespace.connect_uplink(host, SocketAddr::new(address, ClusterNetwork::WIREGUARD_PORT));
        }
        let mut report = apply_datapath(host, namespace.as_ref(), config)?;
        *phase = DatapathPhase::Applied;
        if let Err(error) = uplink {
            report.peer_error = Some(error.to_string());
        }
        Ok((report, namespace))
    }

    /// Removes the datapath from the host, once no replica runs any more. A private namespace goes with the drivers.
    pub(crate) fn shut_down(&self) {
        let phase = std::mem::replace(&mut *self.phase.lock(), DatapathPhase::ShutDown);
        if phase == DatapathPhase::Applied
            && !self.user_mode
            && let Err(error) = icefield_datapath::remove()
                .map_err(io::Error::other)
                .and_then(|()| Ruleset::of(&self.drivers.host)?.set(Section::Network, None))
        {
            tracing::warn!(%error, "cannot remove the cluster network");
        }
    }
}
