use icefield_api::{ConditionKind, ServerEntry, Servers};
use icefield_command::paint::style;

use crate::render::{Table, conditions, time};

/// Renders the server table.
pub(crate) fn servers(response: &Servers) -> String {
    let mut table = Table::new(["SERVER", "ROLE", "STATE", "URL", "NOTE"]);
    for server in &response.servers {
        let role = match (server.leader, server.voter) {
            (true, _) => style("leader").green().to_string(),
            (false, true) => "voter".into(),
            (false, false) => style("learner").yellow().to_string(),
        };
        let full = conditions::find(&response.conditions, ConditionKind::DiskPressure, "server", &server.name);
        let state = match server.reachable {
            true if full.is_some() => style("disk full".to_owned()).red(),
            true => style("alive".to_owned()).green(),
            false => style(unreachable_state(response, server)).red(),
        };
        let note = conditions::notes(&response.conditions, "server", &server.name).join("; ");
        table.row([server.name.clone(), role, state.to_string(), server.api.clone(), note]);
    }
    table.render()
}

fn unreachable_state(response: &Servers, server: &ServerEntry) -> String {
    match conditions::find(&response.conditions, ConditionKind::ServerLost, "server", &server.name)
        .and_then(|lost| lost.since)
    {
        Some(since) => format!("unreachable since {}", time(since, "%Y-%m-%d %H:%M:%S")),
        None => "unreachable".into(),
    }
}
