//! The routes of gateways.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use ipnet::IpNet as IpRange;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Gateway, Millis, Name, ServiceName};

/// The treatment of the HTTP requests for a host and a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// A host name in small letters, `*.` and a name for one more label, or nothing for any host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// One path. With `/*` at its end, it is the path before that and everything below it.
    pub path: String,
    /// The source of the answer.
    pub to: RouteAction,
    /// The beginning of the path that the service does not get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strip: Option<String>,
    /// True if the service speaks HTTP/2 without TLS. Calls of gRPC use that anyway, and WebSockets never.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub http2: bool,
    /// Headers to set in requests. An empty value removes the header.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub request_headers: BTreeMap<String, String>,
    /// Headers to set in answers. An empty value removes the header.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub response_headers: BTreeMap<String, String>,
    /// The largest body of a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body: Option<Bytes>,
    /// The longest wait for the beginning of an answer, once the request has stopped arriving. By default a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    /// The most requests of one client at one replica of the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_limit: Option<RateLimit>,
    /// The addresses of the clients that are served.
    #[serde(default, skip_serializing_if = "IpRules::is_open")]
    pub clients: IpRules,
    /// The check of the client's identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<RouteAuth>,
    /// True if texts are compressed for clients that accept gzip.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// The answer while no replica can be reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Page>,
}

/// The source of the answers of a [`Route`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum RouteAction {
    /// A replica of one of these services.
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

/// A port of a service that gets traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// The service.
    pub service: ServiceName,
    /// The port; see [`Self::port_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<Name>,
    /// Its share of the traffic, relative to the route's other services that have a healthy replica.
    pub weight: u16,
}

/// A fixed answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Page {
    /// The status.
    pub status: u16,
    /// The body. It is HTML if it begins with `<`, and otherwise plain text.
    pub text: String,
}

/// A number of requests in a time. A client may send all of them at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// The number.
    pub requests: u32,
    /// The time.
    pub per: Millis,
}

/// Rules for the addresses of clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IpRules {
    /// The only ranges that are served; all if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    pub allow: Option<Vec<IpRange>>,
    /// The ranges that are refused, even within an allowed one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub deny: Vec<IpRange>,
}

/// The check of a client's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum RouteAuth {
    /// HTTP's basic authentication (RFC 7617).
    Basic {
        /// The secret with a line `USER:PASSWORD` for each user.
        secret: Name,
    },
    /// A service gets the headers of each request first. Unless it answers with 2xx, the client gets its answer.
    Forward {
        /// The service.
        to: Backend,
        /// The path that is asked for.
        path: String,
        /// The headers of its answer that are added to the request. Clients cannot set them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        headers: Vec<String>,
    },
}

/// The treatment of the TCP connections or UDP packets at one port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamRoute {
    /// The services that get them.
    pub to: Vec<Backend>,
    /// The addresses of the clients that are served.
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
        }
    }

    /// Returns the host and the path as one text.
    pub fn pattern(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    /// True if the route is for `path`.
    pub fn covers(&self, path: &str) -> bool {
        covers(&self.path, path)
    }

    /// Returns the ports of services that requests go to, also for authentication.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        let own = if let RouteAction::Forward(backends) = &self.to { backends.as_slice() } else { &[] };
        let auth = if let Some(RouteAuth::Forward { to, .. }) = &self.auth { Some(to) } else { None };
        own.iter().chain(auth)
    }
}

/// True if `pattern`, which is written like [`Route::path`], stands for `path`.
pub(crate) fn covers(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix("/*") {
        Some(prefix) => path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        None => path == pattern,
    }
}

impl Backend {
    /// Returns the entry of `ports` that is meant: the named one, else `http`, else the only one.
    pub fn port_of<'p, T>(&self, ports: &'p BTreeMap<Name, T>) -> Option<&'p T> {
        ports.get(self.port_name(ports)?)
    }

    /// Returns the name of that entry.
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
