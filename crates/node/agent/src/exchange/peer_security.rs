use std::path::PathBuf;

use icefield_api::ClosurePeer;
use icefield_cache::{PathHash, Source};
use icefield_client::{Http, HttpOptions};
use icefield_nix::Sources;
use icefield_pki::ExpectedPeer;
use icefield_pki::public_config;
use icefield_spec::Name;

use crate::Security;

/// The credentials for connections to other nodes and caches, and from them to this node.
pub(super) struct PeerSecurity {
    security: Security,
    authorities: PathBuf,
}

/// Returns options that give each NAR its own connection.
fn separate_connections() -> HttpOptions {
    HttpOptions { separate_connections: true, ..HttpOptions::default() }
}

impl PeerSecurity {
    pub(super) const fn new(security: Security, authorities: PathBuf) -> Self {
        Self { security, authorities }
    }

    /// Returns the server-side authentication settings of `node`.
    pub(super) fn serving(&self, node: &Name) -> icefield_cache::Security {
        match &self.security {
            Security::Plain(token) => icefield_cache::Security::Local(token.of_node(node.as_str())),
            Security::Tls(keyring) => icefield_cache::Security::Members(keyring.clone()),
        }
    }

    /// Returns another node as a source of the closure whose first path has `hash`. Only that node is trusted at its address.
    pub(super) fn peer(&self, peer: &ClosurePeer, hash: PathHash) -> Option<Source> {
        let http = match &self.security {
            Security::Tls(keyring) if peer.url.starts_with("https://") => {
                Http::new(separate_connections(), Some(keyring.client_config(ExpectedPeer::Node(peer.node.clone()))))
            }
            Security::Plain(token) if peer.url.starts_with("http://") => {
                Http::local(separate_connections(), &token.of_node(peer.node.as_str()))
            }
            _ => {
                tracing::warn!(node = %peer.node, url = peer.url, "ignoring a peer: its URL scheme does not match the cluster's TLS mode");
                return None;
            }
        };
        Some(Source::peer(&peer.url, http, hash))
    }

    /// Returns the cluster's servers at these URLs as sources of packages.
    pub(super) fn servers(&self, urls: &[String]) -> Vec<Source> {
        let http = match &self.security {
            Security::Plain(token) => Http::local(separate_connections(), token),
            Security::Tls(keyring) => keyring.http(separate_connections(), ExpectedPeer::Server),
        };
        // Each server responds from its own disk.
        let source = |url: &String| Source::new(format!("{url}/v1/packages"), http.clone()).with_query("stale=true");
        urls.iter().map(source).collect()
    }

    /// Returns the binary caches that are queried on behalf of `nix`; see [`direct_url`].
    pub(super) fn upstreams(&self, sources: &Sources) -> Vec<Source> {
        let urls = sources.substituters.iter().filter_map(|url| direct_url(url));
        urls.filter_map(|url| Some(Source::new(url, self.upstream(url)?))).collect()
    }

    fn upstream(&self, url: &str) -> Option<Http> {
        let options = HttpOptions { redirects: true, ..separate_connections() };
        if url.starts_with("http://") {
            return Some(Http::new(options, None));
        }
        let text = std::fs::read_to_string(&self.authorities).map_err(|error| error.to_string());
        match text.and_then(|text| public_config(&text).map_err(|error| error.to_string())) {
            Ok(config) => Some(Http::new(options, Some(config))),
            Err(error) => {
                let authorities = self.authorities.display();
                tracing::warn!(url, %authorities, error, "skipping a binary cache: cannot read its CA certificates");
                None
            }
        }
    }
}

/// Returns the URL at which a cache can be queried directly; `None` if only `nix` supports it. The URL must begin with `http://` or
/// `https://`, and its only parameter may be the store directory.
pub(super) fn direct_url(url: &str) -> Option<&str> {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let usual = query.is_empty() || (query.starts_with("store=") && !query.contains('&'));
    (usual && (url.starts_with("http://") || url.starts_with("https://"))).then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_with_unsupported_urls_are_left_to_nix() {
        for (url, asked) in [
            ("https://cache.example", Some("https://cache.example")),
            ("http://10.0.0.1:7790/?store=/other/store", Some("http://10.0.0.1:7790/")),
            ("https://cache.example?priority=10", None),
            ("https://cache.example?store=/x&trusted=true", None),
            ("file:///var/cache", None),
            ("s3://bucket", None),
        ] {
            assert_eq!(direct_url(url), asked, "{url}");
        }
    }
}
