use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use icefield_api::SecretValue;
use icefield_plan::PlannedGateway;
use icefield_runtime::StartError;
use icefield_runtime::driver::DriverHost;
use icefield_spec::{Acme, FileMode, ProxyConfig, SecretName, ServiceName};
use zeroize::Zeroizing;

use super::RenderedFile;

/// Returns the proxy config file in `directory` for the gateway `name`. The proxy reloads it automatically.
pub(crate) fn proxy_config(
    (name, planned): (&ServiceName, &PlannedGateway),
    values: &BTreeMap<SecretName, SecretValue>,
    zone: Option<String>,
    host: &DriverHost,
    directory: &Path,
) -> Result<RenderedFile, StartError> {
    let text = |secret: SecretName| values.get(&secret)?.text().map(|text| (secret, text.to_owned()));
    let prefix = Acme::secret_prefix(name);
    let issued = values.iter().filter(|(secret, _)| secret.as_str().starts_with(&prefix));
    let parse = |(secret, value): (&SecretName, &SecretValue)| {
        // The parser's message may quote the key.
        let parsed = serde_json::from_slice(value.reveal());
        parsed.inspect_err(|_| tracing::warn!(throttled = true, %secret, "ignoring a corrupt ACME certificate")).ok()
    };
    let config = ProxyConfig {
        gateway: Arc::clone(&planned.gateway),
        secrets: planned.gateway.proxy_secret_names().into_iter().filter_map(text).collect(),
        issued: issued.filter_map(parse).collect(),
        on_demand: planned.on_demand.keys().cloned().collect(),
        zone,
        ..ProxyConfig::default()
    };
    proxy_file(config, host, directory)
}

/// Returns the config file in `directory` for any proxy. It includes the agent's executable, so that an upgrade replaces the worker.
pub(crate) fn proxy_file(
    mut config: ProxyConfig,
    host: &DriverHost,
    directory: &Path,
) -> Result<RenderedFile, StartError> {
    config.program = host.shim.first().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
    config.version = host.program.as_ref().map(|program| program.version.clone()).unwrap_or_default();
    Ok(RenderedFile {
        path: directory.join(ProxyConfig::FILE),
        content: Zeroizing::new(serde_json::to_vec(&config).map_err(StartError::permanent)?),
        mode: FileMode::SECRET.bits(),
        is_root_owned: false,
        is_mounted: false,
        reload: None,
    })
}
