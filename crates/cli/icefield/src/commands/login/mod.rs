mod browser;
mod sso;

use std::io::{IsTerminal as _, Read as _};

use clap::Args;
use console::Term;
use icefield_api::operations::GetCaller;
use icefield_client::Client;
use icefield_command::CommandError;

use crate::args::ClusterArgs;
use crate::contexts::{Contexts, DEV_CONTEXT, Login};
use crate::{connect, output};

/// Logs in to a cluster, with a token or single sign-on
///
/// Without --token or ICEFIELD_TOKEN, the token is read from stdin, or from a hidden prompt on a terminal. Empty input reuses your current
/// token. The login becomes the current context; it has the cluster's name, or the one in --context. It is saved to contexts.json in
/// $ICEFIELD_HOME or ~/.config/icefield, readable only by you.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// The URL of any server; several may be given, separated by commas. Single sign-on defaults to those of the current context
    #[arg(required_unless_present = "flow", value_delimiter = ',', value_name = "URL")]
    urls: Vec<String>,
    /// The token. Others on this machine may see it on the command line; stdin is safer
    #[arg(long, env = "ICEFIELD_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    #[command(flatten)]
    sso: sso::SsoLoginArgs,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &LoginArgs) -> Result<u8, CommandError> {
    let urls = arguments.urls.iter().map(|url| connect::checked(url)).collect::<Result<Vec<_>, _>>()?;
    if !urls.iter().all(|url| url.starts_with("https://")) {
        return Err(CommandError::new("a plain HTTP cluster needs no login").hint("use --server with its URL"));
    }
    let context = cluster.context_name();
    if context.as_ref().is_some_and(|name| name == DEV_CONTEXT || name.is_empty()) {
        return Err(CommandError::new(format!(
            "a context needs a name other than {DEV_CONTEXT}, which is the dev cluster"
        )));
    }
    let contexts = Contexts::load()?;
    let login = match &context {
        Some(name) => contexts.get(name).filter(|login| urls.is_empty() || login.has(&urls)),
        None if urls.is_empty() => contexts.current(),
        None => contexts.for_servers(&urls),
    };
    if arguments.sso.is_requested() {
        return sso::run(&arguments.sso, urls, login, context).map(|()| 0);
    }
    let text = match &arguments.token {
        Some(token) => token.clone(),
        None if std::io::stdin().is_terminal() => prompt_for_token(login.is_some())?,
        None => {
            let mut text = String::new();
            std::io::stdin().lock().take(4_096).read_to_string(&mut text)?;
            text
        }
    };
    // A user who is logged in can refresh the servers' URLs without giving the token again. The token pins its cluster's CA, so no other
    // cluster gets it.
    let text = match login.or_else(|| contexts.for_servers(&urls)).or_else(|| contexts.current()) {
        Some(known) if text.trim().is_empty() => known.token.clone(),
        _ => text,
    };
    log_in(urls, &text, context)?;
    Ok(0)
}

/// Verifies a token against the cluster at `urls`, and saves the login as the current context, under the name `context` if there is one.
pub(crate) fn log_in(urls: Vec<String>, token: &str, context: Option<String>) -> Result<(), CommandError> {
    let token = connect::read_token(token)?;
    let client: Client = connect::pinned(urls.clone(), &token);
    let (trust, servers, caller) = connect::runtime()?.block_on(async {
        let trust = client.trust().await?;
        // The first request needs no token. This one does, so it shows if the token is valid.
        Ok::<_, CommandError>((trust, client.members().await?, client.call(GetCaller, [], &()).await?))
    })?;
    if !trust.bundle.contains(token.authority()) {
        return Err(CommandError::new("the cluster's CA bundle does not contain the CA pinned in the token"));
    }
    // The URLs that the user gave are known to work from here, so they come first.
    let others = servers.servers.into_iter().map(|server| server.api).filter(|known| !urls.contains(known));
    let all: Vec<String> = urls.iter().cloned().chain(others).collect();
    let name = Contexts::update(|contexts| {
        // A new cluster has no name until a file is applied.
        let wanted = caller.cluster.as_ref().map_or("default", |name| name.as_str());
        let name = context.unwrap_or_else(|| contexts.name_for(token.authority(), wanted));
        contexts.insert(Login::new(name.clone(), all, trust, token.reveal()));
        Ok(name)
    })?;
    output::line(&format!("logged in; the current context is {name}"))?;
    #[cfg(feature = "linux")]
    {
        // Renewing a session must not take a project away from its running dev cluster.
        let registry = icefield_dev_cluster::Registry::open()?;
        if registry.is_selected() && !matches!(registry.find(None), Ok(None)) {
            return output::line(&format!(
                "commands in this directory still go to its dev cluster; switch with `icefield context use {name}`"
            ));
        }
        registry.deselect()?;
    }
    Ok(())
}

/// Prompts for the token without echo.
fn prompt_for_token(is_logged_in: bool) -> Result<String, CommandError> {
    // One of the two outputs may be a file.
    let Some(term) = [Term::stderr(), Term::stdout()].into_iter().find(Term::is_term) else {
        return Err(CommandError::new("cannot prompt for the token: the output is not a terminal")
            .hint("read the token from a file with `icefield login URL < FILE`"));
    };
    let or_none = if is_logged_in { " (Enter keeps the current one)" } else { "" };
    term.write_str(&format!("Token{or_none}: "))?;
    Ok(term.read_secure_line()?)
}
