use clap::Args;
use icefield_api::operations::RevealBackupCredentials;
use icefield_api::{BackupRepository, RepositoryCredentials, SecretValue, VolumeOwner};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_plan::RepositoryId;
use icefield_provision::install::AGENT_DATA;
use icefield_spec::BackupTarget;

use super::{backups_of, owners};
use crate::output;

/// The arguments of `icefield backup credentials`.
#[derive(Debug, Args)]
pub(super) struct CredentialsArgs {
    /// The service, the replica (db/0), the job, or the shared volume (shared:media)
    owner: VolumeOwner,
    /// The repository; required if the owner has backups of several volumes [default: the current one]
    #[arg(long, value_name = "ID")]
    repository: Option<RepositoryId>,
}

pub(super) async fn run(client: &Client, arguments: &CredentialsArgs) -> Result<(), CommandError> {
    let owner = &owners::resolve_one(client, &arguments.owner).await?;
    let mut repositories = backups_of(client, owner).await?.repositories;
    repositories.retain(|repository| arguments.repository.is_none_or(|id| id == repository.id));
    let repository = current(owner, &repositories)?;
    let credentials = client.call(RevealBackupCredentials, [&repository.id], &()).await?;
    output::content(&script(&credentials))?;
    let former = repositories.iter().filter(|other| other.id != repository.id);
    let former = former.map(|other| format!("for earlier backups on {}, pass --repository {}", other.target, other.id));
    // `eval` would hide comments in the script.
    for note in access_note(&credentials).into_iter().chain(former) {
        output::print_to_stderr(&format!("note: {note}\n"));
    }
    Ok(())
}

/// Returns the current repository, which the server lists first. Fails unless all belong to one volume.
fn current<'a>(
    owner: &VolumeOwner,
    repositories: &'a [BackupRepository],
) -> Result<&'a BackupRepository, CommandError> {
    let Some(first) = repositories.first() else {
        return Err(CommandError::new(format!("no repository found for {owner}"))
            .hint(format!("`icefield backup list {owner}` shows its repositories")));
    };
    if repositories.iter().all(|other| other.owner == first.owner && other.key == first.key) {
        return Ok(first);
    }
    let error =
        CommandError::new(format!("{owner} has backups of several volumes")).hint("choose one with --repository");
    let choices = repositories.iter().map(|one| format!("{}: {} {} on {}", one.id, one.owner, one.key, one.target));
    Err(choices.fold(error, CommandError::cause))
}

/// Returns shell commands that set the variables of restic.
fn script(credentials: &RepositoryCredentials) -> String {
    let RepositoryCredentials { repository, target, password, secrets, .. } = credentials;
    let is_on_node = matches!(target, BackupTarget::Node { .. });
    let repository = if is_on_node { format!("{AGENT_DATA}/{repository}") } else { repository.clone() };
    let mut variables = vec![("RESTIC_REPOSITORY", Some(repository.as_str())), ("RESTIC_PASSWORD", password.text())];
    if let BackupTarget::S3 { access_key, secret_key, region, .. } = target {
        let secret = |name| secrets.get(name).and_then(SecretValue::text).map(str::trim);
        variables.push(("AWS_ACCESS_KEY_ID", secret(access_key)));
        variables.push(("AWS_SECRET_ACCESS_KEY", secret(secret_key)));
        variables.push(("AWS_DEFAULT_REGION", region.as_deref()));
    }
    variables.into_iter().filter_map(|(name, value)| Some(export(name, value?))).collect()
}

/// Describes anything that restic needs besides the variables.
fn access_note(credentials: &RepositoryCredentials) -> Option<String> {
    match &credentials.target {
        BackupTarget::S3 { .. } if credentials.secrets.is_empty() => {
            Some("also set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY: only admins get them".to_owned())
        }
        BackupTarget::Sftp { .. } => Some("restic logs in with your own SSH key".to_owned()),
        target @ BackupTarget::Node { .. } => Some(format!(
            "the repository is on {target}: set the variables and run restic there, as root; adjust the path if its agent \
             does not use {AGENT_DATA}"
        )),
        BackupTarget::S3 { .. } | BackupTarget::Directory { .. } => None,
    }
}

/// Quotes the value, because an admin's shell evaluates what a tenant may have set.
fn export(name: &str, value: &str) -> String {
    format!("export {name}='{}'\n", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_repository_is_the_default_only_for_a_single_volume() {
        let repository = |number: u8, owner: &str, key: &str| BackupRepository {
            id: format!("repo-{number:016}").parse().unwrap(),
            owner: owner.parse().unwrap(),
            key: key.parse().unwrap(),
            target: format!("node n{number}"),
            snapshots: Vec::new(),
        };
        let service: VolumeOwner = "db".parse().unwrap();
        for (owner, key, is_chosen) in [("db/0", "data", true), ("db/0", "logs", false), ("db/1", "data", false)] {
            let repositories = [repository(1, "db/0", "data"), repository(2, owner, key)];
            assert_eq!(current(&service, &repositories).ok(), is_chosen.then_some(&repositories[0]));
        }
    }

    #[test]
    fn a_shell_reads_values_literally() {
        let value = "a'; echo b\n$(echo c) `echo d` \\";
        let script = format!("{}printf %s \"$KEY\"", export("KEY", value));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), value);
    }
}
