use std::collections::BTreeMap;

use icefield_spec::{SecretName, SecretVariable, ValuePart};
use starlark::values::list::ListRef;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::declarations::Declarations;
use crate::docs::{FunctionDoc, optional, positional};
use crate::value::ComponentRef;

pub(crate) static SECRET: Function = Function {
    doc: FunctionDoc {
        name: "secret",
        summary: "Refers to a secret stored in the cluster with `icefield secret set`. Use it in env, as file content, or as a log sink \
         header.",
        parameters: &[
            positional("name", "\"db-password\"", "The secret's name, in the namespace of the service."),
            optional(
                "generate",
                "True",
                "False",
                "True if the cluster should create a random, URL-safe value unless the secret exists. \
             This applies to all services and jobs of the config that use the name.",
            ),
            optional("default", "\"info\"", "None", "In env: the text to use while the secret is missing or empty."),
            optional("optional", "True", "False", "In env: leave the variable unset while the secret is missing."),
        ],
        example: "env = {\"DB_PASSWORD\": secret(\"db-password\")}",
    },
    call: |call| {
        let name = call.field("name", |arg| {
            SecretName::new(&arg.text()?).map_err(|error| arg.reject::<()>(error.to_string(), None)).ok()
        });
        if call.field("generate", |arg| arg.flag()) == Some(true) {
            call.session.declarations.borrow_mut().generated_secrets.extend(name.clone());
        }
        let default = call.field("default", |arg| arg.text());
        let is_optional = call.field_or("optional", false, |arg| arg.flag());
        Outcome::component(name.map(|secret| match (default, is_optional) {
            (None, false) => Component::Secret(secret),
            (None, true) => Component::FormattedSecret(SecretVariable::Optional { optional: secret }),
            (default, _) => {
                Component::FormattedSecret(SecretVariable::Joined(vec![ValuePart::Secret { secret, default }]))
            }
        }))
    },
};

pub(crate) static FORMAT_SECRET: Function = Function {
    doc: FunctionDoc {
        name: "format_secret",
        summary: "A value for env that has a secret within it, such as a connection URL. As the password of a URL, the secret \
         is percent-encoded.",
        parameters: &[
            positional(
                "format",
                "\"Bearer {}\"",
                "The text, with {} for the secret. It may refer to variables like $DB_HOST.",
            ),
            positional("secret", "secret(\"token\")", "The secret to insert."),
        ],
        example: "env = {\"DATABASE_URL\": format_secret(\"postgresql://app:{}@db/app\", secret(\"db-password\"))}",
    },
    call: |call| {
        let affixes = call.field("format", |arg| {
            let format = arg.text()?;
            match format.split_once("{}") {
                Some((prefix, suffix)) if !suffix.contains("{}") => Some((prefix.to_owned(), suffix.to_owned())),
                _ => arg.reject("the format must contain {} exactly once", "write it like \"Bearer {}\"".to_owned()),
            }
        });
        let secret = call.field("secret", |arg| arg.component("a call to secret()", secret));
        let Some(((prefix, suffix), secret)) = affixes.zip(secret) else { return Outcome::Invalid };
        Outcome::Component(Component::FormattedSecret(SecretVariable::Formatted { prefix, secret, suffix }))
    },
};

/// Plain values and secret references by name, as in a service's `env`.
pub(super) type SecretEntries<S> = (BTreeMap<String, String>, BTreeMap<String, S>);

/// The value of a variable or a header.
enum EntryValue<S> {
    Text(String),
    Secret(S),
}

/// Reads the argument `env` of a service or a job.
pub(super) fn env_entries(arg: &Arg<'_, '_>) -> Option<SecretEntries<SecretVariable>> {
    read_entries(arg, |value| {
        if ListRef::from_value(value.value()).is_some() {
            return Some(SecretVariable::Joined(value.items(value_parts)?.concat()));
        }
        value.component("a string or secret()", |component| match component {
            Component::FormattedSecret(variable) => Some(variable),
            other => secret(other).map(SecretVariable::Plain),
        })
    })
}

/// Reads an item of a list in `env`.
fn value_parts(item: &Arg<'_, '_>) -> Option<Vec<ValuePart>> {
    if let Some(text) = item.value().unpack_str() {
        return Some(vec![ValuePart::Text(text.to_owned())]);
    }
    item.component("a string or secret()", |component| match component {
        Component::FormattedSecret(SecretVariable::Joined(parts)) => Some(parts),
        other => Some(vec![ValuePart::Secret { secret: secret(other)?, default: None }]),
    })
}

/// Reads the headers of a log sink.
pub(super) fn secret_entries(arg: &Arg<'_, '_>) -> Option<SecretEntries<SecretName>> {
    read_entries(arg, |value| value.component("a string or secret()", secret))
}

fn read_entries<S>(arg: &Arg<'_, '_>, secret: fn(&Arg<'_, '_>) -> Option<S>) -> Option<SecretEntries<S>> {
    let entries = arg.entries(|_, value| {
        let is_text = ComponentRef::from_value(value.value()).is_none() && ListRef::from_value(value.value()).is_none();
        if is_text { value.text().map(EntryValue::Text) } else { secret(value).map(EntryValue::Secret) }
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
pub(super) fn secret(component: Component) -> Option<SecretName> {
    match component {
        Component::Secret(name) => Some(name),
        _ => None,
    }
}

/// Records in each service and job which of its secrets are generated. Templates must have been checked, which finds their secrets.
pub(crate) fn mark_generated_secrets(Declarations { spec, generated_secrets, .. }: &mut Declarations) {
    for service in spec.services.values_mut() {
        service.generated_secrets = &service.unit.secret_names() & generated_secrets;
    }
    for job in spec.jobs.values_mut() {
        job.generated_secrets = &job.unit.secret_names() & generated_secrets;
    }
}
