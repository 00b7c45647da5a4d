use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use icefield_api::SsoConfig;
use icefield_api::operations::{GetSso, SetSso};
use icefield_client::Client;
use icefield_command::CommandError;

use crate::args::{ClusterArgs, JsonArgs};
use crate::{connect, output, render};

const MAX_FILE_SIZE: u64 = 1 << 20;

/// Configures single sign-on (OIDC) for users and CI
#[derive(Debug, Args)]
pub(crate) struct SsoArgs {
    #[command(subcommand)]
    command: SsoCommand,
}

#[derive(Debug, Subcommand)]
enum SsoCommand {
    /// Replaces the configuration; sessions of changed or removed role bindings are revoked immediately
    Apply {
        /// A YAML file with OpenID providers and role bindings
        file: PathBuf,
    },
    /// Prints the configuration, and the command to log in with
    Show {
        #[command(flatten)]
        json: JsonArgs,
    },
    /// Removes the configuration, and revokes all sessions
    Disable,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &SsoArgs) -> Result<u8, CommandError> {
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        match &arguments.command {
            SsoCommand::Apply { file } => {
                let config = read(file)?;
                // First, because the change may end the admin's own session.
                let commands = login_commands(&client, &config).await?;
                let old = client.call(GetSso, [], &()).await?.binding_ids();
                client.call(SetSso, [], &config).await?;
                match old.difference(&config.binding_ids()).count() {
                    0 => {}
                    gone => output::line(&format!(
                        "revoked the sessions of {}",
                        render::count(gone as u64, "changed or removed binding")
                    ))?,
                }
                output::print(&format!("single sign-on configured\n{commands}"))?;
            }
            SsoCommand::Show { json } => {
                let config = client.call(GetSso, [], &()).await?;
                if json.json {
                    output::json(&config)?;
                } else if config == SsoConfig::default() {
                    output::line("single sign-on is not configured")?;
                } else {
                    let yaml = serde_saphyr::to_string(&config);
                    output::print(&yaml.map_err(|error| CommandError::caused_by("cannot write YAML", &error))?)?;
                    output::print_to_stderr(&format!("\n{}", login_commands(&client, &config).await?));
                }
            }
            SsoCommand::Disable => {
                client.call(SetSso, [], &SsoConfig::default()).await?;
                output::line("single sign-on disabled")?;
            }
        }
        Ok(0)
    })
}

fn read(path: &Path) -> Result<SsoConfig, CommandError> {
    let invalid = |cause: String| {
        cause.lines().fold(CommandError::new(format!("cannot use {}", path.display())), CommandError::cause)
    };
    let text = File::open(path).and_then(|file| std::io::read_to_string(file.take(MAX_FILE_SIZE)));
    let text = text.map_err(|error| invalid(error.to_string()))?;
    if text.len() as u64 == MAX_FILE_SIZE {
        return Err(invalid("the file is too large".into()));
    }
    let config: SsoConfig = serde_saphyr::from_str(&text).map_err(|error| invalid(error.to_string()))?;
    if config == SsoConfig::default() {
        return Err(
            invalid("the file defines no provider".into()).hint("`icefield auth sso disable` turns single sign-on off")
        );
    }
    config.validate().map_err(|error| invalid(error.to_string()))?;
    Ok(config)
}

async fn login_commands(client: &Client, config: &SsoConfig) -> Result<String, CommandError> {
    let ca = client.trust().await?.signer;
    let login = format!("icefield login {} --ca {ca}", client.servers().join(","));
    let mut text = String::new();
    if config.users.is_some() {
        text += &format!("users log in with: {login} --sso\n");
    }
    if !config.ci.is_empty() {
        text += &format!("CI logs in with: {login} --id-token < FILE\n");
    }
    Ok(text)
}
