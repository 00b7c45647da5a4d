use std::collections::BTreeMap;

use icefield_spec::Name;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, positional};
use crate::value::ComponentRef;

pub(crate) static SECRET: Function = Function {
    doc: FunctionDoc {
        name: "secret",
        summary: "Refers to a secret stored in the cluster with `icefield secret set`. Use it in env, as file content, or as a log sink \
         header.",
        parameters: &[positional("name", "\"db-password\"", "The secret's name, in the namespace of the service.")],
        example: "env = {\"DB_PASSWORD\": secret(\"db-password\")}",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        Outcome::component(name.map(Component::Secret))
    },
};

/// Plain values and secret references by name, as in a service's `env`.
pub(super) type SecretEntries = (BTreeMap<String, String>, BTreeMap<String, Name>);

/// The value of a variable or a header.
enum EntryValue {
    Text(String),
    Secret(Name),
}

/// Reads the argument `env` of a service or a job, or the headers of a log sink.
pub(super) fn secret_entries(arg: &Arg<'_, '_>) -> Option<SecretEntries> {
    let entries = arg.entries(|_, value| match ComponentRef::from_value(value.value()) {
        Some(_) => value.component("a string or secret()", secret).map(EntryValue::Secret),
        None => value.text().map(EntryValue::Text),
    })?;
    let (mut texts, mut secrets) = SecretEntries::default();
    for (name, value) in entries {
        match value {
            EntryValue::Text(text) => {
                texts.insert(name, text);
            }
            EntryValue::Secret(secret) => {
                secrets.insert(name, secret);
            }
        }
    }
    Some((texts, secrets))
}

/// Returns the name of a secret, or `None` if `component` is something else.
pub(super) fn secret(component: Component) -> Option<Name> {
    match component {
        Component::Secret(name) => Some(name),
        _ => None,
    }
}
