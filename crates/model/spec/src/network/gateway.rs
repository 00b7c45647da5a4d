//! Gateways: ingress for traffic from outside the cluster.
//!
//! A gateway is a daemon whose program is [`crate::Run::Gateway`]. Its routes are not part of its unit, so changing them restarts
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Acme, Backend, Bytes, Cpu, FloatingIp, Health, IpRange, Millis, Name, Port, Probe, Route, Run, SecretName, Service,
    ServiceName, Spec, StreamRoute, Unit,
};

/// The routes and certificates of a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// The HTTP routes. The most specific match wins, so order does not matter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The domain below which each application gets a host name. It makes this the shared gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain: Option<String>,
    /// The routes for TCP and UDP, by the name of the gateway's port.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub streams: BTreeMap<Name, StreamRoute>,
    /// The source of the certificates for the port [`Self::HTTPS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<GatewayTls>,
    /// True if requests without TLS are served although there is [`Self::tls`]. Otherwise they are redirected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_http: bool,
    /// The load balancers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are trusted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<IpRange>,
    /// The address that follows a healthy replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_ip: Option<FloatingIp>,
    /// The connection limit per replica. A single client may use a quarter of it.
    pub connections: u32,
    /// The time after which a client's connection without a request is closed. Defaults to one minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<Millis>,
    /// The time for which a client may stop reading a response. Defaults to ten minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub send_timeout: Option<Millis>,
    /// True to write an access log.
    pub access_log: bool,
}

/// The source of a gateway's certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum GatewayTls {
    /// The leader obtains and renews certificates through ACME.
    Acme(Acme),
    /// Each secret has a chain of certificates and its private key, as PEM.
    Secrets {
        /// The secrets that hold the TLS certificates and keys.
        secrets: Vec<SecretName>,
    },
    /// Each replica generates a self-signed certificate.
    SelfSigned {},
}

impl Gateway {
    /// The name of the port for HTTP without TLS.
    pub const HTTP: &str = "http";
    /// The name of the port for HTTP with TLS.
    pub const HTTPS: &str = "https";
    /// The default of [`Self::idle_timeout`].
    pub const IDLE_TIMEOUT: Millis = Millis::new(60_000);
    /// The default of [`Self::send_timeout`].
    pub const SEND_TIMEOUT: Millis = Millis::new(600_000);
    /// The default of [`Self::connections`].
    pub const DEFAULT_MAX_CONNECTIONS: u32 = 5_000;
    /// The maximum number of routes of one gateway.
    pub const MAX_ROUTES: usize = 1_000;

    /// Returns the backends of all routes.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        let streams = self.streams.values().flat_map(|stream| &stream.to);
        self.routes.iter().flat_map(Route::backends).chain(streams)
    }

    pub(crate) fn backends_mut(&mut self) -> impl Iterator<Item = &mut Backend> {
        let streams = self.streams.values_mut().flat_map(|stream| &mut stream.to);
        self.routes.iter_mut().flat_map(Route::backends_mut).chain(streams)
    }

    /// True if it has HTTP routes, or a domain for those of services.
    pub const fn serves_http(&self) -> bool {
        !self.routes.is_empty() || self.domain.is_some()
    }

    /// Returns the upstream services.
    pub fn services(&self) -> BTreeSet<&ServiceName> {
        self.backends().map(|backend| &backend.service).collect()
    }

    /// Returns the host names of the routes. Some may begin with `*.`.
    pub fn hosts(&self) -> BTreeSet<&str> {
        self.routes.iter().map(|route| route.host.as_str()).filter(|host| !host.is_empty()).collect()
    }

    /// Returns the secrets that the spec refers to.
    pub fn secret_names(&self) -> BTreeSet<SecretName> {
        let mut names = self.proxy_secret_names();
        names.extend(self.floating_ip.iter().flat_map(|floating| floating.secret_env.values().cloned()));
        names
    }

    /// Returns the secrets that the proxy needs. It faces the internet, so it does not get the hook's cloud credentials.
    pub fn proxy_secret_names(&self) -> BTreeSet<SecretName> {
        let certificates = match &self.tls {
            Some(GatewayTls::Secrets { secrets }) => secrets.as_slice(),
            _ => &[],
        };
        let users = self.routes.iter().filter_map(Route::secret);
        certificates.iter().chain(users).cloned().collect()
    }

    /// Returns the ACME settings, if a CA issues the certificates.
    pub const fn acme(&self) -> Option<&Acme> {
        if let Some(GatewayTls::Acme(acme)) = &self.tls { Some(acme) } else { None }
    }
}

impl Default for Gateway {
    fn default() -> Self {
        Self {
            routes: Vec::new(),
            domain: None,
            streams: BTreeMap::new(),
            tls: None,
            allow_http: false,
            floating_ip: None,
            trusted_proxies: Vec::new(),
            connections: Self::DEFAULT_MAX_CONNECTIONS,
            idle_timeout: None,
            send_timeout: None,
            access_log: true,
        }
    }
}

impl Spec {
    /// Returns a gateway with its effective routes; see [`crate::Ingress`].
    pub fn gateway(&self, name: &ServiceName) -> Option<&Arc<Gateway>> {
        let declared = self.services.get(name)?.gateway.as_ref()?;
        Some(self.ingress.gateways.get(name).unwrap_or(declared))
    }

    /// Returns all gateways with their effective routes.
    pub fn gateways(&self) -> impl Iterator<Item = (&ServiceName, &Gateway)> {
        self.declared_gateways().filter_map(|(name, _)| Some((name, &**self.gateway(name)?)))
    }

    /// Returns all gateways with only the routes that they declare themselves.
    pub fn declared_gateways(&self) -> impl Iterator<Item = (&ServiceName, &Gateway)> {
        self.services.iter().filter_map(|(name, service)| Some((name, service.gateway.as_deref()?)))
    }

    /// Adds a gateway for `*.localhost` to the fleet of a developer's cluster, if its services have routes but it has no gateway.
    pub fn add_local_gateway(&mut self) {
        /// Not 8080, which applications often publish themselves.
        const PORT: u16 = 7780;
        let has_routes = self.services.values().any(|service| service.routes.iter().any(|routes| !routes.is_empty()));
        if !has_routes || self.services.values().any(|service| service.gateway.is_some()) {
            return;
        }
        let [name, port] = ["dev-gateway", Gateway::HTTP].map(|name| Name::new(name).expect("these are valid names"));
        let unit = Unit {
            ports: [(port.clone(), Port::Fixed(PORT))].into(),
            health: Some(Health::new(Probe::Tcp { port })),
            ..Unit::new(Run::Gateway {}, Cpu::from_millis(10), Bytes::new(128 << 20))
        };
        let gateway = Gateway { domain: Some("localhost".to_owned()), ..Gateway::default() };
        let service = Service { daemon: true, gateway: Some(Arc::new(gateway)), ..Service::new(0, unit) };
        self.services.entry(ServiceName::new(None, &name)).or_insert(service);
    }

    /// Adapts the gateways to a cluster on a developer's machine, which has no root and which Let's Encrypt cannot reach. Ports below
    /// 1024 rise by 8000, floating IPs are dropped, and certificates from Let's Encrypt become self-signed ones.
    pub fn make_gateways_local(&mut self) {
        for service in self.services.values_mut() {
            let Some(gateway) = &mut service.gateway else { continue };
            if matches!(&gateway.tls, Some(GatewayTls::Acme(acme)) if acme.directory == Acme::LETS_ENCRYPT) {
                Arc::make_mut(gateway).tls = Some(GatewayTls::SelfSigned {});
            }
            Arc::make_mut(gateway).floating_ip = None;
            for port in service.unit.ports.values_mut() {
                if let Port::Fixed(number @ ..1024) | Port::Tcp(number @ ..1024) | Port::Udp(number @ ..1024) = port {
                    *number += 8_000;
                }
            }
        }
    }
}
