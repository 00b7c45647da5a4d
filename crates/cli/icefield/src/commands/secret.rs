use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use console::Term;
use icefield_api::operations::{GetCaller, ImportSecrets};
use icefield_api::{SecretImport, SecretImportResponse, SecretRequest, SecretStatus, SecretValue};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::rollout::RolloutScope;
use icefield_compose::compose::{MAX_FILE_SIZE, parse_env_file};
use icefield_spec::{Name, SecretName, ServiceName};

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::apply::follow;
use crate::render::LiveText;
use crate::{connect, output, render};

/// The time that `import` waits for the services that get new values.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(900);

/// Sets, imports or lists passwords and other secrets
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
    /// Sets a secret from a hidden prompt, a file, or stdin without the trailing newline
    ///
    /// The new value is rolled out to the services that use it, following their update policy, and is rolled back on failure.
    Set {
        /// The secret's name
        // Not a `SecretName`: clap would print an invalid one, which may be NAME=VALUE.
        name: String,
        /// The namespace whose services may use it; by default your token's only one, or else the services without a namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// The team, if the namespace is the environment of one of its branches; not needed with that team's token
        #[arg(long, value_name = "NAME", requires = "namespace")]
        team: Option<Name>,
        /// Read the value verbatim from this file
        #[arg(long)]
        file: Option<PathBuf>,
    },
    /// Stores each variable of an environment file as a secret of the same name
    ///
    /// Pushed applications get them as variables. The services that use any are rolled out once. Other secrets stay as they are.
    Import {
        /// The file, in the syntax of Compose's .env; - for stdin
        #[arg(default_value = "-")]
        file: PathBuf,
        /// The application's namespace; by default your token's only one, or else the services without a namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        /// The team, if the namespace is the environment of one of its branches; not needed with that team's token
        #[arg(long, value_name = "NAME", requires = "namespace")]
        team: Option<Name>,
    },
    /// Lists the secrets, and the services that use them
    List {
        /// List only the secrets of this namespace
        #[arg(long, value_name = "NAME")]
        namespace: Option<Name>,
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Removes a secret that no service requires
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
    connect::runtime()?.block_on(execute(&connect::require(cluster)?, arguments))
}

impl SecretArgs {
    /// True if the command reads a file instead of stdin.
    #[cfg(feature = "linux")]
    pub(crate) fn names_file(&self) -> bool {
        match &self.command {
            SecretCommand::Set { file, .. } => file.is_some(),
            SecretCommand::Import { file, .. } => file != Path::new("-"),
            SecretCommand::List { .. } | SecretCommand::Remove { .. } => false,
        }
    }
}

/// Runs the command with the permissions of `client`.
pub(crate) async fn execute(client: &Client, arguments: &SecretArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        SecretCommand::Import { file, namespace, team } => {
            return import(client, file, namespace.clone(), team.clone()).await;
        }
        SecretCommand::Set { name, namespace, team, file } => {
            let name = &parse_name(name)?;
            let value = value(name, file.as_ref())?;
            let namespace = resolve_namespace(client, namespace.clone()).await?;
            let request = SecretRequest { name: name.clone(), namespace, team: team.clone(), value };
            let response = client.set_secret(&request).await?;
            let version = response.version;
            output::line(&match response.changed {
                false => format!("{name} is unchanged (version {version})"),
                true => format!("{name} is set (version {version}){}", consumers(&response.services, &response.kept)),
            })?;
            if response.changed && name.is_variable() {
                hint_at_namespace(request.namespace.as_ref(), &response.services)?;
            }
            if response.changed && !response.kept.is_empty() {
                output::line("until then, a server that accepts all versions in use still accepts the old one")?;
            }
        }
        SecretCommand::List { namespace, json } => {
            let mut list = client.secrets().await?;
            list.secrets.retain(|secret| namespace.is_none() || secret.namespace == *namespace);
            if json.json {
                output::json(&list)?;
            } else {
                output::print(&render::secrets(&list.secrets))?;
            }
        }
        SecretCommand::Remove { name, namespace, force } => {
            let namespace = resolve_namespace(client, namespace.clone()).await?;
            client.remove_secret(name, namespace.as_ref(), *force).await?;
            output::line(&format!("removed {name}"))?;
        }
    }
    Ok(0)
}

async fn import(client: &Client, file: &Path, namespace: Option<Name>, team: Option<Name>) -> Result<u8, CommandError> {
    let unreadable =
        |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot read {}", file.display()), error);
    let input: Box<dyn Read> = match file == Path::new("-") {
        true if std::io::stdin().is_terminal() => return Err(CommandError::new("name a file, such as .env")),
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(file).map_err(|error| unreadable(&error))?),
    };
    // The servers reject what is too large, so nothing is stored cut off.
    let text = std::io::read_to_string(input.take(MAX_FILE_SIZE as u64 + 1)).map_err(|error| unreadable(&error))?;
    if text.len() > MAX_FILE_SIZE {
        return Err(CommandError::new(format!("{} is larger than 1 MiB", file.display())));
    }
    let mut values = BTreeMap::new();
    for (name, value) in parse_env_file(&file.to_string_lossy(), &text).map_err(|error| unreadable(&error))? {
        values.insert(SecretName::new(&name).map_err(|error| unreadable(&error))?, value.into_bytes().into());
    }
    if values.is_empty() {
        return Err(CommandError::new(format!("{} has no variables", file.display())));
    }
    let request = SecretImport { namespace: resolve_namespace(client, namespace).await?, team, values };
    let SecretImportResponse { changed, services, kept, .. } = client.call(ImportSecrets, [], &request).await?;
    let unchanged = request.values.len() - changed.len();
    let set = if changed.is_empty() { "nothing is set".to_owned() } else { listed("set", &changed).split_off(2) };
    output::line(&format!("{set}; {unchanged} unchanged{}", consumers(&services, &kept)))?;
    let mut imported = client.secrets().await?.secrets;
    imported.retain(|secret| secret.namespace == request.namespace && request.values.contains_key(&secret.name));
    // Unchanged values count too: an earlier import may have stored them, and failed to roll them out.
    let users = Vec::from_iter(BTreeSet::from_iter(imported.iter().flat_map(|secret| secret.services.clone())));
    hint_at_namespace(request.namespace.as_ref(), &users)?;
    let status = client.status(None, connect::NO_WAIT).await?;
    let namespace = request.namespace.as_ref().map(Name::as_str);
    let is_deployed = status.services.iter().any(|service| service.name.namespace() == namespace);
    for SecretStatus { name, .. } in imported.iter().filter(|secret| secret.services.is_empty()) {
        if !name.is_variable() {
            output::line(&format!("{name} is not named like a variable, so only services that name it get it"))?;
        } else if is_deployed {
            output::line(&format!("no service gets {name}: each sets that variable itself, or does not use it"))?;
        }
    }
    let Some(revision) = status.revision.filter(|_| !users.is_empty()) else { return Ok(0) };
    let scope = RolloutScope { only: &users, ..RolloutScope::default() };
    follow(client, &revision, scope, ROLLOUT_TIMEOUT, &mut LiveText::new(Term::stdout()))
        .await
        .map_err(|error| error.hint("the new values are stored; correct them, or use `icefield secret remove`"))
}

/// Returns a clause that lists `names`; nothing if there are none.
fn listed(what: &str, names: &[impl ToString]) -> String {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    if names.is_empty() { String::new() } else { format!("; {what} {}", names.join(", ")) }
}

fn consumers(now: &[ServiceName], later: &[ServiceName]) -> String {
    listed("updating", now) + &listed("pending until the next apply for", later)
}

/// Warns of variables that no pushed application can get.
fn hint_at_namespace(namespace: Option<&Name>, users: &[ServiceName]) -> Result<(), CommandError> {
    if namespace.is_some() || !users.is_empty() {
        return Ok(());
    }
    output::line(
        "only services without a namespace can use this; for a pushed application, add --namespace APPLICATION",
    )
}

/// Returns `namespace`, or else the team of a caller who has only one.
async fn resolve_namespace(client: &Client, namespace: Option<Name>) -> Result<Option<Name>, CommandError> {
    if namespace.is_some() {
        return Ok(namespace);
    }
    let mut own = client.call(GetCaller, [], &()).await?.namespaces;
    Ok(own.pop_first().filter(|_| own.is_empty()))
}

fn parse_name(text: &str) -> Result<SecretName, CommandError> {
    if let Some((name, _)) = text.split_once('=') {
        return Err(CommandError::new(
            "a value on the command line would stay in the shell's history; nothing was set",
        )
        .hint(format!("run `icefield secret set {name}`, which asks for it, or `icefield secret import .env`")));
    }
    SecretName::new(text).map_err(|error| CommandError::new(error.to_string()))
}

/// Reads the value to set.
fn value(name: &SecretName, file: Option<&PathBuf>) -> Result<SecretValue, CommandError> {
    let mut bytes = match file {
        Some(path) => std::fs::read(path)
            .map_err(|error| CommandError::caused_by(format!("cannot read {}", path.display()), &error))?,
        None if std::io::stdin().is_terminal() && Term::stderr().is_term() => {
            connect::announce_target();
            Term::stderr().write_str(&format!("Value of {name}: "))?;
            Term::stderr().read_secure_line()?.into_bytes()
        }
        None if std::io::stdin().is_terminal() => {
            return Err(CommandError::new("cannot prompt for the value: stderr is not a terminal")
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
