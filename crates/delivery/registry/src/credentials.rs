//! The credentials that `podman login` and `docker login` have stored, in auth files or with credential helpers.

use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, thread};

use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use icefield_api::{RegistryLogin, SCHEMA};
use icefield_spec::ImageReference;

/// The key under which Docker stores the credentials for Docker Hub. Helpers match it literally.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Long enough to unlock a keyring.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why configured credentials cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// The auth file is malformed, or its credential helper cannot be run.
    #[error(transparent)]
    Retrieval(#[from] CredentialRetrievalError),
    /// The credential helper failed. Its output is omitted, because it may contain the secret.
    #[error("the credential helper {0} failed")]
    Helper(String),
    /// A credential helper did not respond.
    #[error("the credential helper timed out after {}s", HELPER_TIMEOUT.as_secs())]
    TimedOut,
    /// The credential is an OAuth refresh token, which oci-client cannot redeem.
    #[error("identity tokens are not supported: log in with a password or an access token")]
    IdentityToken,
}

/// Returns this user's credentials for `registry` from the first auth file that has any. This may run credential helpers.
///
/// # Errors
/// No file has usable credentials, and at least one failed. The caller can still pull a public image anonymously.
pub fn find_credentials(registry: &str) -> Result<Option<RegistryLogin>, CredentialError> {
    // The library waits for a helper forever.
    let (sender, receiver) = mpsc::channel();
    let registry = registry.to_owned();
    thread::spawn(move || sender.send(search_auth_files(&registry)));
    receiver.recv_timeout(HELPER_TIMEOUT).unwrap_or(Err(CredentialError::TimedOut))
}

fn search_auth_files(registry: &str) -> Result<Option<RegistryLogin>, CredentialError> {
    let mut result = Ok(None);
    for contents in auth_files().filter_map(|path| fs::read(path).ok()) {
        match find_in(&contents, registry) {
            Ok(Some(login)) => return Ok(Some(login)),
            Ok(None) => {}
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Returns Podman's and Docker's auth files by precedence. The library's own search reads only one file.
fn auth_files() -> impl Iterator<Item = PathBuf> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let below = |name: &str, file: &str| variable(name).map(|directory| directory.join(file));
    let files = [
        variable("REGISTRY_AUTH_FILE"),
        below("XDG_RUNTIME_DIR", "containers/auth.json"),
        Some(format!("/run/containers/{}/auth.json", rustix::process::getuid().as_raw()).into()),
        below("HOME", ".config/containers/auth.json"),
        below("DOCKER_CONFIG", "config.json"),
        below("HOME", ".docker/config.json"),
    ];
    files.into_iter().flatten()
}

fn find_in(auth_file: &[u8], registry: &str) -> Result<Option<RegistryLogin>, CredentialError> {
    let keys: &[&str] = if registry == ImageReference::DOCKER_HUB { &[DOCKER_HUB_KEY, registry] } else { &[registry] };
    for key in keys {
        match get_credential_from_reader(auth_file, key) {
            Ok(DockerCredential::UsernamePassword(user, password)) if !password.is_empty() => {
                let auth = format!("{user}:{password}").into_bytes().into();
                return Ok(Some(RegistryLogin { schema: SCHEMA, auth }));
            }
            Ok(DockerCredential::IdentityToken(_)) => return Err(CredentialError::IdentityToken),
            // Helpers report an unknown registry by empty credentials, or by failing with this text.
            Ok(DockerCredential::UsernamePassword(..)) | Err(CredentialRetrievalError::NoCredentialConfigured) => {}
            Err(CredentialRetrievalError::HelperFailure { stdout, .. }) if stdout.contains("credentials not found") => {
            }
            Err(CredentialRetrievalError::HelperFailure { helper, .. }) => return Err(CredentialError::Helper(helper)),
            Err(error) => return Err(error.into()),
        }
    }
    // Podman also writes keys such as `quay.io/team`, which the library does not match.
    Ok(RegistryLogin::find(auth_file, registry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_entries_of_docker_and_podman() {
        let find = |key: &str, registry| {
            let file = serde_json::json!({"auths": {key: {"auth": "YTpi"}}}).to_string();
            find_in(file.as_bytes(), registry).unwrap().map(|login| login.auth.reveal().to_vec())
        };
        assert_eq!(find(DOCKER_HUB_KEY, "docker.io").unwrap(), b"a:b");
        assert_eq!(find("docker.io", "docker.io").unwrap(), b"a:b");
        assert_eq!(find("quay.io/team", "quay.io").unwrap(), b"a:b");
        assert_eq!(find("quay.io", "quay.io.evil.org"), None);
    }

    #[test]
    fn a_missing_helper_fails_only_for_its_registry() {
        let file = br#"{"credHelpers": {"quay.io": "not-installed"}}"#;
        assert!(matches!(find_in(file, "quay.io"), Err(CredentialError::Retrieval(_))));
        assert!(matches!(find_in(file, "ghcr.io"), Ok(None)));
    }
}
