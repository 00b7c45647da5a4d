//! The routing table.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use hyper::header::{HeaderName, HeaderValue};
use icefield_spec::{Backend, Gateway, IpRules, ProxyConfig, Route, RouteAction, RouteAuth, ServiceName};
use tokio::sync::watch;

use crate::balancer::Balancer;
use crate::certificates::Certificates;
use crate::http::{Users, UsersBySecret, cookie_name};
use crate::limits::RateLimiter;
use crate::mesh::MeshTable;
use crate::on_demand::OnDemandBackend;
use crate::request_counts::RequestCounter;

/// An immutable snapshot of the routes and their upstream replicas.
pub(crate) struct Table {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) rates: Arc<RateLimiter>,
    /// The rules by [`Route::host`] without its `*`, those with the most specific path first.
    rules: HashMap<String, Vec<Arc<Rule>>>,
    /// The routes for TCP and UDP, by the name of their port.
    pub(crate) streams: HashMap<String, (IpRules, Balancer)>,
    /// The services and addresses of the mesh; empty for a gateway.
    pub(crate) mesh: MeshTable,
    /// The backends that scale to zero.
    pub(crate) on_demand: Vec<Arc<OnDemandBackend>>,
    /// True if the routes lead to more than one namespace.
    pub(crate) is_multi_tenant: bool,
}

/// A route with its references resolved.
pub(crate) struct Rule {
    pub(crate) route: Route,
    /// A hash of the host, the path and the rate limit, so that rate limit state survives a reload.
    pub(crate) key: u64,
    pub(crate) balancer: Balancer,
    /// The counters of the services that get a share of its requests.
    pub(crate) counters: Vec<Arc<RequestCounter>>,
    pub(crate) auth: Option<Auth>,
    /// True if any route to one of its services requires a login or an allowed address, which a smuggled request would bypass.
    pub(crate) has_restricted_backend: bool,
    /// The name of the cookie for sticky sessions.
    pub(crate) cookie_name: String,
    pub(crate) request_headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

/// A [`RouteAuth`] with its references resolved.
pub(crate) enum Auth {
    Basic(Arc<Users>),
    Forward { balancer: Balancer, path: String, headers: Vec<HeaderName> },
}

/// A shared handle to the current routing table.
#[derive(Clone)]
pub(crate) struct CurrentTable(watch::Sender<Arc<Table>>);

impl CurrentTable {
    pub(crate) fn new(table: Table) -> Self {
        Self(watch::Sender::new(Arc::new(table)))
    }

    pub(crate) fn get(&self) -> Arc<Table> {
        Arc::clone(&self.0.borrow())
    }

    pub(crate) fn set(&self, table: Table) {
        self.0.send_replace(Arc::new(table));
    }

    /// Subscribes to table updates.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Table>> {
        self.0.subscribe()
    }

    /// Waits for a routing table for which `find` returns `Some`.
    pub(crate) async fn until<T>(&self, find: impl Fn(&Table) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            if let Some(found) = find(&self.get()) {
                return found;
            }
            // This fails only without a sender, and `self` is one.
            let _ = changes.changed().await;
        }
    }
}

impl Table {
    /// Creates a table. `replicas` returns the healthy replicas of a backend.
    pub(crate) fn new(
        config: &ProxyConfig,
        users: &UsersBySecret,
        certificates: Arc<Certificates>,
        rates: Arc<RateLimiter>,
        mut replicas: impl FnMut(&Backend) -> Balancer,
    ) -> Self {
        let mut balancer = |to: &[Backend]| Balancer::weighted(to.iter().map(|to| (to.weight, replicas(to))));
        let mut rules: HashMap<String, Vec<Arc<Rule>>> = HashMap::new();
        let restricted = config.gateway.routes.iter().filter(|route| route.is_restricted());
        let restricted: HashSet<_> = restricted.flat_map(Route::backends).map(|to| &to.service).collect();
        for route in &config.gateway.routes {
            let auth = route.auth.as_ref().map(|auth| match auth {
                RouteAuth::Basic { secret } => Auth::Basic(users.get(secret).cloned().unwrap_or_default()),
                RouteAuth::Forward { to, path, headers } => Auth::Forward {
                    balancer: balancer(std::slice::from_ref(to)),
                    path: path.clone(),
                    headers: headers.iter().filter_map(|name| name.parse().ok()).collect(),
                },
            });
            let header = |(name, value): (&String, &String)| Some((name.parse().ok()?, value.parse().ok()?));
            let rate = route.rate_limit.map(|limit| (limit.requests, limit.per.get()));
            let backends = if let RouteAction::Forward(to) = &route.to { to.as_slice() } else { &[] };
            let rule = Rule {
                counters: backends
                    .iter()
                    .filter(|to| to.weight > 0)
                    .map(|to| RequestCounter::of(&to.service))
                    .collect(),
                route: route.clone(),
                key: BuildHasherDefault::<DefaultHasher>::new().hash_one((route.pattern(), rate)),
                balancer: if let RouteAction::Forward(to) = &route.to { balancer(to) } else { Balancer::default() },
                auth,
                has_restricted_backend: backends.iter().any(|to| restricted.contains(&to.service)),
                cookie_name: cookie_name(backends),
                request_headers: route.request_headers.iter().filter_map(header).collect(),
                response_headers: route.response_headers.iter().filter_map(header).collect(),
            };
            rules.entry(route.host.trim_start_matches('*').into()).or_default().push(Arc::new(rule));
        }
        for rules in rules.values_mut() {
            rules.sort_by_key(|rule| (rule.route.path.ends_with('*'), usize::MAX - rule.route.path.len()));
        }
        let namespaces: HashSet<_> = config.gateway.services().into_iter().map(ServiceName::namespace).collect();
        let streams = config.gateway.streams.iter();
        let streams =
            streams.map(|(port, route)| (port.to_string(), (route.clients.clone(), balancer(&route.to)))).collect();
        Self {
            gateway: Arc::clone(&config.gateway),
            certificates,
            rates,
            rules,
            streams,
            mesh: MeshTable::default(),
            on_demand: Vec::new(),
            is_multi_tenant: namespaces.len() > 1,
        }
    }

    /// Returns the most specific rule for a request: the host counts before the path. `host` is in lower case, without a port.
    pub(crate) fn find(&self, host: &str, path: &str) -> Option<&Arc<Rule>> {
        let domain = host.find('.').map(|dot| &host[dot..]);
        let mut rules = [Some(host), domain, Some("")].into_iter().filter_map(|key| self.rules.get(key?)).flatten();
        rules.find(|rule| rule.route.covers(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_tables_share_the_users_of_a_secret() {
        let route = |path: &str, secret: &str| Route {
            auth: Some(RouteAuth::Basic { secret: secret.parse().unwrap() }),
            ..Route::new(path, RouteAction::Forward(Vec::new()))
        };
        let routes = vec![route("/a", "staff"), route("/b", "staff"), route("/c", "guests"), route("/d", "deleted")];
        let config = ProxyConfig {
            gateway: Arc::new(Gateway { routes, ..Gateway::default() }),
            secrets: ["staff", "guests"].map(|name| (name.parse().unwrap(), format!("{name}:password"))).into(),
            ..ProxyConfig::default()
        };
        let users = Users::by_secret(&config);
        let [first, others @ ..] = ["/a", "/b", "/c", "/d"].map(|path| {
            let table = Table::new(&config, &users, Arc::default(), Arc::default(), |_| Balancer::default());
            let Some(Auth::Basic(own)) = &table.find("a.org", path).unwrap().auth else { panic!("{path} is open") };
            Arc::clone(own)
        });
        assert_eq!(others.map(|other| Arc::ptr_eq(&first, &other)), [true, false, false]);
    }

    #[test]
    fn the_most_specific_route_is_taken() {
        let patterns =
            ["/*", "/ping", "a.org", "a.org/api/*", "a.org/api/v2/*", "a.org/api", "*.a.org/x/*", "b.a.org/y"];
        let routes = patterns.map(|pattern| Route::new(pattern, RouteAction::Forward(Vec::new()))).into();
        let config =
            ProxyConfig { gateway: Arc::new(Gateway { routes, ..Gateway::default() }), ..ProxyConfig::default() };
        let table = Table::new(&config, &UsersBySecret::new(), Arc::default(), Arc::default(), |_| Balancer::default());
        for (host, path, pattern) in [
            ("a.org", "/ping", "a.org/*"),
            ("a.org", "/api", "a.org/api"),
            ("a.org", "/api/", "a.org/api/*"),
            ("a.org", "/apis", "a.org/*"),
            ("a.org", "/api/v2", "a.org/api/v2/*"),
            ("b.a.org", "/x/1", "*.a.org/x/*"),
            ("b.a.org", "/y", "b.a.org/y"),
            ("c.b.a.org", "/x/1", "/*"),
            ("other", "/ping", "/ping"),
        ] {
            assert_eq!(table.find(host, path).unwrap().route.pattern(), pattern, "{host}{path}");
        }
    }
}
