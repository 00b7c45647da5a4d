//! DNS-01 through [lego](https://go-acme.github.io/lego/) 4 or 5. It gets a signing request, so the private key never reaches a file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use icefield_process::{Run, SHORT};
use icefield_spec::{DnsProvider, Revision};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::fs;
use tokio::sync::Mutex;

use super::plan::WantedCertificate;
use crate::context::{Context, ExternalError, secret};

/// The maximum number of concurrent processes for the operator's names.
const OPERATOR_SLOTS: usize = 2;
/// The maximum number of concurrent processes for the names of all teams.
const TEAM_SLOTS: usize = 2;
/// The limit for a process that hangs. Each provider has its own propagation timeout, mostly of a few minutes.
const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The variables of the server that lego inherits.
const INHERITED: [&str; 5] = ["PATH", "HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"];
/// The number of characters at the end of lego's output that an error quotes.
const MAX_QUOTED: usize = 400;

#[derive(Debug, thiserror::Error)]
pub(super) enum LegoError {
    #[error("{0}; install it on all servers")]
    Spawn(io::Error),
    #[error("cannot access the files of lego: {0}")]
    Files(#[from] io::Error),
    #[error("{0}")]
    Secret(#[from] ExternalError),
    #[error("cannot create a signing request: {0}")]
    Request(#[from] rcgen::Error),
    #[error("lego failed: {0}")]
    Failed(String),
}

/// The locks of lego's working directories. Each keeps its ACME account, because CAs limit registrations.
#[derive(Default)]
pub(super) struct Lego([Mutex<()>; OPERATOR_SLOTS + TEAM_SLOTS]);

impl Lego {
    /// Orders a certificate. Returns its chain and key as PEM.
    pub(super) async fn obtain(
        &self,
        context: &Context,
        wanted: &WantedCertificate,
        dns: &DnsProvider,
    ) -> Result<String, LegoError> {
        let host = wanted.name();
        // A name and its wildcard have the same TXT record, so they take turns. No team can delay the operator's names.
        let hash = Revision::of(host.trim_start_matches("*.")).to_u32() as usize;
        let slot = if wanted.team.is_some() { OPERATOR_SLOTS + hash % TEAM_SLOTS } else { hash % OPERATOR_SLOTS };
        let _guard = self.0[slot].lock().await;
        let directory = context.data.join(format!("lego/{slot}"));
        let certificates = directory.join("certificates");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&certificates).await?;
        fs::remove_dir_all(&certificates).await?;

        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new([host.to_owned()])?;
        // A common name is limited to 64 bytes.
        parameters.distinguished_name = DistinguishedName::new();
        let request = parameters.serialize_request(&key)?.pem()?;
        fs::write(directory.join("request.pem"), request).await?;

        run(context, wanted, dns, &directory).await?;
        Ok(format!("{}\n{}", read_chain(&certificates).await?.trim_end(), key.serialize_pem()))
    }
}

async fn run(
    context: &Context,
    wanted: &WantedCertificate,
    dns: &DnsProvider,
    directory: &Path,
) -> Result<(), LegoError> {
    let mut credentials = BTreeMap::new();
    for (variable, name) in &dns.secret_env {
        let value = secret(context, name).await?;
        let text = value.text().ok_or_else(|| ExternalError::Secret(name.clone()))?;
        credentials.insert(variable, text.trim().to_owned());
    }
    let mut options = vec![
        "--accept-tos".to_owned(),
        "--path=.".to_owned(),
        "--csr=request.pem".to_owned(),
        format!("--email={}", wanted.acme.email),
        format!("--server={}", wanted.acme.directory),
        format!("--dns={}", dns.provider),
    ];
    options.extend(dns.resolvers.iter().map(|resolver| format!("--dns.resolvers={resolver}")));

    // Version 5 moved the options behind the subcommand. Debian's build does not know its version.
    let help = Run::new(command(directory).arg("--help"), SHORT).output_async().await.map_err(LegoError::Spawn)?;
    let mut lego = command(directory);
    if String::from_utf8_lossy(&help.stdout).contains("--accept-tos") {
        lego.args(options).arg("run");
    } else {
        lego.arg("run").args(options);
    }
    lego.envs(&dns.env).envs(&credentials).env("SSL_CERT_FILE", std::path::absolute(&context.extras.authorities)?);
    // A CNAME in a team's zone could point to any TXT record of the operator, which lego would replace and then delete.
    if wanted.team.is_some() {
        lego.env("LEGO_DISABLE_CNAME_SUPPORT", "true");
    }
    let output =
        Run::new(&mut lego, TIMEOUT).output_async().await.map_err(|error| LegoError::Failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let log = [output.stdout, output.stderr].concat();
    let reason = last_error(&String::from_utf8_lossy(&log), credentials.values());
    Err(LegoError::Failed(format!("{reason} ({})", output.status)))
}

fn command(directory: &Path) -> Command {
    let mut command = Command::new("lego");
    command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.current_dir(directory);
    command
}

/// Reads the only chain in `directory`. Its file name depends on lego's version.
async fn read_chain(directory: &Path) -> Result<String, LegoError> {
    let mut entries = fs::read_dir(directory).await?;
    while let Some(entry) = entries.next_entry().await? {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "json") {
            return Ok(fs::read_to_string(path.with_extension("crt")).await?);
        }
    }
    Err(LegoError::Failed("it wrote no certificate".into()))
}

/// Returns the end of the last line of a log, without credentials. Some providers quote URLs with tokens.
fn last_error<'a>(log: &str, credentials: impl Iterator<Item = &'a String>) -> String {
    let log = credentials
        .filter(|value| !value.is_empty())
        .fold(log.to_owned(), |log, value| log.replace(value, "[redacted]"));
    let line = log.trim_end().lines().next_back().unwrap_or_default();
    line.chars().skip(line.chars().count().saturating_sub(MAX_QUOTED)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_no_credentials() {
        let credentials = ["hunter2".to_owned(), String::new()];
        assert_eq!(
            last_error("starting\nGET /?token=hunter2: 403\n\n", credentials.iter()),
            "GET /?token=[redacted]: 403"
        );
    }
}
