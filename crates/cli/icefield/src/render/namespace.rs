use icefield_spec::{Name, ServiceName};

/// Returns the namespace for a column beside the name of a service or job; empty if the name already has it.
pub(super) fn own_namespace(name: &ServiceName, namespace: Option<&Name>) -> String {
    let namespace = namespace.filter(|namespace| name.namespace() != Some(namespace.as_str()));
    namespace.map(ToString::to_string).unwrap_or_default()
}
