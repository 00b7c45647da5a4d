//! Delivers an alert to one receiver.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use icefield_api::Alert;
use icefield_process::Run;
use icefield_raft::blocking;
use icefield_spec::{AlertReceiver, EmailReceiver};
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::{Message, SmtpTransport, Transport as _};

use super::kinds;
use crate::context::{ExternalError, secret};
use crate::monitoring::Monitoring;

/// The timeout of one delivery.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Names a receiver for an event.
pub(super) fn describe(receiver: &AlertReceiver) -> String {
    match receiver {
        // The path of a webhook is often its password.
        AlertReceiver::Webhook { endpoint } => {
            let host = endpoint.url.split(['/', '?']).nth(2).and_then(|host| host.rsplit('@').next());
            format!("the webhook at {}", host.unwrap_or_default())
        }
        AlertReceiver::Email(email) => format!("e-mail to {}", email.to.join(", ")),
        AlertReceiver::Command { .. } => "a command".into(),
    }
}

/// Sends a notification once.
pub(super) async fn send(
    monitoring: &Monitoring,
    receiver: &AlertReceiver,
    alert: &Alert,
) -> Result<(), ExternalError> {
    tokio::time::timeout(TIMEOUT, send_to(monitoring, receiver, alert)).await.unwrap_or(Err(ExternalError::Slow))
}

async fn send_to(monitoring: &Monitoring, receiver: &AlertReceiver, alert: &Alert) -> Result<(), ExternalError> {
    let json = serde_json::to_vec(alert).map_err(ExternalError::other)?;
    match receiver {
        AlertReceiver::Webhook { endpoint } => {
            monitoring.context.outside.post(&monitoring.context, endpoint, &endpoint.url, json).await
        }
        AlertReceiver::Email(email) => mail(monitoring, email, alert).await,
        AlertReceiver::Command { command } => {
            run_command(&monitoring.context.extras.alert_programs, command, &json).await
        }
    }
}

async fn mail(monitoring: &Monitoring, email: &EmailReceiver, alert: &Alert) -> Result<(), ExternalError> {
    let subject = match alert.firing.iter().map(|condition| condition.severity).max() {
        Some(severity) => format!("[{}] {severity}: {}", alert.cluster, kinds(&alert.firing)),
        None => format!("[{}] resolved: {}", alert.cluster, kinds(&alert.resolved)),
    };
    let mut message = Message::builder().from(email.sender.parse().map_err(ExternalError::other)?).subject(subject);
    for recipient in &email.to {
        message = message.to(recipient.parse().map_err(ExternalError::other)?);
    }
    let text = format!("{}\n\n`icefield status` shows all conditions.\n", alert.text);
    let message = message.header(ContentType::TEXT_PLAIN).body(text).map_err(ExternalError::other)?;
    let mut login = None;
    if let Some(name) = &email.login {
        let value = secret(&monitoring.context, name).await?;
        let parts = value.text().and_then(|text| text.trim_end().split_once(':'));
        let (user, password) =
            parts.ok_or_else(|| ExternalError::other(format!("secret {name} must have the form USER:PASSWORD")))?;
        login = Some(Credentials::new(user.into(), password.into()));
    }
    let server = email.server.clone();
    let sent = blocking(move || {
        let transport = SmtpTransport::from_url(&server)?.timeout(Some(TIMEOUT / 2));
        login
            .into_iter()
            .fold(transport, |transport, login| transport.credentials(login))
            .build()
            .send(&message)
            .map(drop)
    });
    sent.await.map_err(ExternalError::other)?.map_err(ExternalError::other)
}

/// Runs an executable that the server's operator has allowed. Write access to the fleet's spec must not grant arbitrary code execution on a
/// server.
async fn run_command(directories: &[PathBuf], command: &[String], input: &[u8]) -> Result<(), ExternalError> {
    let (name, arguments) = command.split_first().ok_or_else(|| ExternalError::other("the command is empty"))?;
    let program =
        directories.iter().map(|directory| directory.join(name)).find(|path| !name.contains('/') && path.is_file());
    let program = program.ok_or_else(|| {
        ExternalError::other(format!("{name} is not an allowed executable for this purpose on the leader"))
    })?;
    let mut command = std::process::Command::new(program);
    let run = Run::new(command.args(arguments), TIMEOUT).input(input).stdout(Stdio::null()).stderr(Stdio::inherit());
    let status = run.output_async().await.map_err(ExternalError::other)?.status;
    if status.success() { Ok(()) } else { Err(ExternalError::other(format!("{name} failed with {status}"))) }
}
