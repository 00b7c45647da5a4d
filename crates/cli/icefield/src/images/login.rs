use std::path::PathBuf;

use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_spec::Name;

use super::ImageSources;
use crate::command_error::CommandError;
use crate::connect;
use crate::environment::variable;

/// A secret with logins, and its namespace.
pub(super) type LoginSecret<'a> = (&'a Name, Option<&'a Name>);

/// Returns the login for a registry: from the secret that the service names, if there is a cluster to ask, and else from this user's
/// own logins.
pub(super) fn find(
    registry: &str,
    secret: Option<LoginSecret<'_>>,
    sources: &ImageSources<'_>,
) -> Result<Option<RegistryLogin>, CommandError> {
    if let Some((secret, namespace)) = secret {
        let request = RegistryLoginRequest {
            secret: secret.clone(),
            namespace: namespace.cloned(),
            registry: registry.to_owned(),
        };
        if let Some((_, login)) = sources.logins.iter().find(|(known, _)| *known == request) {
            return Ok(Some(login.clone()));
        }
        if let Some(client) = sources.cluster.map(connect::find).transpose()?.flatten() {
            return Ok(Some(connect::runtime()?.block_on(client.registry_login(&request))?));
        }
    }
    let below = |name: &str, file: &str| variable(name).map(|directory| PathBuf::from(directory).join(file));
    let files = [
        variable("REGISTRY_AUTH_FILE").map(PathBuf::from),
        below("XDG_RUNTIME_DIR", "containers/auth.json"),
        Some(format!("/run/containers/{}/auth.json", rustix::process::getuid().as_raw()).into()),
        below("HOME", ".config/containers/auth.json"),
        below("DOCKER_CONFIG", "config.json"),
        below("HOME", ".docker/config.json"),
    ];
    Ok(files.into_iter().flatten().find_map(|file| RegistryLogin::find(&std::fs::read(file).ok()?, registry)))
}
