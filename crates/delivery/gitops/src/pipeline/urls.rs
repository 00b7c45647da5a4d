//! Checks the URLs of a stack. A release fails if its application does not serve them. Other problems are only warnings: a rollback would
//! fix neither DNS, nor a CA, nor the gateway.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use icefield_api::{CertificateState, NodeState, NodeStatus, RouteList, RouteStatus};
use icefield_client::{Client, ClientError};
use icefield_pki::{certificate_expiry, unverified_config};
use icefield_spec::{Name, RouteAction, ServiceName, Spec, StackName};
use reqwest::Url;
use reqwest::header::{LOCATION, SET_COOKIE};
use reqwest::redirect::Policy;
use reqwest::tls::TlsInfo;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use super::Pipeline;

const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(90);
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a gateway gets to load a route, its endpoints and its certificate.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that an application gets to stop responding with 500, as many do until their database is up.
const ERROR_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that it gets to respond at all. Its own proxy may be waiting for a backend that migrates its data.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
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
    #[error("it does not respond within {} s", GATEWAY_TIMEOUT.as_secs())]
    Hangs,
    #[error(
        "it redirects to itself; the gateway terminates TLS, so the application must trust X-Forwarded-Proto, or not redirect to HTTPS"
    )]
    RedirectLoop,
    #[error("it responds with 400; the application may not know its host name, as in Django's ALLOWED_HOSTS")]
    BadRequest,
    #[error("its host name does not resolve; add a DNS record for the gateway's address")]
    Unresolved,
}

impl UrlProblem {
    /// Returns the time that an application gets to overcome the problem; `None` if it is not the application's fault.
    const fn patience(&self) -> Option<Duration> {
        match self {
            Self::RedirectLoop => Some(GATEWAY_TIMEOUT),
            Self::ServerError(http::StatusCode::INTERNAL_SERVER_ERROR) => Some(ERROR_TIMEOUT),
            Self::ServerError(_) | Self::Hangs => Some(START_TIMEOUT),
            _ => None,
        }
    }
}

/// The result of checking the URLs of a stack.
#[derive(Default)]
pub(super) struct UrlReport {
    pub(super) routes: Vec<RouteStatus>,
    /// A line for each URL.
    pub(super) lines: Vec<String>,
    /// True if an application that was not changed does not serve a URL.
    pub(super) is_down: bool,
    /// The changed services that do not serve a URL, each with the reason.
    pub(super) failures: Vec<(ServiceName, String)>,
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
    /// Requests each URL of the stack with the workloads `spec`. Only if `is_new` does it wait for the application, and report failures.
    pub(super) async fn check_urls(
        &self,
        (stack, spec): (&StackName, &Spec),
        nodes: &[NodeStatus],
        is_new: bool,
    ) -> Result<UrlReport, ClientError> {
        let RouteList { routes, gateway_nodes, .. } = self.wait_for_certificates(stack).await?;
        let checks = routes.iter().take(MAX_CHECKED_ROUTES).map(async |route| {
            let placed = route.gateway.as_ref().and_then(|gateway| gateway_nodes.get(gateway))?;
            let url = Url::parse(route.url.as_ref()?).ok().filter(|url| url.domain().is_some())?;
            // A page with status 503 may announce maintenance.
            let mut declared =
                spec.services.get(&route.service).into_iter().flat_map(|service| service.routes.iter().flatten());
            let must_serve = !declared.any(|own| own.path == route.path && matches!(own.to, RouteAction::Page(_)));
            let problem =
                self.check_url(route, &url, &live_addresses(placed, nodes), is_new && must_serve).await.err()?;
            Some((must_serve && problem.patience().is_some(), url, problem))
        });
        let mut report = UrlReport::default();
        for (route, outcome) in routes.iter().zip(join_all(checks).await) {
            let service = &route.service;
            report.is_down |= !is_new && matches!(outcome, Some((true, ..)));
            let line = match outcome {
                Some((true, url, problem)) if is_new => {
                    report.failures.push((service.clone(), format!("{service}: {url} does not work: {problem}")));
                    continue;
                }
                Some((_, url, problem)) if certificate_problem(route).is_none() => {
                    format!("! {service}: {url} does not work yet: {problem}")
                }
                _ => describe_route(route),
            };
            if !report.lines.contains(&line) {
                report.lines.push(line);
            }
        }
        if routes.len() > MAX_CHECKED_ROUTES {
            report.lines.push(format!("  and {} more routes, which `status` lists", routes.len() - MAX_CHECKED_ROUTES));
        }
        Ok(UrlReport { routes, ..report })
    }

    async fn check_url(
        &self,
        route: &RouteStatus,
        url: &Url,
        gateways: &[String],
        must_serve: bool,
    ) -> Result<(), UrlProblem> {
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
        let results =
            join_all(addresses.into_iter().map(|address| self.wait_for_url(route, url, address, must_serve))).await;
        // An application that serves through one gateway is not to blame for another.
        let serves = results.iter().any(Result::is_ok);
        let problems =
            results.into_iter().filter_map(Result::err).filter(|problem| !serves || problem.patience().is_none());
        problems.max_by_key(UrlProblem::patience).map_or(Ok(()), Err)?;
        if !is_local && resolve(host).await.is_none() {
            return Err(UrlProblem::Unresolved);
        }
        Ok(())
    }

    async fn wait_for_url(
        &self,
        route: &RouteStatus,
        url: &Url,
        address: IpAddr,
        must_serve: bool,
    ) -> Result<(), UrlProblem> {
        let start = Instant::now();
        let mut is_announced = false;
        loop {
            let problem = match get(url, address).await {
                Ok(response) => check_response(route, url, &response).err(),
                Err(error) if error.is_timeout() && !error.is_connect() => Some(UrlProblem::Hangs),
                // Without a certificate, the gateway may refuse the handshake.
                Err(_) if let Some(problem) = certificate_problem(route) => return Err(problem),
                Err(_) => Some(UrlProblem::NoResponse(address)),
            };
            let Some(problem) = problem else { return Ok(()) };
            // An API may well reject this request.
            if matches!(problem, UrlProblem::BadRequest)
                || start.elapsed() > problem.patience().filter(|_| must_serve).unwrap_or(GATEWAY_TIMEOUT)
            {
                return Err(problem);
            }
            if start.elapsed() > MAX_RETRY_DELAY && !std::mem::replace(&mut is_announced, true) {
                (self.notify)(&format!("… waiting for {url}: {problem}"));
            }
            sleep((start.elapsed() / 10).clamp(RETRY_DELAY, MAX_RETRY_DELAY)).await;
        }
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

async fn resolve(host: &str) -> Option<IpAddr> {
    Some(timeout(DNS_TIMEOUT, lookup_host((host, 0))).await.ok()?.ok()?.next()?.ip())
}

/// Requests `url` from the gateway at `address`. A tenant controls the URL's DNS records and redirects, so neither is followed.
async fn get(url: &Url, address: IpAddr) -> reqwest::Result<reqwest::Response> {
    let client = reqwest::Client::builder()
        .resolve(url.host_str().unwrap_or_default(), SocketAddr::new(address, 0))
        .redirect(Policy::none())
        .no_proxy()
        // This machine need not trust the CA that the site's clients do.
        .tls_backend_preconfigured(unverified_config())
        .tls_info(true)
        .connect_timeout(GATEWAY_TIMEOUT / 3)
        .timeout(GATEWAY_TIMEOUT)
        .build()?;
    client.get(url.clone()).send().await
}

fn check_response(route: &RouteStatus, url: &Url, response: &reqwest::Response) -> Result<(), UrlProblem> {
    let proxy_status = response.headers().get("proxy-status").and_then(|value| value.to_str().ok());
    if proxy_status.is_some_and(|value| value.contains("error=destination_not_found")) {
        return Err(UrlProblem::NotLoaded("route"));
    }
    let served = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate);
    let expected = route.certificate.as_ref().and_then(|certificate| certificate.expires);
    if expected.is_some() && served.and_then(certificate_expiry) != expected {
        return Err(UrlProblem::NotLoaded("certificate"));
    }
    if response.status().is_server_error() {
        return Err(UrlProblem::ServerError(response.status()));
    }
    if response.status() == http::StatusCode::BAD_REQUEST {
        return Err(UrlProblem::BadRequest);
    }
    let location = response.headers().get(LOCATION).and_then(|value| url.join(value.to_str().ok()?).ok());
    // With a new cookie, the next request is another one.
    if response.status().is_redirection()
        && location.as_ref() == Some(url)
        && !response.headers().contains_key(SET_COOKIE)
    {
        return Err(UrlProblem::RedirectLoop);
    }
    Ok(())
}
