use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use icefield_runtime::launch::LaunchSpec;
use icefield_runtime::process::Process;
use icefield_spec::{Name, port_variable};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// The addresses on which a host process listens, with the time of the last look. A starting process is checked ten times a second, which
/// is too often to read the host's table of sockets.
#[derive(Debug)]
pub(crate) struct HostListeners(Mutex<(Instant, BTreeSet<SocketAddr>)>);

impl HostListeners {
    const MAX_AGE: Duration = Duration::from_secs(2);
    const MAX_LISTED: usize = 4;

    pub(crate) fn new() -> Self {
        Self(Mutex::new((Instant::now(), BTreeSet::new())))
    }

    /// Replaces the `reason` of a failed check of `port`, if the process listens only on other ports.
    pub(crate) async fn explain(&self, reason: &mut String, process: Process, spec: &LaunchSpec, port: &Name) {
        let mut known = self.0.lock().await;
        if known.0.elapsed() >= Self::MAX_AGE {
            *known = (Instant::now(), spawn_blocking(move || process.listeners()).await.unwrap_or_default());
        }
        let Some((address, number)) = spec.endpoint(port) else { return };
        if !known.1.is_empty() && known.1.iter().all(|listener| listener.port() != number) {
            let listed: Vec<String> = known.1.iter().take(Self::MAX_LISTED).map(SocketAddr::to_string).collect();
            let variable = port_variable(port);
            *reason = format!(
                "it listens on {}, not on $ICEFIELD_ADDRESS:${variable} ({address}:{number})",
                listed.join(", ")
            );
        }
    }
}
