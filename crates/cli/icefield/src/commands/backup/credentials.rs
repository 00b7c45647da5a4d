use clap::Args;
use icefield_api::operations::RevealBackupCredentials;
use icefield_api::{RepositoryCredentials, SecretValue, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_plan::RepositoryId;
use icefield_spec::BackupTarget;

use super::{backups_of, full_owner};
use crate::output;

/// The arguments of `icefield backup credentials`.
#[derive(Debug, Args)]
pub(super) struct CredentialsArgs {
    /// The service, the replica (db/0), the job, or the shared volume (shared:media)
    owner: VolumeOwner,
    /// The repository, if the owner has several
    #[arg(long, value_name = "ID")]
    repository: Option<RepositoryId>,
}

pub(super) async fn run(client: &Client, arguments: &CredentialsArgs) -> Result<(), CommandError> {
    let owner = &full_owner(client, &arguments.owner).await?;
    let mut repositories = backups_of(client, owner).await?.repositories;
    repositories.retain(|repository| arguments.repository.is_none_or(|id| id == repository.id));
    match repositories.as_slice() {
        [] => Err(CommandError::new(format!("no repository found for {owner}"))
            .hint(format!("`icefield backup list {owner}` shows its repositories"))),
        [repository] => output::content(&script(&client.call(RevealBackupCredentials, [&repository.id], &()).await?)),
        several => {
            let error =
                CommandError::new(format!("{owner} has several repositories")).hint("choose one with --repository");
            let choices = several.iter().map(|one| format!("{}: {} {} on {}", one.id, one.owner, one.key, one.target));
            Err(choices.fold(error, CommandError::cause))
        }
    }
}

/// Returns shell commands that set the variables of restic, with a comment on anything else that it needs.
fn script(credentials: &RepositoryCredentials) -> String {
    let RepositoryCredentials { repository, target, password, secrets, .. } = credentials;
    let mut variables = vec![("RESTIC_REPOSITORY", Some(repository.as_str())), ("RESTIC_PASSWORD", password.text())];
    let comment = match target {
        BackupTarget::S3 { access_key, secret_key, region, .. } => {
            let secret = |name| secrets.get(name).and_then(SecretValue::text).map(str::trim);
            variables.push(("AWS_ACCESS_KEY_ID", secret(access_key)));
            variables.push(("AWS_SECRET_ACCESS_KEY", secret(secret_key)));
            variables.push(("AWS_DEFAULT_REGION", region.as_deref()));
            secrets
                .is_empty()
                .then(|| "# Also set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY: only admins get them.\n".to_owned())
        }
        BackupTarget::Sftp { .. } => Some("# restic logs in with your own SSH key.\n".to_owned()),
        BackupTarget::Node { .. } => {
            Some(format!("# Run restic as root on {target}, in the agent's data directory.\n"))
        }
        BackupTarget::Directory { .. } => None,
    };
    let exports = variables.into_iter().filter_map(|(name, value)| Some(export(name, value?)));
    exports.chain(comment).collect()
}

/// Quotes the value, because an admin's shell evaluates what a tenant may have set.
fn export(name: &str, value: &str) -> String {
    format!("export {name}='{}'\n", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_values_literally() {
        let value = "a'; echo b\n$(echo c) `echo d` \\";
        let script = format!("{}printf %s \"$KEY\"", export("KEY", value));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), value);
    }
}
