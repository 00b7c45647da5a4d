use std::str::FromStr;

use hyper_util::client::proxy::matcher::Matcher;
use icefield_spec::ImageReference;
use serde::{Deserialize, Serialize};
use url::{Host, Position, Url};

use crate::RegistryError;

/// A registry API endpoint. For a mirror, it is parsed from the URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub(crate) tls: bool,
    /// The URL between the scheme and `/v2/`. A mirror may have a path prefix.
    pub(crate) location: String,
}

impl Endpoint {
    /// Returns the endpoint for the registry in an image reference. It uses TLS unless it is on a loopback address.
    pub fn of_registry(registry: &str) -> Self {
        let location = if registry == ImageReference::DOCKER_HUB { "registry-1.docker.io" } else { registry };
        Self { tls: !is_loopback(location), location: location.to_owned() }
    }

    /// Returns the host, with its port if it has one.
    pub fn authority(&self) -> &str {
        self.location.split_once('/').map_or(&self.location, |(authority, _)| authority)
    }

    /// Returns the URL between the scheme and `/v2/`.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// True unless the endpoint speaks plain HTTP.
    pub const fn has_tls(&self) -> bool {
        self.tls
    }

    /// Returns the value of `HTTPS_PROXY`, unless the endpoint has no TLS, is on a loopback address, or is in `NO_PROXY`.
    pub(crate) fn https_proxy(&self, environment: impl Fn(&str) -> Option<String>) -> Option<String> {
        if !self.tls || is_loopback(&self.location) {
            return None;
        }
        let first = |names: [&str; 2]| names.into_iter().filter_map(&environment).find(|value| !value.is_empty());
        let proxy = first(["HTTPS_PROXY", "https_proxy"])?;
        let exceptions = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        let matcher = Matcher::builder().https(proxy.clone()).no(exceptions).build_lossy();
        let uri = format!("https://{}", self.location).parse().ok()?;
        matcher.intercept(&uri).is_some().then_some(proxy)
    }

    /// True if the connection uses TLS or a loopback address.
    pub(crate) fn is_confidential(&self) -> bool {
        self.tls || is_loopback(&self.location)
    }
}

impl FromStr for Endpoint {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self {
                tls: url.scheme() == "https",
                location: url[Position::BeforeUsername..Position::AfterPath].trim_end_matches('/').to_owned(),
            }),
            _ => Err(RegistryError::InvalidUrl(text.to_owned())),
        }
    }
}

fn is_loopback(location: &str) -> bool {
    Url::parse(&format!("http://{location}")).is_ok_and(|url| match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_registry_needs_no_tls() {
        let endpoint = |tls, location: &str| Endpoint { tls, location: location.to_owned() };
        assert_eq!(Endpoint::of_registry("docker.io"), endpoint(true, "registry-1.docker.io"));
        for registry in ["localhost:5000", "127.0.0.1:5000", "[::1]:5000"] {
            assert_eq!(Endpoint::of_registry(registry), endpoint(false, registry));
        }
        for registry in ["localhost.evil.org", "127.0.0.1.evil.org:80", "10.0.0.1:5000"] {
            assert_eq!(Endpoint::of_registry(registry), endpoint(true, registry));
        }
    }

    #[test]
    fn a_mirror_keeps_its_scheme_and_path() {
        let mirror: Endpoint = "http://10.0.0.1:5000/hub/".parse().unwrap();
        assert_eq!(mirror.location, "10.0.0.1:5000/hub");
        assert_eq!(mirror.authority(), "10.0.0.1:5000");
        assert!(!mirror.is_confidential());
        assert!("mirror.example:5000".parse::<Endpoint>().is_err());
    }
}
