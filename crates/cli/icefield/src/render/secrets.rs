use icefield_api::SecretStatus;
use icefield_spec::ServiceName;

use super::{Table, time};

/// Returns a line for each secret, without its value.
pub(crate) fn secrets(secrets: &[SecretStatus]) -> String {
    if secrets.is_empty() {
        return "no secrets\n".into();
    }
    let mut table = Table::new(["NAME", "NAMESPACE", "VERSION", "SET", "BY", "USED BY"]);
    for secret in secrets {
        let services: Vec<&str> = secret.services.iter().map(ServiceName::as_str).collect();
        table.row([
            secret.name.to_string(),
            secret.namespace.as_ref().map_or(String::new(), ToString::to_string),
            secret.version.to_string(),
            time(secret.set, "%Y-%m-%d %H:%M:%S"),
            secret.by.clone(),
            services.join(", "),
        ]);
    }
    table.render()
}
