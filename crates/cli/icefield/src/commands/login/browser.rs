//! The authorization code flow with a loopback redirect (RFC 8252, section 7.3).

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use axum::Router;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::routing::get;
use icefield_api::operations::GetLoginOptions;
use icefield_api::{Line, LoginGrant};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::environment::variable;
use openidconnect::url::Url;
use openidconnect::{CsrfToken, PkceCodeChallenge};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::output;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);

/// The query of the provider's redirect (RFC 6749, section 4.1.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct Callback {
    state: String,
    code: Option<String>,
    error: Line,
    error_description: Line,
}

/// Sends the user to the provider, and waits for the redirect to `port`.
pub(super) async fn authorize(client: &Client, port: u16) -> Result<LoginGrant, CommandError> {
    let url = client.call(GetLoginOptions, [], &()).await?.authorization_url;
    // xdg-open would hand other schemes to other programs.
    let url = url.and_then(|url| Url::parse(&url).ok()).filter(|url| url.scheme() == "https");
    let mut url = url.ok_or_else(|| CommandError::new("this cluster has no single sign-on for users"))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        CommandError::caused_by(format!("cannot listen on port {port}"), &error).hint("use --callback-port or --device")
    })?;
    let redirect_uri = format!("http://{}/callback", listener.local_addr()?);
    let state = CsrfToken::new_random().into_secret();
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    url.query_pairs_mut().extend_pairs([
        ("redirect_uri", redirect_uri.as_str()),
        ("state", &state),
        ("nonce", challenge.as_str()),
        ("code_challenge", challenge.as_str()),
        ("code_challenge_method", "S256"),
    ]);
    output::print_to_stderr(&format!(
        "Log in at this URL (without a browser on this machine, use --device):\n  {url}\n"
    ));
    let mut browser = tokio::process::Command::new(variable("BROWSER").unwrap_or_else(|| "xdg-open".into()));
    // If this fails, the user opens the printed URL.
    let _ = browser.arg(url.as_str()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();

    let Ok(Some(callback)) = tokio::time::timeout(LOGIN_TIMEOUT, serve(listener, state).recv()).await else {
        return Err(CommandError::new(format!("the login timed out after {LOGIN_TIMEOUT:?}"))
            .hint(format!("the provider must allow the redirect URI {redirect_uri}")));
    };
    let Callback { code, error, error_description, .. } = callback;
    let rejected = || CommandError::new(format!("the OpenID provider rejected the login: {error} {error_description}"));
    Ok(LoginGrant::AuthorizationCode {
        code: code.ok_or_else(rejected)?,
        verifier: verifier.into_secret(),
        redirect_uri,
    })
}

/// Serves the redirect URI until the runtime stops, and returns the callbacks that carry `state`.
fn serve(listener: TcpListener, state: String) -> mpsc::Receiver<Callback> {
    let (sender, callbacks) = mpsc::channel(1);
    let handler = move |Query(callback): Query<Callback>| async move {
        if callback.state != state {
            return (StatusCode::BAD_REQUEST, "This response belongs to another login.");
        }
        let _ = sender.try_send(callback);
        (StatusCode::OK, "You can close this tab. The terminal shows the result.")
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/callback", get(handler))).into_future());
    callbacks
}
