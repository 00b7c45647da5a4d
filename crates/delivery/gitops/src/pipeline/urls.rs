//! Checks the URLs of a deployed stack. A failed check is only a warning: a rollback would fix neither DNS nor a CA.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use icefield_api::{CertificateState, NodeState, NodeStatus, RouteList, RouteStatus};
use icefield_client::{Client, ClientError};
use icefield_pki::{certificate_expiry, unverified_config};
use icefield_spec::{Name, StackName};
use reqwest::Url;
use reqwest::redirect::Policy;
use reqwest::tls::TlsInfo;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use super::Pipeline;

const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(90);
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a gateway gets to load a route, its endpoints and its certificate.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);
const DNS_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CHECKED_ROUTES: usize = 20;
const MAX_CHECKED_GATEWAY_REPLICAS: usize = 5;

/// The reason why a URL does not work.
#[derive(Debug, thiserror::Error)]
enum UrlProblem {
    #[error("its certificate is still being ordered")]
    CertificatePending,
    #[error("it has no certificate: {0}")]
    CertificateFailed(String),
    #[error("the gateway runs on no node")]
    GatewayDown,
    #[error("the gateway has not loaded its {0}")]
    NotLoaded(&'static str),
    #[error("the git endpoint got no response through the gateway at {0}")]
    NoResponse(IpAddr),
    #[error("it responds with {0}")]
    ServerError(http::StatusCode),
    #[error("its host name does not resolve; add a DNS record for the gateway's address")]
    Unresolved,
}

/// Returns the routes that a stack declares.
pub async fn routes_of(client: &Client, stack: &StackName) -> Result<RouteList, ClientError> {
    let mut list = client.routes().await?;
    list.routes.retain(|route| route.stack.as_ref() == Some(stack));
    Ok(list)
}

/// Returns a line with a route's URL, or with the reason why it has none.
pub fn describe_route(route: &RouteStatus) -> String {
    let service = &route.service;
    if let Some(reason) = &route.rejection {
        return format!("! {service} has no URL: {reason}");
    }
    let url = route.url.clone().unwrap_or_else(|| format!("{}{}", route.host, route.path));
    match certificate_problem(route) {
        Some(problem) => format!("! {service}: {url} does not work yet: {problem}"),
        None => format!("  {service}: {url}"),
    }
}

impl Pipeline<'_> {
    /// Prints each URL of a stack once it works, or the reason why it does not. Returns the routes.
    pub(super) async fn report_urls(
        &self,
        stack: &StackName,
        nodes: &[NodeStatus],
    ) -> Result<Vec<RouteStatus>, ClientError> {
        let RouteList { routes, gateway_nodes, .. } = self.wait_for_certificates(stack).await?;
        let lines = routes.iter().take(MAX_CHECKED_ROUTES).map(|route| {
            let placed = route.gateway.as_ref().and_then(|gateway| gateway_nodes.get(gateway));
            check_route(route, placed.map(|placed| live_addresses(placed, nodes)))
        });
        let mut printed = BTreeSet::new();
        for line in join_all(lines).await {
            if printed.insert(line.clone()) {
                (self.notify)(&line);
            }
        }
        if routes.len() > MAX_CHECKED_ROUTES {
            (self.notify)(&format!("  and {} more routes, which `status` lists", routes.len() - MAX_CHECKED_ROUTES));
        }
        Ok(routes)
    }

    /// Returns the routes of a stack when no certificate is pending, or after [`CERTIFICATE_TIMEOUT`].
    async fn wait_for_certificates(&self, stack: &StackName) -> Result<RouteList, ClientError> {
        let start = Instant::now();
        let mut announced = BTreeSet::new();
        loop {
            let list = routes_of(self.client, stack).await?;
            let is_pending =
                |route: &&RouteStatus| matches!(certificate_problem(route), Some(UrlProblem::CertificatePending));
            let Some(route) = list.routes.iter().find(is_pending) else { return Ok(list) };
            if start.elapsed() > CERTIFICATE_TIMEOUT || self.session.stop.load(Ordering::Relaxed) {
                return Ok(list);
            }
            if announced.insert(route.host.clone()) {
                (self.notify)(&format!("… ordering a certificate for {}", route.host));
            }
            sleep(CERTIFICATE_POLL_INTERVAL).await;
        }
    }
}

fn certificate_problem(route: &RouteStatus) -> Option<UrlProblem> {
    let certificate = route.certificate.as_ref()?;
    match certificate.state {
        CertificateState::Valid | CertificateState::SelfSigned => None,
        CertificateState::Pending => Some(UrlProblem::CertificatePending),
        CertificateState::Failed => Some(UrlProblem::CertificateFailed(certificate.error.clone().unwrap_or_default())),
    }
}

/// Returns the addresses of some of the nodes in `placed` that are not lost.
fn live_addresses(placed: &[Name], nodes: &[NodeStatus]) -> Vec<String> {
    let live = nodes.iter().filter(|node| node.state != NodeState::Lost && placed.contains(&node.name));
    live.filter_map(|node| node.address.clone()).take(MAX_CHECKED_GATEWAY_REPLICAS).collect()
}

/// Like [`describe_route`], after requesting the URL at each address in `gateways`. Those of an Envoy are unknown.
async fn check_route(route: &RouteStatus, gateways: Option<Vec<String>>) -> String {
    if certificate_problem(route).is_none()
        && let Some(gateways) = gateways
        && let Some(url) = route.url.as_ref().and_then(|url| Url::parse(url).ok())
        && url.domain().is_some()
        && let Err(problem) = check_url(route, &url, &gateways).await
    {
        return format!("! {}: {url} does not work yet: {problem}", route.service);
    }
    describe_route(route)
}

async fn check_url(route: &RouteStatus, url: &Url, gateways: &[String]) -> Result<(), UrlProblem> {
    let mut addresses = Vec::new();
    for gateway in gateways {
        addresses.extend(resolve(gateway).await);
    }
    if addresses.is_empty() {
        return Err(UrlProblem::GatewayDown);
    }
    let host = url.host_str().unwrap_or_default();
    // Browsers and curl resolve these names by themselves.
    let is_local = host.rsplit('.').next() == Some("localhost");
    if is_local && addresses.iter().any(IpAddr::is_loopback) {
        addresses.push(Ipv4Addr::LOCALHOST.into());
    }
    try_join_all(addresses.into_iter().map(|address| wait_for_gateway(route, url, address))).await?;
    if !is_local && resolve(host).await.is_none() {
        return Err(UrlProblem::Unresolved);
    }
    Ok(())
}

async fn resolve(host: &str) -> Option<IpAddr> {
    Some(timeout(DNS_TIMEOUT, lookup_host((host, 0))).await.ok()?.ok()?.next()?.ip())
}

async fn wait_for_gateway(route: &RouteStatus, url: &Url, address: IpAddr) -> Result<(), UrlProblem> {
    let start = Instant::now();
    loop {
        let result = match head(url, address).await {
            Ok(response) => check_response(route, &response),
            Err(_) => Err(UrlProblem::NoResponse(address)),
        };
        // The gateway never responds with 500 itself, so waiting for it would not help.
        let is_final = matches!(result, Ok(()) | Err(UrlProblem::ServerError(http::StatusCode::INTERNAL_SERVER_ERROR)));
        if is_final || start.elapsed() > GATEWAY_TIMEOUT {
            return result;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Requests `url` from the gateway at `address`. A tenant controls the URL's DNS records and redirects, so neither is followed.
async fn head(url: &Url, address: IpAddr) -> reqwest::Result<reqwest::Response> {
    let client = reqwest::Client::builder()
        .resolve(url.host_str().unwrap_or_default(), SocketAddr::new(address, 0))
        .redirect(Policy::none())
        .no_proxy()
        // This machine need not trust the CA that the site's clients do.
        .tls_backend_preconfigured(unverified_config())
        .tls_info(true)
        .timeout(GATEWAY_TIMEOUT)
        .build()?;
    client.head(url.clone()).send().await
}

fn check_response(route: &RouteStatus, response: &reqwest::Response) -> Result<(), UrlProblem> {
    let proxy_status = response.headers().get("proxy-status").and_then(|value| value.to_str().ok());
    if proxy_status.is_some_and(|value| value.contains("error=destination_not_found")) {
        return Err(UrlProblem::NotLoaded("route"));
    }
    let served = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate);
    let expected = route.certificate.as_ref().and_then(|certificate| certificate.expires);
    if expected.is_some() && served.and_then(certificate_expiry) != expected {
        return Err(UrlProblem::NotLoaded("certificate"));
    }
    // Some servers do not implement HEAD.
    if response.status().is_server_error() && response.status() != http::StatusCode::NOT_IMPLEMENTED {
        return Err(UrlProblem::ServerError(response.status()));
    }
    Ok(())
}
