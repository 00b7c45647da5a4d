//! Logins through single sign-on.

use std::io::{IsTerminal as _, Read as _};
use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::operations::{AuthorizeDevice, LogIn};
use icefield_api::{LoginGrant, LoginRequest, LoginResponse, Role, SessionToken};
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_pki::Fingerprint;

use crate::contexts::Login;
use crate::{connect, output, render};

const MAX_ID_TOKEN_SIZE: u64 = 64 << 10;

#[derive(Debug, Args)]
pub(super) struct SsoLoginArgs {
    /// Single sign-on in a browser on this machine
    #[arg(long, group = "flow")]
    sso: bool,
    /// Single sign-on with a device code, in a browser anywhere
    #[arg(long, group = "flow")]
    device: bool,
    /// Exchange the OIDC ID token of a CI job, read from stdin
    #[arg(long, group = "flow")]
    id_token: bool,
    /// The fingerprint of the cluster's CA, for the first single sign-on; `icefield auth sso show` prints it
    #[arg(long, value_name = "FINGERPRINT", requires = "flow")]
    ca: Option<Fingerprint>,
    /// Assume this role instead of your highest one
    #[arg(long, requires = "flow")]
    role: Option<Role>,
    /// Print the session's token instead of saving it: for ICEFIELD_TOKEN, or `git push` over HTTPS
    #[arg(long, requires = "flow")]
    print_token: bool,
    /// The port of the redirect URI of --sso, `http://127.0.0.1:PORT/callback`
    #[arg(long, value_name = "PORT", default_value_t = 7710)]
    callback_port: u16,
}

impl SsoLoginArgs {
    pub(super) const fn is_requested(&self) -> bool {
        self.sso || self.device || self.id_token
    }
}

pub(super) fn run(
    arguments: &SsoLoginArgs,
    mut urls: Vec<String>,
    last: Option<&Login>,
    context: Option<String>,
) -> Result<(), CommandError> {
    if let Some(last) = last
        && urls.is_empty()
    {
        urls.clone_from(&last.servers);
    }
    // A grant is as good as a token, so it goes only to a server that is verified.
    let client = match (arguments.ca, last) {
        (Some(ca), _) if !urls.is_empty() => connect::anonymous(urls.clone(), ca),
        (None, Some(last)) if last.has(&urls) => last.anonymous_client(urls.clone()),
        _ => {
            return Err(CommandError::new("the first login to a cluster needs its URL and --ca")
                .hint("ask an admin for the command that `icefield auth sso show` prints"));
        }
    };
    let runtime = connect::runtime()?;
    // A login can take minutes, so it must not depend on one server.
    for server in runtime.block_on(client.trust())?.servers {
        if !urls.contains(&server.url) {
            urls.push(server.url);
        }
    }
    client.set_servers(urls.clone());
    let session = runtime.block_on(open_session(&client, arguments))?;
    let until = render::time(session.expires, "%Y-%m-%d %H:%M");
    output::print_to_stderr(&format!("you are {}, {}, until {until}\n", session.user, session.permissions));
    let token = session.token.text().unwrap_or_default();
    if arguments.print_token {
        return output::line(token);
    }
    super::log_in(urls, token, context)
}

async fn open_session(client: &Client, arguments: &SsoLoginArgs) -> Result<SessionToken, CommandError> {
    let role = arguments.role;
    let grant = if arguments.device {
        return device_flow(client, role).await;
    } else if arguments.id_token {
        LoginGrant::IdToken { token: read_id_token()? }
    } else {
        super::browser::authorize(client, arguments.callback_port).await?
    };
    match client.call(LogIn, [], &LoginRequest { grant, role }).await.map_err(login_error)? {
        LoginResponse::Granted(session) => Ok(session),
        LoginResponse::Pending { .. } => Err(CommandError::new("the server did not complete the login")),
    }
}

async fn device_flow(client: &Client, role: Option<Role>) -> Result<SessionToken, CommandError> {
    let device = client.call(AuthorizeDevice, [], &()).await.map_err(login_error)?;
    output::print_to_stderr(&format!(
        "Open this URL on any device, and enter or confirm the code {}:\n  {}\n",
        device.user_code, device.verification_uri
    ));
    let deadline = Instant::now() + Duration::from_secs(device.expires_in.into());
    let mut interval = device.interval;
    while Instant::now() < deadline {
        tokio::time::sleep(Duration::from_secs(interval.max(1).into())).await;
        let grant = LoginGrant::DeviceCode { code: device.device_code.clone(), interval };
        match client.call(LogIn, [], &LoginRequest { grant, role }).await.map_err(login_error)? {
            LoginResponse::Granted(session) => return Ok(session),
            LoginResponse::Pending { interval: next } => interval = next,
        }
    }
    Err(CommandError::new("the device code expired").hint("log in again"))
}

fn read_id_token() -> Result<String, CommandError> {
    let mut token = String::new();
    if !std::io::stdin().is_terminal() {
        std::io::stdin().take(MAX_ID_TOKEN_SIZE).read_to_string(&mut token)?;
    }
    if token.trim().is_empty() {
        return Err(CommandError::new("no ID token on stdin").hint("pipe the ID token into this command"));
    }
    Ok(token.trim().into())
}

/// Omits the usual hints, which recommend logging in.
fn login_error(error: ClientError) -> CommandError {
    match error {
        ClientError::Rejected(body) => CommandError::new(body.message),
        error => error.into(),
    }
}
