use icefield_api::{RegistryLogin, RegistryLoginRequest};
use icefield_command::CommandError;
use icefield_command::client::Connector;
use icefield_command::environment::runtime;
use icefield_spec::{Name, SecretName};

use super::ImageSources;

/// The name and namespace of an image pull secret.
pub(super) type LoginSecret<'a> = (&'a SecretName, Option<&'a Name>);

/// Returns registry credentials: from the service's pull secret if a cluster is available, otherwise from the user's auth files.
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
        if let Some(client) = sources.cluster.map(Connector::connect).transpose()?.flatten() {
            return Ok(Some(runtime()?.block_on(client.registry_login(&request))?));
        }
    }
    // A broken credential helper must not block public images.
    Ok(icefield_registry::find_credentials(registry).unwrap_or_else(|error| {
        sources.listener.note(&format!("cannot read the credentials for {registry}, pulling anonymously: {error}"));
        None
    }))
}
