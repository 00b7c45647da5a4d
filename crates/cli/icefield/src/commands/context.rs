//! `context`, `whoami` and `logout`.

use clap::{Args, Subcommand};
use icefield_api::CallerStatus;
use icefield_api::operations::GetCaller;
use icefield_command::CommandError;
#[cfg(feature = "linux")]
use icefield_dev_cluster::Registry;
use serde::Serialize;

use crate::args::{ClusterArgs, JsonArgs};
use crate::connect::Target;
use crate::contexts::Contexts;
#[cfg(feature = "linux")]
use crate::contexts::DEV_CONTEXT;
use crate::render::Table;
use crate::{connect, output};

/// Lists and selects the clusters that you can use
///
/// Each `icefield login` is a context. `dev` is the dev cluster of the working directory. It stays selected there after it has stopped, so
/// that no command goes to a real cluster by accident.
#[derive(Debug, Args)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Debug, Subcommand)]
enum ContextCommand {
    /// Lists the contexts, and marks the one that commands in this directory use
    List {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Selects the context for later commands
    Use {
        /// The context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

/// Shows which cluster commands go to, and who you are there
#[derive(Debug, Args)]
pub(crate) struct WhoamiArgs {
    #[command(flatten)]
    json: JsonArgs,
}

/// Removes the current context, or the one in --context, with its token
#[derive(Debug, Args)]
pub(crate) struct LogoutArgs {}

/// The JSON of `context list`.
#[derive(Serialize)]
struct ContextList {
    schema: u32,
    contexts: Vec<ListedContext>,
}

#[derive(Serialize)]
struct ListedContext {
    name: String,
    selected: bool,
    servers: Vec<String>,
    /// The source file of a dev cluster.
    file: Option<String>,
}

/// The JSON of `whoami`.
#[derive(Serialize)]
struct Whoami<'a> {
    schema: u32,
    context: Option<&'a str>,
    #[serde(flatten)]
    caller: CallerStatus,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &ContextArgs) -> Result<u8, CommandError> {
    match &arguments.command {
        ContextCommand::List { json } => list(cluster, *json)?,
        ContextCommand::Use { name } => select(name)?,
    }
    Ok(0)
}

fn list(cluster: &ClusterArgs, json: JsonArgs) -> Result<(), CommandError> {
    // The list must work when no cluster can be selected: that is when users ask for it.
    let target = Target::select(cluster).ok().flatten();
    let logins = Contexts::load()?.logins.into_iter().map(|login| ListedContext {
        selected: target.as_ref().and_then(Target::context) == Some(&login.name),
        name: login.name,
        servers: login.servers,
        file: None,
    });
    #[cfg(feature = "linux")]
    let logins = logins.chain(Registry::open()?.running().into_iter().map(|running| ListedContext {
        name: DEV_CONTEXT.into(),
        selected: matches!(&target, Some(Target::Dev(selected)) if selected.data == running.data),
        servers: running.urls(),
        file: Some(running.file.display().to_string()),
    }));
    let contexts: Vec<ListedContext> = logins.collect();
    if json.json {
        return output::json(&ContextList { schema: 1, contexts });
    }
    if contexts.is_empty() {
        return output::line("no contexts; create one with `icefield login URL`");
    }
    let mut table = Table::new(["", "CONTEXT", "SERVER", "FILE"]);
    for ListedContext { name, selected, servers, file } in contexts {
        let mark = if selected { "*" } else { "" };
        table.row([mark.into(), name, servers.into_iter().next().unwrap_or_default(), file.unwrap_or_default()]);
    }
    output::print(&table.render())
}

fn select(name: &str) -> Result<(), CommandError> {
    #[cfg(feature = "linux")]
    if name == DEV_CONTEXT {
        let registry = Registry::open()?;
        if !registry.reselect()? {
            return Err(CommandError::new("this directory has no dev cluster")
                .hint("start one with `icefield dev`, or add `--context dev` to use that of another project"));
        }
        return output::line(&match registry.find(None)? {
            Some(running) => format!("commands here go to the {}", Target::Dev(running)),
            None => "commands here go to this project's dev cluster; start it with `icefield dev`".into(),
        });
    }
    let login = Contexts::update(|contexts| {
        let login = contexts.require(name)?.clone();
        contexts.current = Some(name.to_owned());
        Ok(login)
    })?;
    #[cfg(feature = "linux")]
    Registry::open()?.deselect()?;
    output::line(&format!(
        "commands go to the {}, except in other projects with a dev cluster",
        Target::Context(Box::new(login))
    ))
}

pub(crate) fn whoami(cluster: &ClusterArgs, arguments: &WhoamiArgs) -> Result<u8, CommandError> {
    let target = Target::require(cluster)?;
    // First, because it is known even if the cluster does not respond.
    if !arguments.json.json {
        output::line(&target.to_string())?;
    }
    let caller = connect::runtime()?.block_on(target.client()?.call(GetCaller, [], &()))?;
    if arguments.json.json {
        output::json(&Whoami { schema: 1, context: target.context(), caller })?;
        return Ok(0);
    }
    let user = caller.name.as_ref().map_or("its developer", |name| name.as_str());
    let teams: Vec<&str> = caller.namespaces.iter().map(|name| name.as_str()).collect();
    let limit = if teams.is_empty() { String::new() } else { format!(" in {}", teams.join(", ")) };
    output::line(&format!("you are {user}, with the role {}{limit}", caller.role))?;
    Ok(0)
}

pub(crate) fn log_out(cluster: &ClusterArgs) -> Result<u8, CommandError> {
    #[cfg(feature = "linux")]
    if cluster.context_name().is_none() && cluster.server.is_empty() && Registry::open()?.is_selected() {
        let name = Contexts::load()?.current.unwrap_or_else(|| "NAME".into());
        return Err(CommandError::new("commands here go to a dev cluster, which has no login")
            .hint(format!("to log out of another cluster, use `icefield --context {name} logout`")));
    }
    let name = Contexts::update(|contexts| {
        let login = match (cluster.context_name(), cluster.server.as_slice()) {
            (Some(name), _) => Some(contexts.require(&name)?),
            (None, []) => contexts.current(),
            (None, urls) => contexts.for_servers(&connect::server_urls(urls)?),
        };
        let none = || CommandError::new("you are not logged in").hint("see `icefield context list`");
        let name = login.ok_or_else(none)?.name.clone();
        contexts.remove(&name);
        Ok(name)
    })?;
    output::line(&format!("logged out of {name}; copies of the token stay valid until it expires or is revoked"))?;
    Ok(0)
}
