//! Gateways: ingress for traffic from outside the cluster.
//!
//! A gateway is a daemon whose program is [`crate::Run::Gateway`]. Its routes are not part of its unit, so changing them restarts
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Backend, IpRange, Name, Port, Route, RouteAction, RouteAuth, ServiceName, Spec, StreamRoute};

/// The routes and certificates of a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// The HTTP routes. The most specific match wins, so order does not matter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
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
    /// The connection limit per replica. A single client may use a quarter of it.
    pub connections: u32,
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
        secrets: Vec<Name>,
    },
    /// Each replica generates a self-signed certificate.
    SelfSigned {},
}

/// A certificate authority that speaks ACME (RFC 8555).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acme {
    /// The contact email of the ACME account.
    pub email: String,
    /// The URL of the CA's directory.
    pub directory: String,
    /// The challenge type.
    pub challenge: AcmeChallenge,
}

/// A way to prove control of a host name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AcmeChallenge {
    /// HTTP-01: a file on port 80.
    Http,
    /// TLS-ALPN-01: a certificate on port 443 (RFC 8737).
    TlsAlpn,
    /// DNS-01: a TXT record, which this command of the leader sets.
    Dns(Vec<String>),
}

impl Acme {
    /// The directory of Let's Encrypt.
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
    /// The name of the secret with the ACME accounts, and the name prefix of the certificate secrets.
    pub const SECRET: &str = "icefield-acme";
    /// The maximum number of host names of one gateway. All their certificates are one secret.
    pub const MAX_HOSTS: usize = 100;
}

impl Gateway {
    /// The name of the port for HTTP without TLS.
    pub const HTTP: &str = "http";
    /// The name of the port for HTTP with TLS.
    pub const HTTPS: &str = "https";
    /// The default of [`Self::connections`].
    pub const DEFAULT_MAX_CONNECTIONS: u32 = 5_000;
    /// The maximum number of routes of one gateway.
    pub const MAX_ROUTES: usize = 1_000;

    /// Returns the backends of all routes.
    pub fn backends(&self) -> impl Iterator<Item = &Backend> {
        let streams = self.streams.values().flat_map(|stream| &stream.to);
        self.routes.iter().flat_map(Route::backends).chain(streams)
    }

    pub(crate) fn backends_mut(&mut self) -> Vec<&mut Backend> {
        let mut all: Vec<&mut Backend> = self.streams.values_mut().flat_map(|stream| &mut stream.to).collect();
        for route in &mut self.routes {
            if let RouteAction::Forward(backends) = &mut route.to {
                all.extend(backends);
            }
            if let Some(RouteAuth::Forward { to, .. }) = &mut route.auth {
                all.push(to);
            }
        }
        all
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
    pub fn secret_names(&self) -> BTreeSet<Name> {
        let certificates = match &self.tls {
            Some(GatewayTls::Secrets { secrets }) => secrets.as_slice(),
            _ => &[],
        };
        let users = self.routes.iter().filter_map(|route| match &route.auth {
            Some(RouteAuth::Basic { secret }) => Some(secret),
            _ => None,
        });
        certificates.iter().chain(users).cloned().collect()
    }

    /// Returns the CA of the gateway `name`, and the secret with its [`crate::IssuedCertificates`].
    pub fn acme(&self, name: &ServiceName) -> Option<(&Acme, Name)> {
        let Some(GatewayTls::Acme(acme)) = &self.tls else { return None };
        Some((acme, Name::new(&format!("{}-{name}", Acme::SECRET)).ok()?))
    }
}

impl Default for Gateway {
    fn default() -> Self {
        Self {
            routes: Vec::new(),
            streams: BTreeMap::new(),
            tls: None,
            allow_http: false,
            trusted_proxies: Vec::new(),
            connections: Self::DEFAULT_MAX_CONNECTIONS,
            access_log: true,
        }
    }
}

impl Spec {
    /// Returns the services that are gateways.
    pub fn gateways(&self) -> impl Iterator<Item = (&ServiceName, &Gateway)> {
        self.services.iter().filter_map(|(name, service)| Some((name, service.gateway.as_deref()?)))
    }

    /// Adapts the gateways to a cluster on a developer's machine, which has no root and which Let's Encrypt cannot reach. Ports below
    /// 1024 rise by 8000, and certificates from Let's Encrypt become self-signed ones.
    pub fn make_gateways_local(&mut self) {
        for service in self.services.values_mut() {
            let Some(gateway) = &mut service.gateway else { continue };
            if matches!(&gateway.tls, Some(GatewayTls::Acme(acme)) if acme.directory == Acme::LETS_ENCRYPT) {
                Arc::make_mut(gateway).tls = Some(GatewayTls::SelfSigned {});
            }
            for port in service.unit.ports.values_mut() {
                if let Port::Fixed(number @ ..1024) | Port::Tcp(number @ ..1024) | Port::Udp(number @ ..1024) = port {
                    *number += 8_000;
                }
            }
        }
    }
}
