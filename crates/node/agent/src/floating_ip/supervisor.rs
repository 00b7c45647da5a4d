//! The process that keeps a node in the election for a floating IP while its proxy serves.

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use icefield_datapath::Netlink;
use icefield_runtime::data::ReplicaDir;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::network::Section;
use icefield_runtime::process::{RunLock, lock_holder};

use super::directory::{CONFIG, ERROR, LOCK};
use super::hook::HookRunner;
use super::keepalived::{Keepalived, render_config};
use super::{FloatingIpConfig, FloatingIpError, firewall, is_assigned};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which a proxy counts as hung.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time for which a failure is still reported after a retry, so that a crash loop is a steady condition.
const ERROR_RETENTION: Duration = Duration::from_secs(3);
/// The interval at which the nftables table is restored, in case something has flushed it while the agent is down.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(10);

/// Follows the config in `directory` until it is deleted. Returns at once if another supervisor does so.
pub(crate) fn supervise(directory: &Path) -> Result<(), FloatingIpError> {
    let Some(_lock) = RunLock::take(&directory.join(LOCK))? else { return Ok(()) };
    let read_config = || record::read::<FloatingIpConfig>(&directory.join(CONFIG));
    let Some(mut config) = read_config()? else { return Ok(()) };
    let mut candidate = VrrpCandidate::default();
    let mut failure: Option<(FloatingIpError, Instant)> = None;
    let mut reported = None;
    // The agent replaces a supervisor that cannot read the config of a later release.
    while let Ok(Some(next)) = read_config() {
        if next.ports != config.ports {
            candidate.firewall_applied = None;
        }
        config = next;
        let mut pause = POLL_INTERVAL;
        if let Err(error) = candidate.reconcile(directory, &config) {
            candidate.withdraw(&config)?;
            failure = Some((error, Instant::now()));
            pause = RETRY_DELAY;
        }
        let message = match &failure {
            Some((error, at)) if at.elapsed() < ERROR_RETENTION => Some(error.to_string()),
            _ => candidate.warning(),
        };
        // A full tmpfs is no reason to give up the address.
        if reported.as_ref() != Some(&message)
            && record::write(&directory.join(ERROR), &message, Durability::ThisBoot).is_ok()
        {
            reported = Some(message);
        }
        thread::sleep(pause);
    }
    candidate.withdraw(&config)?;
    config.ruleset.set(Section::FloatingIp(config.address), None).map_err(FloatingIpError::Firewall)
}

/// The node's part in the election. The hook is dropped first, so that it cannot undo the work of the next holder's.
#[derive(Default)]
struct VrrpCandidate {
    hook: HookRunner,
    keepalived: Option<Keepalived>,
    firewall_applied: Option<Instant>,
    firewall_error: Option<FloatingIpError>,
}

impl VrrpCandidate {
    fn reconcile(&mut self, directory: &Path, config: &FloatingIpConfig) -> Result<(), FloatingIpError> {
        if !is_serving(config)? {
            return Ok(self.withdraw(config)?);
        }
        if self.firewall_applied.is_none_or(|at| at.elapsed() > FIREWALL_INTERVAL) {
            let set = config.ruleset.set(Section::FloatingIp(config.address), Some(firewall::rules(config)));
            self.firewall_error = set.and_then(|()| config.ruleset.restore()).err().map(FloatingIpError::Firewall);
            // A failed refresh leaves the table as it was, and could hit all nodes at once.
            if self.firewall_applied.is_none()
                && let Some(error) = self.firewall_error.take()
            {
                return Err(error);
            }
            self.firewall_applied = Some(Instant::now());
        }
        let rendered = render_config(config)?;
        if let Some(keepalived) = &mut self.keepalived {
            keepalived.update(directory, rendered)?;
        } else {
            // An address that a predecessor has left must not trigger the hook.
            self.withdraw(config)?;
            self.keepalived = Some(Keepalived::start(&config.keepalived, directory, rendered)?);
        }
        match &config.hook {
            Some(hook) if is_assigned(config.address)? => self.hook.poll(hook),
            _ => self.hook = HookRunner::default(),
        }
        Ok(())
    }

    /// Returns a failure despite which the node stays in the election.
    fn warning(&self) -> Option<String> {
        let hook = self.hook.error.as_ref().map(|error| format!("the hook failed: {error}"));
        hook.or_else(|| self.firewall_error.as_ref().map(ToString::to_string))
    }

    fn withdraw(&mut self, config: &FloatingIpConfig) -> io::Result<()> {
        self.hook = HookRunner::default();
        self.keepalived = None;
        // A keepalived that was killed has left it.
        Netlink::open()?.delete_address_everywhere(config.address)
    }
}

/// True if the gateway's replica is running and accepts connections. Fails if it hangs.
fn is_serving(config: &FloatingIpConfig) -> Result<bool, FloatingIpError> {
    let replica = ReplicaDir::new(&config.replica);
    if lock_holder(&replica.lock())?.is_none() || replica.stop().exists() {
        return Ok(false);
    }
    // A slow proxy is better than none.
    if config.peers.len() == 1 {
        return Ok(true);
    }
    // A probe of a TCP route would reach its service.
    let Some(port) = config.http_port else { return Ok(true) };
    let Err(source) = probe(port) else { return Ok(true) };
    match source.kind() {
        io::ErrorKind::ConnectionRefused => Ok(false),
        // A proxy at its connection limit is alive, and its load would only follow the address.
        io::ErrorKind::ConnectionReset | io::ErrorKind::NotConnected => Ok(true),
        io::ErrorKind::WouldBlock => {
            Err(FloatingIpError::Unresponsive { port, source: io::ErrorKind::TimedOut.into() })
        }
        _ => Err(FloatingIpError::Unresponsive { port, source }),
    }
}

/// Waits for the proxy to close an empty connection. The kernel completes a handshake even for a hung process, and a request would
/// appear in the access log.
fn probe(port: u16) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.shutdown(Shutdown::Write)?;
    stream.read(&mut [0]).map(drop)
}
