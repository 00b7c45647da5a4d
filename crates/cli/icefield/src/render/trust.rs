use icefield_api::{CaStatus, JoinTokenStatus, RotationPhase, UserTokenStatus};
use icefield_command::paint::style;
use icefield_pki::TokenId;
use icefield_spec::Timestamp;

use super::{Table, count, time};

const TIME: &str = "%Y-%m-%d %H:%M:%S";

/// Returns the cluster's CAs, and the progress of a rotation.
pub(crate) fn authorities(status: &CaStatus) -> String {
    if status.authorities.is_empty() {
        return "This cluster has no CA: it runs without TLS.\n".into();
    }
    let mut table = Table::new(["CA", "STATE", "EXPIRES"]);
    for authority in &status.authorities {
        let state = if authority.signs { style("signing").green() } else { style("trusted").dim() };
        table.row([authority.fingerprint.to_string(), state.to_string(), time(authority.expires, TIME)]);
    }
    let mut text = table.render();
    if let Some(phase) = status.phase {
        let phase = match phase {
            RotationPhase::Distributing => "distributing the new CA",
            RotationPhase::Renewing => "reissuing all machine certificates from the new CA",
        };
        text.push_str(&format!("\nrotation: {phase}\n"));
        if let Some(until) = status.until {
            text.push_str(&format!("  until {} at least\n", time(until, TIME)));
        }
        for identity in &status.waits_for {
            text.push_str(&format!("  waiting for {identity}\n"));
        }
    }
    for name in &status.outdated_tokens {
        text.push_str(&format!(
            "\n{} the token of {name} pins a retired CA and cannot be used for new logins; replace it with `icefield auth token \
             rotate {name}`\n",
            style("!").yellow()
        ));
    }
    text
}

/// Renders the join token table.
pub(crate) fn join_tokens(tokens: &[JoinTokenStatus]) -> String {
    let mut table = Table::new(["ID", "FOR", "EXPIRES", "CREATED BY", "USED BY"]);
    for token in tokens {
        let role = match (&token.name, &token.pool) {
            (Some(name), _) => format!("{} {name}", token.role),
            (None, Some(pool)) => format!("pool {}", pool.name),
            (None, None) => format!("any {}", token.role),
        };
        let used = match &token.pool {
            Some(pool) => format!("{} of {}", token.joined, pool.limit),
            None => token.used_by.as_ref().map_or(String::new(), ToString::to_string),
        };
        table.row([token.id.to_string(), role, time(token.expires, TIME), token.by.clone(), used]);
    }
    table.render()
}

/// Returns a line for each user token. Tokens that expire soon after `now` are highlighted.
pub(crate) fn user_tokens(tokens: &[UserTokenStatus], now: Timestamp) -> String {
    let mut table = Table::new(["NAME", "ROLE", "NAMESPACES", "CREATED", "BY", "SECRETS"]);
    let secret = |(id, ends): &(TokenId, Option<Timestamp>)| match ends {
        Some(ends) if *ends - now <= UserTokenStatus::EXPIRY_WARNING => {
            format!("{id} {}", style(format!("until {} ({})", time(*ends, TIME), expires_in(*ends, now))).yellow())
        }
        Some(ends) => format!("{id} until {}", time(*ends, TIME)),
        None => format!("{id} forever"),
    };
    for token in tokens {
        let namespaces: Vec<&str> = token.namespaces.iter().map(icefield_spec::Name::as_str).collect();
        let secrets: Vec<String> = token.secrets.iter().map(secret).collect();
        let secrets = if secrets.is_empty() { style("expired").red().to_string() } else { secrets.join(", ") };
        table.row([
            token.name.to_string(),
            token.role.to_string(),
            namespaces.join(", "),
            time(token.created, TIME),
            token.by.clone(),
            secrets,
        ]);
    }
    table.render()
}

/// Returns the warning for a token that expires soon.
pub(crate) fn token_expiry_warning(ends: Timestamp, now: Timestamp) -> String {
    format!(
        "{} your token expires {}, at {}; ask an admin for a new one (`icefield auth token rotate NAME`) and log in with it\n",
        style("!").yellow(),
        expires_in(ends, now),
        time(ends, TIME)
    )
}

fn expires_in(ends: Timestamp, now: Timestamp) -> String {
    match (ends - now).get() / 3_600_000 {
        0 => "within an hour".to_owned(),
        hours @ ..24 => format!("in {}", count(hours, "hour")),
        hours => format!("in {}", count(hours / 24, "day")),
    }
}

#[cfg(test)]
mod tests {
    use icefield_api::Role;
    use icefield_spec::Millis;

    use super::*;

    #[test]
    fn expiring_expired_and_permanent_tokens_differ() {
        let day = |day: u64| Timestamp::from_millis(day * 24 * 3_600_000);
        let listed = |secrets: &[Option<Timestamp>]| {
            let id = "abcdefg2".parse::<TokenId>().unwrap();
            let token = UserTokenStatus {
                ssh_keys: Default::default(),
                name: icefield_spec::Name::new("vera").unwrap(),
                role: Role::Viewer,
                namespaces: Default::default(),
                created: day(0),
                by: "user admin".into(),
                secrets: secrets.iter().map(|ends| (id, *ends)).collect(),
            };
            console::strip_ansi_codes(&user_tokens(&[token], day(100))).into_owned()
        };
        assert!(listed(&[Some(day(105))]).contains("in 5 days"));
        assert!(!listed(&[Some(day(190))]).contains("days"));
        assert!(listed(&[None]).contains("forever"));
        assert!(listed(&[]).contains("expired"));
        assert!(token_expiry_warning(day(100) + Millis::new(1), day(100)).contains("expires within an hour"));
        assert!(token_expiry_warning(day(100) + Millis::new(7_200_000), day(100)).contains("expires in 2 hours"));
    }
}
