//! A client for pulling from registries, after the OCI distribution specification.
//!
//! The library `oci-client` reads manifests and tokens of any size into memory, so a registry could exhaust that.

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use icefield_api::RegistryLogin;
use icefield_cache::Hash;
use icefield_client::HttpOptions;
use icefield_spec::{ImageReference, StoredImage};
use reqwest::header::{ACCEPT, WWW_AUTHENTICATE};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::ImageSources;
use super::login::{self, LoginSecret};
use super::manifest::{Blobs, Descriptor, MAX_DOCUMENT_SIZE, store_image, verify};
use super::store::ImageStore;
use crate::command_error::CommandError;
use crate::connect;

/// The longest silence of a registry.
const PAUSE: Duration = Duration::from_secs(10);
/// The lowest speed in bytes per second, after the first half minute of a response.
const SLOWEST: u64 = 16 << 10;

const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
                         application/vnd.docker.distribution.manifest.list.v2+json, \
                         application/vnd.docker.distribution.manifest.v2+json";

/// Pulls an image, unless the one that its name stands for is here.
pub(super) fn pull(
    store: &ImageStore<'_>,
    reference: &ImageReference,
    secret: Option<LoginSecret<'_>>,
    sources: &ImageSources<'_>,
) -> Result<StoredImage, CommandError> {
    let failed = |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot pull {reference}"), error);
    // A mirror does not have private images, and must not get their logins.
    let mirror = if secret.is_none() { sources.mirror } else { None };
    let base = Url::parse(&mirror.map_or_else(|| base_url(&reference.registry), str::to_owned))
        .map_err(|error| failed(&error).hint("the URL of a mirror begins with https:// or http://"))?;
    let host = if mirror.is_some() { base.authority() } else { &reference.registry };
    let login = login::find(host, secret, sources)?;
    let options = HttpOptions { redirects: true, connect: PAUSE, separate_connections: true, ..HttpOptions::default() };
    let mut registry = RegistryClient {
        runtime: connect::runtime()?,
        plain: icefield_client::Http::new(options, None).client(),
        // A machine without CAs can still use a registry of its own.
        tls: connect::public_http(options).map(|http| http.client()).map_err(|error| error.text()),
        base: format!("{}/v2/{}", base.as_str().trim_end_matches('/'), reference.repository),
        repository: reference.repository.clone(),
        login,
        authorization: Authorization::None,
    };
    let pulled = registry.resolve(reference).and_then(|(digest, known)| {
        store.image(&digest, || {
            sources.listener.note(&format!("pulling {reference} …"));
            let top = known.map_or_else(|| registry.manifest(&digest), Ok)?;
            verify(&digest, Hash::of(&top))?;
            store_image(store, &mut registry, &top)
        })
    });
    pulled.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => failed(&error).hint(format!(
            "check its name; for a private image, use `podman login {host}`, or credentials = secret(…)"
        )),
        io::ErrorKind::NotFound => failed(&error)
            .hint("for a file, write archive(\"FILE\"); for an image of your own Podman, \"localhost/NAME\""),
        _ => failed(&error),
    })
}

/// Returns the URL of a registry. Only one on this machine is spoken to without TLS.
fn base_url(registry: &str) -> String {
    let registry = if registry == ImageReference::DOCKER_HUB { "registry-1.docker.io" } else { registry };
    let plain = format!("http://{registry}");
    if Url::parse(&plain).is_ok_and(|url| is_local(&url)) { plain } else { format!("https://{registry}") }
}

fn is_local(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

enum Authorization {
    None,
    Login,
    Token(String),
}

struct RegistryClient {
    runtime: Runtime,
    plain: reqwest::Client,
    tls: Result<reqwest::Client, String>,
    /// The URL of the repository.
    base: String,
    repository: String,
    login: Option<RegistryLogin>,
    authorization: Authorization,
}

impl RegistryClient {
    /// Returns the digest that a name stands for, and the manifest if that had to be read for it.
    fn resolve(&mut self, reference: &ImageReference) -> io::Result<(String, Option<Vec<u8>>)> {
        if let Some(digest) = &reference.digest {
            return Ok((digest.clone(), None));
        }
        // Docker Hub does not count this request against its limit of pulls.
        let answer = self.ask(Method::HEAD, &format!("manifests/{}", reference.tag))?;
        let digest = answer.headers().get("docker-content-digest").and_then(|value| value.to_str().ok());
        match digest.filter(|digest| ImageReference::is_digest(digest)) {
            Some(digest) => Ok((digest.to_owned(), None)),
            None => self.manifest(&reference.tag).map(|top| (super::manifest::digest_of(Hash::of(&top)), Some(top))),
        }
    }

    /// Sends a request, and repeats it once if the registry wants a login or a new token.
    fn ask(&mut self, method: Method, path: &str) -> io::Result<Response> {
        let url = Url::parse(&format!("{}/{path}", self.base)).map_err(io::Error::other)?;
        let send = |registry: &Self| {
            let request = registry.request(method.clone(), &url)?.header(ACCEPT, MANIFESTS);
            registry.send(match &registry.authorization {
                Authorization::None => request,
                Authorization::Login => registry.with_login(request, &url),
                Authorization::Token(token) => request.bearer_auth(token),
            })
        };
        let mut answer = send(self)?;
        // A host that the registry has redirected to must not decide where the login goes.
        if answer.status() == StatusCode::UNAUTHORIZED && answer.url().origin() == url.origin() {
            let challenge = answer.headers().get(WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
            self.authorization = self.authorize(challenge.unwrap_or_default())?;
            answer = send(self)?;
        }
        successful(answer)
    }

    fn authorize(&self, challenge: &str) -> io::Result<Authorization> {
        let Some(realm) = parameter(challenge, "realm") else {
            return Ok(Authorization::Login);
        };
        if !challenge.to_ascii_lowercase().starts_with("bearer ") {
            return Ok(Authorization::Login);
        }
        let mut url = Url::parse(realm).map_err(io::Error::other)?;
        url.query_pairs_mut()
            .extend_pairs(parameter(challenge, "service").map(|service| ("service", service)))
            .append_pair("scope", &format!("repository:{}:pull", self.repository));
        let answer = successful(self.send(self.with_login(self.request(Method::GET, &url)?, &url))?)?;
        let mut text = Vec::new();
        self.read(answer, MAX_DOCUMENT_SIZE, &mut text)?;
        let answer: serde_json::Value = serde_json::from_slice(&text)?;
        let token = answer["token"].as_str().or(answer["access_token"].as_str());
        token
            .map(|token| Authorization::Token(token.to_owned()))
            .ok_or_else(|| io::Error::other("the registry gives no token"))
    }

    /// Adds the login to a request, unless others could read it on the way.
    fn with_login(&self, request: RequestBuilder, url: &Url) -> RequestBuilder {
        let login = if url.scheme() == "https" || is_local(url) { self.login.as_ref() } else { None };
        match login.and_then(|login| login.auth.text()?.split_once(':')) {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }

    fn request(&self, method: Method, url: &Url) -> io::Result<RequestBuilder> {
        // A registry with TLS cannot send this client to an address without it.
        let is_plain = url.scheme() == "http" && self.base.starts_with("http:");
        let client =
            if is_plain { &self.plain } else { self.tls.as_ref().map_err(|error| io::Error::other(error.clone()))? };
        Ok(client.request(method, url.clone()))
    }

    fn send(&self, request: RequestBuilder) -> io::Result<Response> {
        let sent = self.runtime.block_on(async { timeout(PAUSE, request.send()).await });
        sent.map_err(|_| silence())?.map_err(unreachable)
    }

    /// Reads the body of a response, of at most `largest` bytes.
    fn read(&self, mut answer: Response, largest: u64, to: &mut impl Write) -> io::Result<()> {
        self.runtime.block_on(async {
            let started = tokio::time::Instant::now();
            let mut size = 0;
            while let Some(piece) = timeout(PAUSE, answer.chunk()).await.map_err(|_| silence())?.map_err(unreachable)? {
                size += piece.len() as u64;
                if size > largest {
                    return Err(io::Error::other(format!(
                        "the registry sends more than the {largest} bytes that it may"
                    )));
                }
                if size < started.elapsed().as_secs().saturating_sub(30) * SLOWEST {
                    return Err(io::Error::other(format!(
                        "the registry sends less than {} KiB a second",
                        SLOWEST >> 10
                    )));
                }
                to.write_all(&piece)?;
            }
            Ok(())
        })
    }
}

impl Blobs for RegistryClient {
    fn manifest(&mut self, name: &str) -> io::Result<Vec<u8>> {
        let answer = self.ask(Method::GET, &format!("manifests/{name}"))?;
        let mut text = Vec::new();
        self.read(answer, MAX_DOCUMENT_SIZE, &mut text).map(|()| text)
    }

    fn copy(&mut self, blob: &Descriptor, to: &Path) -> io::Result<()> {
        let answer = self.ask(Method::GET, &format!("blobs/{}", blob.digest))?;
        self.read(answer, blob.size, &mut File::create_new(to)?)
    }
}

fn successful(answer: Response) -> io::Result<Response> {
    match answer.status() {
        status if status.is_success() => Ok(answer),
        StatusCode::NOT_FOUND => Err(io::Error::new(io::ErrorKind::NotFound, "the registry does not have it")),
        // Many registries say the same about an image that does not exist.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, "the registry refuses it, or does not have it"))
        }
        status => Err(io::Error::other(format!("the registry answers {status}"))),
    }
}

fn silence() -> io::Error {
    io::Error::other(format!("the registry has sent nothing for {} seconds", PAUSE.as_secs()))
}

fn unreachable(error: reqwest::Error) -> io::Error {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    io::Error::other(format!("the connection to the registry fails: {}", causes.last().unwrap_or(&error)))
}

/// Returns a parameter of a challenge such as `Bearer realm="https://a/token",service="b"`.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = challenge.split_once(&format!("{name}=\""))?;
    rest.split_once('"').map(|(value, _)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registry_on_this_machine_needs_no_tls() {
        assert_eq!(base_url("docker.io"), "https://registry-1.docker.io");
        for registry in ["localhost:5000", "127.0.0.1:5000", "[::1]:5000"] {
            assert_eq!(base_url(registry), format!("http://{registry}"));
        }
        for registry in ["localhost.evil.org", "127.0.0.1.evil.org:80", "10.0.0.1:5000"] {
            assert_eq!(base_url(registry), format!("https://{registry}"));
        }
    }
}
