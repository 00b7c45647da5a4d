//! Reclaims ports that a replica has hijacked from another replica or from the agent.
//!
//! While a replica or the agent restarts, its ports are briefly free. Another process can bind them, by accident or to impersonate the
//! owner. The offending replica is then killed, and its status gives the reason.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use icefield_plan::ReplicaId;
use icefield_runtime::data::{DataDir, record};
use icefield_runtime::launch::LaunchSpec;
use icefield_runtime::process::{Process, pid_with_ancestors};
use rustix::io::Errno;
use rustix::net::SocketType;
use tokio::time::sleep;

use super::kill::KilledReplica;
use super::ports::{PortUser, try_bind};

/// The timeout for a killed replica to release an address, and the polling interval.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes sure that no replica of this node uses an address of the agent itself with sockets of type `kind`. One that does is
/// killed. Other programs are left alone.
pub(crate) async fn reclaim_agent_address(dirs: &DataDir, address: SocketAddr, kind: SocketType) {
    let started = Instant::now();
    while address.port() != 0 && try_bind(address, kind) == Err(Errno::ADDRINUSE) && started.elapsed() < RELEASE_TIMEOUT
    {
        let Some(thief) = PortHolder::find(dirs, address.port(), kind).and_then(|user| user.replica) else { return };
        tracing::warn!(replica = %thief.id, %address, "killed a replica that had bound one of the agent's addresses");
        thief.kill_for_port(address.port(), "the agent".into());
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the process that uses a port of `id`. If it belongs to a replica that has taken the port since the last run of `id`,
/// that replica is killed.
pub(super) fn reclaim_port(dirs: &DataDir, id: &ReplicaId, port: u16, kind: SocketType) -> String {
    let Some(user) = PortHolder::find(dirs, port, kind) else {
        return format!("port {port} is in use by another process");
    };
    let has_port = |spec: &LaunchSpec| spec.incarnation.ports.values().any(|used| *used == port);
    let last_run = record::read_or_warn::<LaunchSpec>(&dirs.replica(id).run());
    match &user.replica {
        Some(thief) if last_run.as_ref().is_some_and(has_port) && !thief.spec.as_ref().is_some_and(has_port) => {
            tracing::warn!(replica = %thief.id, port, owner = %id, "killed a replica that had bound another replica's port");
            thief.kill_for_port(port, id.to_string());
            format!("port {port} was taken by {user}, which was killed")
        }
        _ => format!("port {port} is in use by {user}"),
    }
}

/// The process that uses a port, and the replica of this node that it belongs to.
struct PortHolder {
    process: PortUser,
    replica: Option<KilledReplica>,
}

impl PortHolder {
    /// Finds the process that has bound `port` with a socket of type `kind`.
    fn find(dirs: &DataDir, port: u16, kind: SocketType) -> Option<Self> {
        let process = PortUser::find(port, kind)?;
        let pid_with_ancestors = pid_with_ancestors(process.pid);
        // Without the list, the process counts as foreign, and is not killed.
        let known = dirs.known_replicas().unwrap_or_default();
        let replica = known.into_iter().map(|(id, dirs)| KilledReplica::open(id, dirs)).find(|replica| {
            let main = replica.process().filter(Process::is_alive).and_then(|process| process.pid());
            main.into_iter().chain(replica.supervisor()).any(|pid| pid_with_ancestors.contains(&pid))
        });
        Some(Self { process, replica })
    }
}

impl fmt::Display for PortHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.replica {
            Some(replica) => write!(f, "{}, with {}", replica.id, self.process),
            None => self.process.fmt(f),
        }
    }
}
