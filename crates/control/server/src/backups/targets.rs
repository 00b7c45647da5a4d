//! This server's connections to the targets of volumes' backups. Only servers have their credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use icefield_cluster::State;
use icefield_cluster::state::RepositoryRecord;
use icefield_pki::public_config;
use icefield_plan::BackupTaskId;
use icefield_restic::rest::{Access, AddressFilter, Refusal, RestRequest, Store, StoreError, TargetOptions, respond};
use icefield_spec::{BackupTarget, Name};
use parking_lot::Mutex;
use reqwest::Url;
use tokio::sync::OnceCell;

use crate::context::{Context, target_secrets};

/// The open repository of each task. A new task connects again, with the newest secrets.
#[derive(Default)]
pub(crate) struct Targets(Mutex<BTreeMap<BackupTaskId, Arc<OnceCell<Arc<Store>>>>>);

impl Targets {
    /// Serves a request for the repository of a task.
    pub(crate) async fn respond(
        &self,
        context: &Context,
        task: BackupTaskId,
        repository: &RepositoryRecord,
        access: Access,
        request: RestRequest,
    ) -> Result<Response, Refusal> {
        let cell = Arc::clone(self.0.lock().entry(task).or_default());
        let store = match cell.get_or_try_init(async || open(context, repository).await.map(Arc::new)).await {
            Ok(store) => Arc::clone(store),
            Err(error) => return Ok(error.into_response()),
        };
        let response = respond(store, access, request).await?;
        // The connection may be broken, so restic's retry gets a new one.
        if response.status() == StatusCode::BAD_GATEWAY {
            self.0.lock().retain(|_, current| !Arc::ptr_eq(current, &cell));
        }
        Ok(response)
    }

    /// Closes the connections of the tasks that have ended.
    pub(super) fn close_unused(&self, state: &State) {
        self.0.lock().retain(|task, _| state.backups.has_task(*task));
    }
}

async fn open(context: &Context, repository: &RepositoryRecord) -> Result<Store, StoreError> {
    let RepositoryRecord { id, target, secrets_namespace, .. } = repository;
    let state = context.group.state().await;
    let secrets = target_secrets(context, &state, target.secret_names(), secrets_namespace.as_ref());
    let secrets = secrets.map_err(|error| StoreError::denied(error.message()))?;
    let mut options = TargetOptions::default();
    if matches!(target, BackupTarget::S3 { url, .. } if url.starts_with("https:")) {
        let path = &context.extras.authorities;
        let failed = |error: String| StoreError::denied(format!("cannot load the CAs in {}: {error}", path.display()));
        let authorities = tokio::fs::read_to_string(path).await.map_err(|error| failed(error.to_string()))?;
        options.tls = Some(public_config(&authorities).map_err(|error| failed(error.to_string()))?);
    }
    if let Some(namespace) = secrets_namespace
        && !is_used_by_operator(&state, target)
    {
        options.filter = Some(tenant_filter(context, &state, namespace));
    }
    Store::open(target, *id, &secrets, options).await
}

/// Returns true if the cluster, or a volume outside the namespaces, declares a target on the same host and port.
fn is_used_by_operator(state: &State, target: &BackupTarget) -> bool {
    let endpoint = |target: &BackupTarget| match target {
        BackupTarget::S3 { url, .. } => Url::parse(url).ok().map(|url| url.origin().ascii_serialization()),
        BackupTarget::Sftp { host, port, .. } => Some(format!("{host} {port}")),
        BackupTarget::Node { .. } | BackupTarget::Directory { .. } => None,
    };
    let Some((spec, wanted)) = state.spec.as_ref().zip(endpoint(target)) else { return false };
    let of_fleet = spec.volume_backups().filter(|(service, ..)| service.namespace().is_none());
    let declared = of_fleet.filter_map(|(.., policy)| policy.target.as_ref()).chain(spec.cluster_backup_target());
    declared.filter_map(endpoint).any(|known| known == wanted)
}

/// Admits only what the egress policy of `namespace` allows. Firewalls trust a server more than they trust a tenant.
fn tenant_filter(context: &Context, state: &Arc<State>, namespace: &Name) -> AddressFilter {
    let servers = context.group.member_infos().into_iter().filter_map(|info| {
        Url::parse(&info.member.api).ok()?.host_str()?.trim_matches(['[', ']']).parse::<IpAddr>().ok()
    });
    let nodes = state.nodes.values().filter_map(|node| node.address.parse().ok());
    let machines: BTreeSet<IpAddr> = servers.chain(nodes).collect();
    let spec = state.spec.as_deref();
    let range = spec.and_then(|spec| spec.network).unwrap_or_default().range;
    let egress =
        spec.map(|spec| spec.egress_of(namespace.as_str(), state.team_of(namespace.as_str()))).unwrap_or_default();
    let state = Arc::clone(state);
    Arc::new(move |destination| {
        let address = destination.ip();
        let is_replica = matches!(address, IpAddr::V4(v4) if range.contains(&v4));
        let is_node = machines.contains(&address) || is_own(address);
        // A node's rules do not restrict a server, so a grant for its daemons would also open the processes of other teams.
        let is_replica_port = || {
            let mut placed = state.nodes.keys().flat_map(|node| state.placed.on_node(node.as_str()));
            placed.any(|(_, assignment)| assignment.ports.values().any(|port| *port == destination.port()))
        };
        !is_replica && egress.allows(destination, is_node) && !(is_node && is_replica_port())
    })
}

/// Returns true if `address` is one of this machine's: packets to it would also come from it. None are sent.
fn is_own(address: IpAddr) -> bool {
    let any = if address.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((address, 9)).and(socket.local_addr()));
    source.is_ok_and(|source| source.ip() == address)
}
