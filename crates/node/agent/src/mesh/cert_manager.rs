use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::operations::{IssueServiceCertificate, ReportDeniedCalls};
use icefield_api::{DeniedCalls, Line, ServiceCertificateRequest};
use icefield_client::Keyring;
use icefield_pki::{Fingerprint, KeyPair, ServiceCredential};
use icefield_plan::ReplicaId;
use icefield_runtime::data::{Access, DataDir, private};
use icefield_runtime::driver::Drivers;
use icefield_runtime::time::unix_time;
use icefield_spec::{Bytes, DeniedCall, Gateway, MeshConfig, MeshReport, Name, ProxyConfig, Revision, ServiceName};
use rustix::fs::{Mode, OFlags};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::firewall::Firewall;
use crate::files::{FileError, proxy_file};
use crate::outbox::Outbox;
use crate::servers::Servers;

/// The proxy's memory budget per connection, in bytes. Rejecting one connection is better than losing all to an OOM kill.
const MEMORY_PER_CONNECTION: u64 = 64 << 10;
/// The interval at which the firewall's route and rules are set again, in case something has removed them.
const REAPPLY_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for a request to a server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The desired mesh state of a node.
#[derive(Clone, PartialEq)]
pub(crate) struct MeshInput {
    /// The configuration of the proxy, without certificates.
    pub(crate) config: MeshConfig,
    pub(crate) zone: Option<String>,
    /// The replicas that the configuration covers.
    pub(crate) replicas: BTreeSet<ReplicaId>,
    /// The proxy's replica and its user, if it has one of its own.
    pub(crate) proxy: Option<(ReplicaId, Option<u32>)>,
    /// The firewall, if it redirects the connections.
    pub(crate) firewall: Option<Firewall>,
    /// The UID that may listen on each proxy and service port, where known.
    pub(crate) listeners: BTreeMap<u16, u32>,
    /// The proxy's memory limit.
    pub(crate) memory: Bytes,
    /// True if the firewall blocks direct access to service ports.
    pub(crate) is_enforcing: bool,
}

/// The observed mesh state of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MeshState {
    /// True if the proxy has a configuration to start with.
    pub(crate) is_configured: bool,
    /// The replicas whose connections the proxy can carry; `None` until it has reported.
    pub(crate) served: Option<BTreeSet<ReplicaId>>,
    pub(crate) problem: Option<String>,
}

/// The task that renews the mesh certificates, and reconciles the proxy and the firewall with the [`MeshInput`].
pub(crate) struct MeshCertManager {
    pub(crate) servers: Servers,
    pub(crate) node: Name,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) drivers: Arc<Drivers>,
    pub(crate) secrets_on_disk: bool,
    pub(crate) input: watch::Receiver<Option<MeshInput>>,
}

/// The working state of a [`MeshCertManager`].
#[derive(Default)]
struct CertManagerState {
    /// The certificate and key of each service, with the [`MeshCertManager::trust`] that the node had when it was issued.
    credentials: BTreeMap<ServiceName, (String, Option<Revision>)>,
    authorities: String,
    /// The input that was last applied to the firewall, and when.
    applied: Option<(MeshInput, Instant)>,
    reported: BTreeSet<DeniedCall>,
    /// The last certificate issuance error, and the time of the next retry.
    issuance_error: Option<(String, Instant)>,
    state: MeshState,
}

/// An error while configuring the mesh proxy or its firewall.
#[derive(Debug, thiserror::Error)]
enum ConfigureError {
    #[error("the mesh proxy has no replica on this node")]
    NoProxy,
    #[error("{0}")]
    Render(icefield_runtime::StartError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    SecretsDirectory(#[from] private::PrivateDirectoryError),
    #[error("cannot apply the nftables rules of the mesh: {0}")]
    Firewall(std::io::Error),
}

impl MeshCertManager {
    pub(crate) async fn run(mut self, events: Outbox<MeshState>) {
        let mut progress = CertManagerState::resumed(&self.drivers.host.dirs, self.trust());
        let mut changed = Instant::now();
        loop {
            let input = self.input.borrow_and_update().clone();
            let before = progress.state.clone();
            let Some(input) = input else {
                if self.input.changed().await.is_err() {
                    return;
                }
                progress.state = MeshState::default();
                continue;
            };
            let configured = self.configure(&input, &mut progress).await;
            let report = self.read_report(&input).unwrap_or_default();
            let is_current = configured.as_ref().is_ok_and(|revision| report.config == Some(*revision));
            if is_current {
                let served = input.replicas.iter().filter(|id| progress.credentials.contains_key(&id.service));
                progress.state.served = Some(served.cloned().collect());
            }
            let issuance_error = progress.issuance_error.as_ref().map(|(reason, _)| reason.clone());
            progress.state.problem = configured
                .err()
                .map(|error| error.to_string())
                .or(issuance_error)
                .or(report.problem.map(|text| Line::from(text).into()));
            if progress.state != before {
                events.send(progress.state.clone());
            }
            if self.renew(&input, &mut progress).await {
                changed = Instant::now();
                continue;
            }
            self.report(report.denied, &mut progress).await;
            // Replicas wait for the proxy's report, which follows a change within milliseconds.
            let pause = if is_current || changed.elapsed() > REAPPLY_INTERVAL { 1_000 } else { 25 };
            tokio::select! {
                _ = self.input.changed() => changed = Instant::now(),
                () = sleep(Duration::from_millis(pause)) => {}
            }
        }
    }

    /// Returns the trust bundle's revision, which changes with each step of a CA rotation.
    fn trust(&self) -> Option<Revision> {
        let content = self.keyring.as_ref()?.content();
        let issuer: Option<Fingerprint> = content.credential.map(|own| own.chain().authority());
        Some(Revision::of(&(content.bundle, issuer)))
    }

    /// Updates the proxy's file and the firewall. Returns the hash that the proxy will report.
    async fn configure(&self, input: &MeshInput, progress: &mut CertManagerState) -> Result<Revision, ConfigureError> {
        let (_, user) = input.proxy.as_ref().ok_or(ConfigureError::NoProxy)?;
        progress.credentials.retain(|service, _| input.config.local.contains_key(service));
        let mut mesh = MeshConfig { authorities: progress.authorities.clone(), ..input.config.clone() };
        for (service, local) in &mut mesh.local {
            local.credential = progress.credentials.get(service).map(|(pem, _)| pem.clone()).unwrap_or_default();
        }
        let revision = Revision::of(&mesh);
        let connections = u32::try_from(input.memory.get() / MEMORY_PER_CONNECTION).unwrap_or(u32::MAX);
        let gateway = Arc::new(Gateway { connections, access_log: false, ..Gateway::default() });
        let config = ProxyConfig { gateway, mesh: Some(mesh), zone: input.zone.clone(), ..ProxyConfig::default() };
        let file =
            proxy_file(config, &self.drivers.host, &self.drivers.host.dirs.mesh()).map_err(ConfigureError::Render)?;
        if file.differs_from_disk() {
            private::open(&self.drivers.host.dirs, self.secrets_on_disk)?;
            file.write(user.map_or(Access::Agent, |uid| Access::Of { uid, gid: uid }))?;
        }
        progress.state.is_configured = true;
        let is_applied =
            progress.applied.as_ref().is_some_and(|(applied, at)| applied == input && at.elapsed() < REAPPLY_INTERVAL);
        if let Some(firewall) = input.firewall.clone()
            && !is_applied
        {
            let own = input.clone();
            let user = user.unwrap_or(0);
            let applied = spawn_blocking(move || firewall.apply(&own, user)).await;
            applied.unwrap_or_else(|error| Err(error.into())).map_err(ConfigureError::Firewall)?;
            progress.applied = Some((input.clone(), Instant::now()));
        }
        Ok(revision)
    }

    /// Reads the proxy's report.
    fn read_report(&self, input: &MeshInput) -> Option<MeshReport> {
        read_from_proxy(&self.drivers.host.dirs.replica(&input.proxy.as_ref()?.0).work().join(MeshReport::FILE))
    }

    /// Requests the certificates that are missing or due for renewal. Returns true if any were issued.
    async fn renew(&self, input: &MeshInput, progress: &mut CertManagerState) -> bool {
        if progress.issuance_error.as_ref().is_some_and(|(_, next)| Instant::now() < *next) {
            return false;
        }
        let trust = self.trust();
        let mut has_news = false;
        let is_fresh = |(pem, issued_with): &(String, _)| {
            *issued_with == trust && ServiceCredential::from_pem(pem).is_ok_and(|own| own.renew_at() > unix_time())
        };
        progress.issuance_error = None;
        // A service that has left the node config keeps its certificate while its last replica terminates, but gets no renewal.
        for service in input.replicas.iter().map(|id| &id.service).collect::<BTreeSet<_>>() {
            if progress.credentials.get(service).is_some_and(is_fresh) {
                continue;
            }
            match timeout(REQUEST_TIMEOUT, self.issue(service))
                .await
                .unwrap_or_else(|_| Err("no server is reachable".into()))
            {
                Ok((pem, authorities)) => {
                    let credential = (pem, trust);
                    // A node whose clock is far ahead would otherwise renew in a tight loop.
                    if !is_fresh(&credential) {
                        progress.issuance_error = Some((
                            "the node's clock is hours ahead of the servers'".into(),
                            Instant::now() + REAPPLY_INTERVAL,
                        ));
                    }
                    progress.authorities = authorities;
                    has_news = true;
                    progress.credentials.insert(service.clone(), credential);
                }
                Err(error) => {
                    let reason = format!("cannot get a mesh certificate for {service}: {error}");
                    progress.issuance_error = Some((reason, Instant::now() + Duration::from_secs(1)));
                    break;
                }
            }
        }
        has_news
    }

    /// Returns a new certificate with its key, and the CAs to trust.
    async fn issue(&self, service: &ServiceName) -> Result<(String, String), Box<dyn std::error::Error + Send + Sync>> {
        let key = KeyPair::generate()?;
        let request = ServiceCertificateRequest { service: service.clone(), request: key.request()? };
        let answer = self.servers.client().call(IssueServiceCertificate, [&self.node], &request).await?;
        Ok((answer.certificate + &key.to_pem(), answer.bundle.to_pem()))
    }

    /// Reports new denied calls to the servers.
    async fn report(&self, denied: Vec<DeniedCall>, progress: &mut CertManagerState) {
        progress.reported.retain(|call| denied.contains(call));
        let new = denied.into_iter().filter(|call| !progress.reported.contains(call));
        let request = DeniedCalls { calls: new.take(DeniedCalls::MAX_CALLS).collect() };
        let client = self.servers.client();
        if !request.calls.is_empty()
            && let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, client.call(ReportDeniedCalls, [&self.node], &request)).await
        {
            progress.reported.extend(request.calls);
        }
    }
}

impl CertManagerState {
    /// Loads the certificates of the previous agent, so that a restart works without a server.
    fn resumed(dirs: &DataDir, trust: Option<Revision>) -> Self {
        // Without a usable file, the servers issue new ones.
        let text = fs::read(dirs.mesh().join(ProxyConfig::FILE)).ok().map(zeroize::Zeroizing::new);
        let Some(mesh) = text.and_then(|text| serde_json::from_slice::<ProxyConfig>(&text).ok()?.mesh) else {
            return Self::default();
        };
        let issued = mesh.local.into_iter().filter(|(_, local)| !local.credential.is_empty());
        // The CA may have changed meanwhile, so with one they are renewed as soon as a server responds.
        let unknown = trust.map(|_| Revision::of(&()));
        let credentials = issued.map(|(service, local)| (service, (local.credential, unknown))).collect();
        Self { credentials, authorities: mesh.authorities, ..Self::default() }
    }
}

/// Reads a file that the proxy has written. Its content is untrusted.
pub(crate) fn read_from_proxy<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    // The proxy may not have written it yet. Callers poll.
    let file = rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()?;
    serde_json::from_reader(io::BufReader::new(File::from(file).take(1 << 20))).ok()
}
