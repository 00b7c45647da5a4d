//! The xDS server, using the protocol's REST-JSON variant.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use clap::Args;
use hyper_util::service::TowerToHyperService;
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_emit::{EnvoyGateway, EnvoyResources};
use icefield_listen::{Host, HttpService, Limits, NewClient, Security, network};
use icefield_plan::Endpoint;
use icefield_spec::{Revision, ServiceName, Spec};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::args::ClusterArgs;
use crate::commands::naming::full_name;
use crate::{connect, daemon, output};

/// The long-poll timeout, which must be below Envoy's request timeout of 30 s.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// The poll interval for routes. Endpoints are watched instead.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time for Envoy to load a cluster before a route uses it, and to drop a route before its cluster is removed.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// The connection limits. An Envoy opens one connection per service, plus three.
const LIMITS: Limits = Limits {
    connections: 8_192,
    authentication_timeout: Duration::from_secs(10),
    head_timeout: Duration::from_secs(30),
    head_bytes: 16 << 10,
    headers: 32,
    buffer: 16 << 10,
    write_timeout: Duration::from_secs(30),
    http2: None,
};

/// Serves a gateway's routes to Envoy over xDS
///
/// Serves the gateway's routes and the healthy endpoints of its services until it is stopped. Run it next to each Envoy. It needs the
/// viewer role and serves no secrets, but does not authenticate its clients. While no server is reachable, Envoy keeps its last config.
#[derive(Debug, Args)]
pub(crate) struct XdsArgs {
    /// The gateway
    gateway: ServiceName,
    /// The listen address of the xDS server
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:18000")]
    listen: SocketAddr,
    /// The address on which Envoy accepts client traffic
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    address: IpAddr,
    /// Only print Envoy's bootstrap configuration
    #[arg(long)]
    bootstrap: bool,
}

/// The parts of a `DiscoveryRequest` that matter here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DiscoveryRequest {
    version_info: String,
    resource_names: Vec<String>,
    /// Envoy's reason for rejecting the last response.
    error_detail: Option<Value>,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &XdsArgs) -> Result<u8, CommandError> {
    if arguments.bootstrap {
        return output::json(&EnvoyGateway::bootstrap(arguments.listen)).map(|()| 0);
    }
    let client = connect::require(cluster)?;
    daemon::log_to_stderr();
    connect::runtime()?.block_on(async {
        let name = full_name(&client, &arguments.gateway).await?;
        let spec = client.spec().await?.filter(|spec| spec.gateways().any(|(own, _)| *own == name));
        let spec = spec.ok_or_else(|| CommandError::new(format!("gateway {name} not found")))?;
        let mut source =
            GatewayWatcher { client, name, address: arguments.address, spec, endpoints: BTreeMap::new(), cursor: None, notes: Vec::new() };
        source.watch_endpoints().await?;
        source.log_warnings();
        let listener = TcpListener::bind(arguments.listen).await;
        let listener = listener
            .map_err(|error| CommandError::caused_by(format!("cannot listen on {}", arguments.listen), &error))?;
        let resources = watch::Sender::new(Arc::new(source.resources()));
        let router = Router::new().route("/v3/{kind}", post(discover)).with_state((resources.subscribe(), Arc::default()));
        output::line(&format!("serving xDS for gateway {} at {}", source.name, listener.local_addr()?))?;
        tokio::select! {
            () = icefield_listen::serve(listener, Security::Plain, LIMITS, Arc::new(XdsHost(router)), std::future::pending()) => {}
            () = source.run(&resources) => {}
            _ = daemon::shutdown_signal() => {}
        }
        Ok(0)
    })
}

struct XdsHost(Router);

impl Host for XdsHost {
    type Body = Body;

    fn accept(&self, client: NewClient) -> Option<impl HttpService<Body> + use<>> {
        // Envoy does not authenticate, but its long polls outlast the timeout for unauthenticated clients.
        client.slot.authenticate(Some(&network(client.address).to_string())).ok()?;
        Some(TowerToHyperService::new(self.0.clone()))
    }
}

/// Tracks a gateway's routes and endpoints.
struct GatewayWatcher {
    client: Client,
    name: ServiceName,
    address: IpAddr,
    spec: Spec,
    endpoints: BTreeMap<ServiceName, Vec<Endpoint>>,
    cursor: Option<icefield_api::EndpointCursor>,
    /// The notes that were printed last.
    notes: Vec<String>,
}

impl GatewayWatcher {
    fn gateway(&self) -> Option<EnvoyGateway<'_>> {
        let service = self.spec.services.get(&self.name)?;
        let gateway = self.spec.gateway(&self.name)?;
        let ports = &service.unit.ports;
        Some(EnvoyGateway { gateway, ports, address: self.address, endpoints: &self.endpoints })
    }

    /// Returns its resources, which are none once it is no longer declared.
    fn resources(&self) -> EnvoyResources {
        self.gateway().map(|gateway| gateway.resources()).unwrap_or_default()
    }

    /// Logs new warnings about required files and unsupported settings.
    fn log_warnings(&mut self) {
        let notes = self.gateway().map(|gateway| gateway.notes(&self.spec)).unwrap_or_default();
        notes.iter().filter(|note| !self.notes.contains(note)).for_each(|note| tracing::warn!("{note}"));
        self.notes = notes;
    }

    async fn watch_endpoints(&mut self) -> Result<(), ClientError> {
        let changes = self.client.changed_endpoints(self.cursor, ROUTE_POLL_INTERVAL).await?;
        self.endpoints.retain(|service, _| !changes.full && !changes.gone.contains(service));
        self.endpoints.extend(changes.services);
        self.cursor = Some(changes.cursor);
        Ok(())
    }

    async fn run(&mut self, served: &watch::Sender<Arc<EnvoyResources>>) {
        let mut read = Instant::now();
        loop {
            let mut result = self.watch_endpoints().await;
            if result.is_ok() && read.elapsed() >= ROUTE_POLL_INTERVAL {
                read = Instant::now();
                result = self.client.spec().await.map(|spec| spec.into_iter().for_each(|spec| self.spec = spec));
                self.log_warnings();
            }
            if let Err(error) = result {
                tracing::warn!("Envoy keeps its current config: {error}");
                sleep(ROUTE_POLL_INTERVAL).await;
            }
            let old = Arc::clone(&served.borrow());
            let new = self.resources();
            if old.clusters != new.clusters {
                // Envoy polls each resource type independently, so order the updates here: add clusters, update routes, then remove old
                // clusters.
                let clusters = merge_resources(&new.clusters, &old.clusters, "name");
                let endpoints = merge_resources(&new.endpoints, &old.endpoints, "cluster_name");
                for routing in [&*old, &new] {
                    served.send_replace(
                        EnvoyResources { clusters: clusters.clone(), endpoints: endpoints.clone(), ..routing.clone() }
                            .into(),
                    );
                    sleep(PROPAGATION_DELAY).await;
                }
            }
            if *old != new {
                served.send_replace(new.into());
            }
        }
    }
}

/// Merges resources by the field `key`, preferring `new` over `old`.
fn merge_resources(new: &[Value], old: &[Value], key: &str) -> Vec<Value> {
    let by_name: BTreeMap<Option<&str>, &Value> = old.iter().chain(new).map(|one| (one[key].as_str(), one)).collect();
    by_name.into_values().cloned().collect()
}

/// The last version sent per resource type, with its timestamp and send count.
#[derive(Default)]
struct SentVersions(Mutex<BTreeMap<&'static str, (String, Instant, u32)>>);

impl SentVersions {
    /// Records a response. After a NACK, Envoy retries immediately and gives no reason, so repeats are throttled and logged.
    async fn throttle(&self, kind: &'static str, version: &str) {
        let count = {
            let mut all = self.0.lock();
            let last = all.get(kind).filter(|(last, at, _)| last == version && at.elapsed() < 2 * ROUTE_POLL_INTERVAL);
            let count = last.map_or(1, |(.., count)| count.saturating_add(1));
            all.insert(kind, (version.to_owned(), Instant::now(), count));
            count
        };
        if count == 5 {
            tracing::warn!(
                "Envoy rejected the new {kind} and keeps the old one; check its log, and that the files in secrets/ exist"
            );
        }
        if count > 3 {
            sleep(ROUTE_POLL_INTERVAL / 2).await;
        }
    }
}

/// Responds once the requested resources differ from Envoy's version.
async fn discover(
    State((mut served, offers)): State<(watch::Receiver<Arc<EnvoyResources>>, Arc<SentVersions>)>,
    Path(kind): Path<String>,
    Json(request): Json<DiscoveryRequest>,
) -> Result<Json<Value>, StatusCode> {
    let (of_kind, message, key): (fn(&EnvoyResources) -> &Vec<Value>, _, _) = match kind.as_str() {
        "discovery:listeners" => (|all| &all.listeners, "listener.v3.Listener", "name"),
        "discovery:routes" => (|all| &all.routes, "route.v3.RouteConfiguration", "name"),
        "discovery:clusters" => (|all| &all.clusters, "cluster.v3.Cluster", "name"),
        "discovery:endpoints" => (|all| &all.endpoints, "endpoint.v3.ClusterLoadAssignment", "cluster_name"),
        _ => return Err(StatusCode::NOT_FOUND),
    };
    if let Some(reason) = &request.error_detail {
        tracing::warn!("Envoy rejected {kind}: {:.500}", reason.to_string());
    }
    let type_url = format!("type.googleapis.com/envoy.config.{message}");
    let is_requested =
        |one: &&Value| request.resource_names.is_empty() || request.resource_names.iter().any(|name| one[key] == *name);
    let news = async {
        loop {
            let mut resources: Vec<Value> =
                of_kind(&served.borrow_and_update()).iter().filter(is_requested).cloned().collect();
            let version = Revision::of(&resources).to_string();
            if version != request.version_info {
                // Endpoints are asked for service by service, and are never rejected.
                if key == "name" {
                    offers.throttle(message, &version).await;
                }
                resources.iter_mut().for_each(|one| one["@type"] = type_url.as_str().into());
                return Some(json!({"version_info": version, "type_url": type_url, "resources": resources}));
            }
            served.changed().await.ok()?;
        }
    };
    timeout(LONG_POLL_TIMEOUT, news).await.ok().flatten().map(Json).ok_or(StatusCode::NOT_MODIFIED)
}
