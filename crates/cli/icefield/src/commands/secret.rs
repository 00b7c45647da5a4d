use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use icefield_api::operations::GetCaller;
use icefield_api::{SecretRequest, SecretValue};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_spec::{Name, SecretName, ServiceName};

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

/// Sets, lists or removes passwords and other secrets
///
/// A file refers to a secret with `secret("NAME")` and never contains its value. Secrets are write-only: they are sent only to the nodes
/// that run a service which uses them.
#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    #[command(subcommand)]
    command: SecretCommand,
}

#[derive(Debug, Subcommand)]
enum SecretCommand {
    /// Sets a secret from a file, or from stdin without the trailing newline
    ///
    /// The new value is rolled out to the services that use it, following their update policy, and is rolled back on failure.
    Set {
        /// The secret's name
        name: SecretName,
        /// The namespace whose services may use it; by default your token's only one, or else the services without a namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// Read the value verbatim from this file
        #[arg(long)]
        file: Option<PathBuf>,
    },
    /// Lists the secrets, and the services that use them
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Removes a secret that no service uses
    Remove {
        /// The secret's name
        name: SecretName,
        /// The secret's namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// Remove it even if services use it: their replicas keep running, but cannot restart
        #[arg(long)]
        force: bool,
    },
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &SecretArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            SecretCommand::Set { name, namespace, file } => {
                let value = value(file.as_ref())?;
                let namespace = resolve_namespace(&client, namespace.clone()).await?;
                let request = SecretRequest { name: name.clone(), namespace, value };
                let response = client.set_secret(&request).await?;
                let version = response.version;
                let of = |what: &str, names: &[ServiceName]| match names {
                    [] => String::new(),
                    names => {
                        format!("; {what} {}", names.iter().map(ServiceName::as_str).collect::<Vec<_>>().join(", "))
                    }
                };
                output::line(&match response.changed {
                    false => format!("{name} is unchanged (version {version})"),
                    true => format!(
                        "{name} is set (version {version}){}{}",
                        of("updating", &response.services),
                        of("pending until the next apply for", &response.kept)
                    ),
                })?;
                if response.changed && !response.kept.is_empty() {
                    output::line("until then, a server that accepts all versions in use still accepts the old one")?;
                }
            }
            SecretCommand::List { json } => {
                let list = client.secrets().await?;
                if json.json {
                    output::json(&list)?;
                } else {
                    output::print(&render::secrets(&list.secrets))?;
                }
            }
            SecretCommand::Remove { name, namespace, force } => {
                let namespace = resolve_namespace(&client, namespace.clone()).await?;
                client.remove_secret(name, namespace.as_ref(), *force).await?;
                output::line(&format!("removed {name}"))?;
            }
        }
        Ok(0)
    })
}

/// Returns `namespace`, or else the team of a caller who has only one.
async fn resolve_namespace(client: &Client, namespace: Option<Name>) -> Result<Option<Name>, CommandError> {
    if namespace.is_some() {
        return Ok(namespace);
    }
    let mut own = client.call(GetCaller, [], &()).await?.namespaces;
    let Some(team) = own.pop_first() else { return Ok(None) };
    let are_environments = own.iter().all(|other| other.as_str().starts_with(&format!("{team}-")));
    Ok(are_environments.then_some(team))
}

/// Reads the value to set.
fn value(file: Option<&PathBuf>) -> Result<SecretValue, CommandError> {
    let mut bytes = match file {
        Some(path) => std::fs::read(path)
            .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))?,
        None if std::io::stdin().is_terminal() => {
            return Err(CommandError::new("refusing to read a secret from the terminal, where it would be visible")
                .hint("pipe it in, as in `pass show db | icefield secret set NAME`, or use --file FILE"));
        }
        None => {
            let mut bytes = Vec::new();
            std::io::stdin().lock().take(SecretValue::MAX_BYTES as u64 + 2).read_to_end(&mut bytes)?;
            bytes
        }
    };
    if file.is_none() && bytes.last() == Some(&b'\n') {
        bytes.pop();
    }
    let value = SecretValue::from(bytes);
    match value.reveal().len() {
        0 => Err(CommandError::new("the value is empty")),
        length if length > SecretValue::MAX_BYTES => {
            Err(CommandError::new(format!("the value is larger than {} KiB", SecretValue::MAX_BYTES >> 10)))
        }
        _ => Ok(value),
    }
}
