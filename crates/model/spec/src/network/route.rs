//! The routes of gateways.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use ipnet::IpNet as IpRange;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Gateway, Millis, Name, SecretName, ServiceName};

/// An HTTP route for a host and path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// A lowercase host name, a `*.` wildcard for one label, or empty: any host on a gateway, the application's own on a service.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// An exact path, or a prefix if it ends in `/*`.
    pub path: String,
    /// The action for matching requests.
    pub to: RouteAction,
    /// A path prefix to strip before forwarding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strip: Option<String>,
    /// True if the upstream speaks cleartext HTTP/2 (h2c). gRPC always uses it, and upgrades never do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub http2: bool,
    /// Headers to set in requests. An empty value removes the header.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub request_headers: BTreeMap<String, String>,
    /// Headers to set in responses. An empty value removes the header.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
    /// The maximum request body size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body: Option<Bytes>,
    /// The timeout for response headers, measured from the last request data. Defaults to one minute, and to none for gRPC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    /// The rate limit per client and gateway replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
    /// The client IP allowlist and denylist.
    #[serde(default, skip_serializing_if = "IpRules::is_open")]
    pub clients: IpRules,
    /// Client authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<RouteAuth>,
    /// True to compress text responses for clients that accept gzip.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// The response while no replica can be reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Page>,
    /// Session affinity: keeps each client on one replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sticky: Option<Sticky>,
}

/// The way in which a sticky route recognizes a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Sticky {
    /// A cookie that the gateway sets. The client stays for as long as its replica is healthy.
    Cookie,
    /// A consistent hash of the client's address. A new replica takes its share of the clients.
    Ip,
}

/// The action of a [`Route`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum RouteAction {
    /// Proxies to one of these backends.
    Forward(Vec<Backend>),
    /// A redirect.
    Redirect {
        /// The target. One without a path gets the path and the query of the request.
        url: String,
        /// The status: 301, 302, 303, 307 or 308.
        status: u16,
    },
    /// A fixed page.
    Page(Page),
}

/// An upstream service and port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// The upstream service.
    pub service: ServiceName,
    /// The port; see [`Self::port_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<Name>,
    /// Its share of the traffic, relative to the route's other services that have a healthy replica.
    pub weight: u16,
}

/// A fixed response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Page {
    /// The HTTP status code.
    pub status: u16,
    /// The body. It is HTML if it begins with `<`, and otherwise plain text.
    pub text: String,
}

/// A rate limit of requests per period. A client may use them all in one burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// The number of requests.
    pub requests: u32,
    /// The rate limit window.
    pub per: Millis,
}

/// An allowlist and a denylist of client addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IpRules {
    /// The only ranges that are served; all if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    pub allow: Option<Vec<IpRange>>,
    /// The denied ranges, which take precedence over allowed ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub deny: Vec<IpRange>,
}

/// The authentication method of a route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum RouteAuth {
    /// HTTP's basic authentication (RFC 7617).
    Basic {
        /// The secret with a line `USER:PASSWORD` for each user.
        secret: SecretName,
    },
    /// Forward auth: a service receives each request's headers first. Any response other than 2xx is returned to the client.
    Forward {
        /// The service that authorizes each request.
        to: Backend,
        /// The path of the auth request.
        path: String,
        /// The headers of its response that are added to the request. Clients cannot set them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        headers: Vec<String>,
    },
}

/// A TCP or UDP route for one port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamRoute {
    /// The backends.
    pub to: Vec<Backend>,
    /// The client IP allowlist and denylist.
    #[serde(default, skip_serializing_if = "IpRules::is_open")]
    pub clients: IpRules,
}

impl Route {
    /// The default of [`Self::timeout`].
    pub const TIMEOUT: Millis = Millis::new(60_000);

    /// Creates a route without options. `pattern` is `HOST`, `HOST/PATH` or `/PATH`.
    pub fn new(pattern: &str, to: RouteAction) -> Self {
        let (host, path) = pattern.find('/').map_or((pattern, "/*"), |at| pattern.split_at(at));
        Self {
            host: if host == "*" { String::new() } else { host.to_ascii_lowercase() },
            path: path.into(),
            to,
            strip: None,
            http2: false,
            request_headers: BTreeMap::new(),
            response_headers: BTreeMap::new(),
            max_body: None,
            timeout: None,
            rate_limit: None,
            clients: IpRules::default(),
            auth: None,
            compress: false,
            fallback: None,
            sticky: None,
        }
    }

    /// Returns the route pattern: the host followed by the path.
    pub fn pattern(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    /// True if the route requires a login or an allowed address.
    pub const fn is_restricted(&self) -> bool {
        self.auth.is_some() || self.clients.allow.is_some()
    }

    /// True if the route matches `path`.
    pub fn covers(&self, path: &str) -> bool {
        covers(&self.path, path)
    }

    /// Returns the route's backends, including the forward auth service.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        let own = if let RouteAction::Forward(backends) = &self.to { backends.as_slice() } else { &[] };
        let auth = if let Some(RouteAuth::Forward { to, .. }) = &self.auth { Some(to) } else { None };
        own.iter().chain(auth)
    }

    pub(crate) fn backends_mut(&mut self) -> impl Iterator<Item = &mut Backend> {
        let own = if let RouteAction::Forward(backends) = &mut self.to { Some(backends) } else { None };
        let auth = if let Some(RouteAuth::Forward { to, .. }) = &mut self.auth { Some(to) } else { None };
        own.into_iter().flatten().chain(auth)
    }

    /// Returns the secret with the users for basic authentication.
    pub const fn secret(&self) -> Option<&SecretName> {
        if let Some(RouteAuth::Basic { secret }) = &self.auth { Some(secret) } else { None }
    }
}

/// True if `pattern`, in the syntax of [`Route::path`], matches `path`.
pub(crate) fn covers(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix("/*") {
        Some(prefix) => path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        None => path == pattern,
    }
}

impl Backend {
    /// Creates a backend for the default port of `service`.
    pub const fn of(service: ServiceName) -> Self {
        Self { service, port: None, weight: 1 }
    }

    /// Returns the entry of `ports` that is meant: the named one, else `http`, else the only one.
    pub fn port_of<'p, T>(&self, ports: &'p BTreeMap<Name, T>) -> Option<&'p T> {
        ports.get(self.port_name(ports)?)
    }

    /// Returns the name of the port that [`Self::port_of`] selects.
    pub fn port_name<'p, T>(&self, ports: &'p BTreeMap<Name, T>) -> Option<&'p Name> {
        let named = ports.get_key_value(self.port.as_ref().map_or(Gateway::HTTP, Name::as_str)).map(|(name, _)| name);
        if self.port.is_none() && ports.len() == 1 { named.or_else(|| ports.keys().next()) } else { named }
    }
}

impl IpRules {
    /// True if there is no rule.
    pub const fn is_open(&self) -> bool {
        self.allow.is_none() && self.deny.is_empty()
    }

    /// True if a client with this address is served.
    pub fn admit(&self, address: IpAddr) -> bool {
        let has = |ranges: &Vec<IpRange>| ranges.iter().any(|range| range.contains(&address));
        !has(&self.deny) && self.allow.as_ref().is_none_or(has)
    }
}
