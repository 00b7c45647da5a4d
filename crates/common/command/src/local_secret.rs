//! Secrets that a command reads from the environment, for clouds and other platforms.

use std::os::unix::ffi::OsStringExt as _;

use icefield_spec::SecretName;

use crate::CommandError;
use crate::environment::variable;
use crate::token_argument::token_or_file;

/// The maximum secret size in bytes, as in Kubernetes.
const MAX_SIZE: u64 = 1 << 20;

/// Returns the name of the variable with a secret's value.
pub fn secret_variable(name: &SecretName) -> String {
    format!("ICEFIELD_SECRET_{}", name.to_env_name())
}

/// Reads a secret that is a token, without whitespace around it.
pub fn local_secret(name: &SecretName) -> Result<String, CommandError> {
    let value = variable(&secret_variable(name)).ok_or_else(|| {
        CommandError::new(format!("the secret {name} has no value on this computer"))
            .hint(format!("set {} to the value, or to @FILE", secret_variable(name)))
    })?;
    token_or_file(&value.to_string_lossy())
}

/// Reads a secret verbatim. Returns `None` if its variable is not set.
pub fn local_secret_bytes(name: &SecretName) -> Result<Option<Vec<u8>>, CommandError> {
    let Some(value) = variable(&secret_variable(name)) else { return Ok(None) };
    let Some(path) = value.to_str().and_then(|text| text.strip_prefix('@')) else { return Ok(Some(value.into_vec())) };
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| std::io::copy(&mut std::io::Read::take(file, MAX_SIZE + 1), &mut bytes));
    match read.map_err(|error| CommandError::caused_by(format!("cannot read {path}"), &error))? {
        size if size > MAX_SIZE => Err(CommandError::new(format!("{path} exceeds the size limit for secrets"))),
        _ => Ok(Some(bytes)),
    }
}
