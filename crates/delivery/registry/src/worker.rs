//! The worker process, which alone talks to the registry.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use icefield_api::RegistryLogin;
use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation, manifest};
use serde::{Deserialize, Serialize};

use crate::{Endpoint, RegistryError};

/// The hidden subcommand that must call [`worker_main`].
pub const WORKER_SUBCOMMAND: &str = "registry-worker";

pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The lowest average rate of a download, after [`GRACE_PERIOD`].
pub(crate) const MIN_BYTES_PER_SECOND: u64 = 16 << 10;
const GRACE_PERIOD: Duration = Duration::from_secs(30);

const MANIFEST_TYPES: [&str; 4] = [
    manifest::OCI_IMAGE_INDEX_MEDIA_TYPE,
    manifest::OCI_IMAGE_MEDIA_TYPE,
    manifest::IMAGE_MANIFEST_LIST_MEDIA_TYPE,
    manifest::IMAGE_MANIFEST_MEDIA_TYPE,
];

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) endpoint: Endpoint,
    pub(crate) repository: String,
    pub(crate) login: Option<RegistryLogin>,
    pub(crate) operation: Operation,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Operation {
    Resolve { tag: String },
    Manifest { digest: String, max_size: u64 },
    // Serde rejects a `PathBuf` that is not UTF-8.
    Download { digest: String, max_size: u64, path: OsString },
}

/// The result of an [`Operation`]. It is untagged, because the caller knows which type to expect.
#[derive(Serialize)]
#[serde(untagged)]
enum Response {
    Digest(String),
    Manifest(Vec<u8>),
    Downloaded,
}

/// Runs the worker: reads a request from `input`, performs it, and writes the result to `output`.
///
/// # Errors
/// The process cannot be set up, or its pipes fail. A registry's errors are part of the result.
pub fn worker_main(input: impl Read, mut output: impl Write) -> io::Result<()> {
    // A download uses too little CPU time for that limit to stop an orphaned worker.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // This fails only if a provider is already installed.
    #[expect(deprecated, reason = "see `icefield_pki::provider`")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let request: Request = serde_json::from_reader(input)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(request.perform());
    // Dropping the runtime would wait for a DNS lookup that has timed out.
    runtime.shutdown_background();
    serde_json::to_writer(&mut output, &result)?;
    output.flush()
}

impl Request {
    async fn perform(self) -> Result<Response, RegistryError> {
        let client = Client::try_from(self.client_config(|name| std::env::var(name).ok()))?;
        let auth = match self.login.as_ref().and_then(|login| login.auth.text()?.split_once(':')) {
            Some((user, password)) => RegistryAuth::Basic(user.to_owned(), password.to_owned()),
            None => RegistryAuth::Anonymous,
        };
        let image = match &self.operation {
            Operation::Resolve { tag } => Reference::with_tag(self.endpoint.location, self.repository, tag.clone()),
            Operation::Manifest { digest, .. } | Operation::Download { digest, .. } => {
                Reference::with_digest(self.endpoint.location, self.repository, digest.clone())
            }
        };
        // The library's implicit authentication would swallow errors.
        let token = client.auth(&image, &auth, RegistryOperation::Pull).await?;
        // The library panics on a token that is not a valid header value.
        if token.is_some_and(|token| token.contains(char::is_control)) {
            return Err(RegistryError::protocol(&"the bearer token contains control characters"));
        }
        match self.operation {
            Operation::Resolve { .. } => Ok(Response::Digest(client.fetch_manifest_digest(&image, &auth).await?)),
            Operation::Manifest { max_size, .. } => {
                let (manifest, _) = client.pull_manifest_raw(&image, &auth, &MANIFEST_TYPES).await?;
                check_progress(manifest.len() as u64, max_size, Duration::ZERO)?;
                Ok(Response::Manifest(manifest.into()))
            }
            Operation::Download { digest, max_size, path } => {
                let mut stream = client.pull_blob_stream(&image, digest.as_str()).await?.stream;
                let mut file = File::create_new(path)?;
                let started = Instant::now();
                let mut size = 0;
                while let Some(chunk) = stream.try_next().await? {
                    size += chunk.len() as u64;
                    check_progress(size, max_size, started.elapsed())?;
                    file.write_all(&chunk)?;
                }
                Ok(Response::Downloaded)
            }
        }
    }

    fn client_config(&self, environment: impl Fn(&str) -> Option<String>) -> ClientConfig {
        // oci-client sends the password to any token realm, even over plain HTTP, and has no HTTPS-only option. So plain HTTP goes
        // to a proxy on port 0, where nothing can listen, except for these hosts.
        let plain_http_hosts = match (self.endpoint.tls, &self.login) {
            (true, _) => None,
            (false, Some(_)) => Some("localhost,127.0.0.0/8,::1"),
            (false, None) => Some("*,0.0.0.0/0,::/0"),
        };
        ClientConfig {
            protocol: if self.endpoint.tls { ClientProtocol::Https } else { ClientProtocol::Http },
            http_proxy: Some("http://127.0.0.1:0".to_owned()),
            https_proxy: self.endpoint.https_proxy(environment),
            // Both proxies share this list, so the hosts of `NO_PROXY` would get the password over plain HTTP if they were in it.
            no_proxy: plain_http_hosts.map(str::to_owned),
            connect_timeout: Some(IDLE_TIMEOUT),
            read_timeout: Some(IDLE_TIMEOUT),
            user_agent: concat!("icefield/", env!("CARGO_PKG_VERSION")),
            ..ClientConfig::default()
        }
    }
}

fn check_progress(size: u64, max_size: u64, elapsed: Duration) -> Result<(), RegistryError> {
    if size > max_size {
        return Err(RegistryError::TooLarge(max_size));
    }
    if size < elapsed.saturating_sub(GRACE_PERIOD).as_secs() * MIN_BYTES_PER_SECOND {
        return Err(RegistryError::TooSlow);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn https_proxy_is_used_and_no_proxy_allows_no_plain_http() {
        const PROXY: &str = "http://user:password@proxy:3128";
        for (url, expected) in [
            ("https://ghcr.io", Some(PROXY)),
            ("https://registry.corp.example:5000/hub", None),
            ("https://10.1.2.3", None),
            ("https://localhost:5000", None),
        ] {
            let operation = Operation::Resolve { tag: "latest".into() };
            let request = Request { endpoint: url.parse().unwrap(), repository: "app".into(), login: None, operation };
            let config = request.client_config(|name| match name {
                "HTTPS_PROXY" => Some(PROXY.into()),
                "no_proxy" => Some(".corp.example,10.0.0.0/8".into()),
                _ => None,
            });
            assert_eq!(config.https_proxy.as_deref(), expected, "{url}");
            assert_eq!(config.no_proxy, None);
        }
    }

    #[test]
    fn a_download_has_a_maximum_size_and_a_minimum_rate() {
        assert!(check_progress(10, 10, GRACE_PERIOD).is_ok());
        assert!(matches!(check_progress(11, 10, Duration::ZERO), Err(RegistryError::TooLarge(10))));
        assert!(matches!(check_progress(9, 10, GRACE_PERIOD * 2), Err(RegistryError::TooSlow)));
    }
}
