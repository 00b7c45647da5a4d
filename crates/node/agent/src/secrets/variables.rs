use std::collections::BTreeMap;

use icefield_api::SecretValue;
use icefield_plan::ReplicaId;
use icefield_runtime::data::DataDir;
use icefield_runtime::launch::SecretVariables;
use icefield_spec::{Bytes, InvalidReference, SecretName, SecretVariable, Unit, ValuePart, expand};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use zeroize::Zeroizing;

const MAX_SIZE: u64 = 1 << 20;

/// The values of secret variables, by name.
pub(crate) type SecretEnv = BTreeMap<String, SecretEnvValue>;

/// Returns the names of a replica's secret variables and their values, if it has any. `environment` has its other variables.
///
/// # Errors
/// A secret is not valid text, or the total size exceeds the limit.
pub(crate) fn secret_variables(
    dirs: &DataDir,
    id: &ReplicaId,
    unit: &Unit,
    values: &BTreeMap<SecretName, SecretValue>,
    environment: &BTreeMap<String, String>,
) -> Result<Option<(SecretVariables, SecretEnv)>, SecretVariableError> {
    let is_set = |variable: &SecretVariable| !matches!(variable, SecretVariable::Optional { optional } if !values.contains_key(optional));
    let mut declared = unit.secret_environment();
    declared.retain(|_, variable| is_set(variable));
    let names = declared.keys().cloned().collect();
    for task in unit.run.tasks() {
        for (variable, secret) in task.secret_env.iter().filter(|(_, variable)| is_set(variable)) {
            declared.insert(SecretVariables::key(Some(&task.name), variable), secret.clone());
        }
    }
    if declared.is_empty() {
        return Ok(None);
    }
    // They pass through the tmpfs that all tenants share, as JSON of up to six times their size.
    let limit =
        Bytes::new(if id.service.namespace().is_some() { MAX_SIZE.min(unit.memory.get() / 128) } else { MAX_SIZE });
    let mut variables = SecretEnv::new();
    let mut size = 0;
    for (name, variable) in declared {
        let value = render(&variable, values, environment)?;
        size += name.len() + value.0.len();
        if size as u64 > limit.get() {
            return Err(SecretVariableError::TooLarge { limit });
        }
        variables.insert(name, value);
    }
    let file = dirs.replica_secrets_dir(id).join("variables.json");
    Ok(Some((SecretVariables { names, file }, variables)))
}

fn render(
    variable: &SecretVariable,
    values: &BTreeMap<SecretName, SecretValue>,
    environment: &BTreeMap<String, String>,
) -> Result<SecretEnvValue, SecretVariableError> {
    let value = |name: &SecretName| {
        values.get(name).and_then(SecretValue::text).ok_or_else(|| SecretVariableError::NotText(name.clone()))
    };
    let text = |text: &str| expand(text, &|name| environment.get(name).cloned());
    let mut rendered = Zeroizing::new(String::new());
    match variable {
        SecretVariable::Plain(name) | SecretVariable::Optional { optional: name } => rendered.push_str(value(name)?),
        SecretVariable::Formatted { prefix, secret, suffix } => {
            rendered = insert(&text(prefix)?, value(secret)?, &text(suffix)?)
        }
        SecretVariable::Joined(parts) => {
            for part in parts {
                match part {
                    ValuePart::Text(part) => rendered.push_str(&text(part)?),
                    ValuePart::Secret { secret, default: Some(default) }
                        if values.get(secret).is_none_or(|value| value.reveal().is_empty()) =>
                    {
                        rendered.push_str(default)
                    }
                    ValuePart::Secret { secret, .. } => rendered.push_str(value(secret)?),
                }
                if rendered.len() as u64 > MAX_SIZE {
                    return Err(SecretVariableError::TooLarge { limit: Bytes::new(MAX_SIZE) });
                }
            }
        }
    }
    Ok(SecretEnvValue(rendered))
}

/// Puts a secret between two texts. In the user information of a URL, it is percent-encoded (RFC 3986, section 3.2.1).
fn insert(prefix: &str, secret: &str, suffix: &str) -> Zeroizing<String> {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let is_user_information =
        prefix.rsplit_once("://").is_some_and(|(_, user)| !user.contains(['/', '@'])) && suffix.starts_with('@');
    Zeroizing::new(match is_user_information {
        true => format!("{prefix}{}{suffix}", utf8_percent_encode(secret, RESERVED)),
        false => [prefix, secret, suffix].concat(),
    })
}

/// An error while passing secrets as environment variables.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretVariableError {
    #[error("cannot use the secret {0} as an environment variable: it is not text; pass it as a file")]
    NotText(SecretName),
    #[error("cannot format a secret variable: {0}")]
    Format(#[from] InvalidReference),
    #[error("the replica's secret variables exceed {limit}; pass large secrets as files")]
    TooLarge { limit: Bytes },
}

/// A secret string. It can be serialised, but not printed.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct SecretEnvValue(Zeroizing<String>);

#[cfg(test)]
mod tests {
    use super::insert;

    #[test]
    fn only_the_password_of_a_url_is_percent_encoded() {
        assert_eq!(*insert("redis://default:", "a/b+c=-", "@cache"), "redis://default:a%2Fb%2Bc%3D-@cache");
        assert_eq!(*insert("https://hooks.test/", "a/b", "@"), "https://hooks.test/a/b@");
        assert_eq!(*insert("app:", "a/b", "@tcp(db)/app"), "app:a/b@tcp(db)/app");
    }
}
