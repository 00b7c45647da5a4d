//! Requests to a cluster with mTLS.

use std::path::Path;
use std::time::Duration;

use icefield_client::{Http, HttpOptions, IdentityDirectory, Keyring};
pub(crate) use icefield_lab::cluster::{LocalCluster, wait_for};
use icefield_pki::ExpectedPeer;

/// Sends a GET request, with a token if there is one. Returns the status and the body of the response, or 0 and the
/// reason why there is none.
pub(crate) fn fetch(http: &Http, url: &str, token: Option<&str>) -> (u16, String) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut request = http.client().get(url).timeout(Duration::from_secs(20));
        if let Some(token) = token {
            request = request.bearer_auth(token);
        }
        match request.send().await {
            Ok(answer) => (answer.status().as_u16(), answer.text().await.unwrap_or_default()),
            Err(error) => (0, format!("{error:?}")),
        }
    })
}

/// Sends a request with a body, and with the certificate in a machine's directory. Returns the status.
pub(crate) fn send_as(directory: &Path, method: &str, url: &str, body: &'static str) -> u16 {
    let keyring = Keyring::new(IdentityDirectory::new(directory).load().unwrap().unwrap());
    let http = keyring.http(HttpOptions::default(), ExpectedPeer::Server);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        http.client().request(method.parse().unwrap(), url).body(body).send().await.unwrap().status().as_u16()
    })
}

/// Sends a GET request with the certificate in a machine's directory.
pub(crate) fn get_as(directory: &Path, url: &str) -> (u16, String) {
    let keyring = Keyring::new(IdentityDirectory::new(directory).load().unwrap().unwrap());
    fetch(&keyring.http(HttpOptions::default(), ExpectedPeer::Server), url, None)
}
