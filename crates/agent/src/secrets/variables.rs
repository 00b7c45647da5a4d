use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use icefield_api::SecretValue;
use icefield_plan::ReplicaId;
use icefield_spec::{Name, Unit};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::data::Home;
use crate::shim::SecretVariables;

/// The values of secret variables, by name.
pub(crate) type SecretTexts = BTreeMap<String, SecretText>;

/// Returns the names of a replica's secret variables and their values, if it has any.
///
/// # Errors
/// A secret is no text.
pub(crate) fn secret_variables(
    home: &Home,
    id: &ReplicaId,
    unit: &Unit,
    values: &BTreeMap<Name, SecretValue>,
) -> Result<Option<(SecretVariables, SecretTexts)>, NotText> {
    if unit.secret_env.is_empty() {
        return Ok(None);
    }
    let value = |(variable, secret): (&String, &Name)| {
        let value = values.get(secret).and_then(SecretValue::text).ok_or_else(|| NotText(secret.clone()))?;
        Ok((variable.clone(), SecretText(Zeroizing::new(value.to_owned()))))
    };
    let variables = unit.secret_env.iter().map(value).collect::<Result<BTreeMap<_, _>, NotText>>()?;
    let file = home.private_of(id).join("variables.json");
    Ok(Some((SecretVariables { names: variables.keys().cloned().collect(), file }, variables)))
}

/// The error for a secret whose value cannot be a variable.
#[derive(Debug, thiserror::Error)]
#[error("the secret {0} is no text, so it cannot be a variable; give it to the program as a file")]
pub(crate) struct NotText(Name);

/// Writes variables to an environment file for systemd, with `prefix` before their names.
pub(crate) fn write_environment(path: &Path, prefix: &str, variables: &SecretTexts) -> io::Result<()> {
    let text = environment_text(prefix, variables.iter().map(|(name, value)| (name, value.0.as_str())));
    let mut file = fs::OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
}

/// Returns variables as the text of an environment file, which systemd and shells read alike.
pub(crate) fn environment_text<'a>(
    prefix: &str,
    variables: impl Iterator<Item = (&'a String, &'a str)>,
) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    for (name, value) in variables {
        text.push_str(prefix);
        text.push_str(name);
        text.push_str("=\"");
        for character in value.chars() {
            if matches!(character, '"' | '\\' | '$' | '`') {
                text.push('\\');
            }
            text.push(character);
        }
        text.push_str("\"\n");
    }
    text
}

/// A secret text. It can be serialised, but not printed.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct SecretText(Zeroizing<String>);
