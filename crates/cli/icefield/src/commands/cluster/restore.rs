use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use icefield_command::CommandError;
use icefield_raft::{DirectoryDisk, Disk, Member};
use icefield_secrets::RecoveryKey;
use icefield_server::RestoreSecrets;

use crate::output;

/// Creates a new cluster from a backup
///
/// Creates the first server's data directory. Then start the server with the same --name, --listen and --data, and join others to it.
/// Changes made after the backup are lost. Stop all servers of the old cluster first, or agents would obey both (split brain).
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup
    file: PathBuf,
    /// The server's name
    #[arg(long)]
    name: String,
    /// The address and port that the server will listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
    /// The server's data directory; must be empty
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The key that decrypts the backup's secrets and its certificate authority: the file of `icefield cluster backup --key-out`. Not
    /// needed if the data directory has the `secrets.key` of the old cluster
    #[arg(long, value_name = "FILE", conflicts_with = "without_secrets")]
    key: Option<PathBuf>,
    /// Restore without secrets and the CA: secrets must be set again, and every machine must rejoin
    #[arg(long)]
    without_secrets: bool,
}

pub(crate) fn run(arguments: &RestoreArgs) -> Result<u8, CommandError> {
    let RestoreArgs { file, name, listen, data, key, without_secrets } = arguments;
    let failed = |error: &dyn std::error::Error| {
        CommandError::caused_by(format!("cannot restore {} into {}", file.display(), data.display()), error)
    };
    let content = std::fs::read(file).map_err(|error| failed(&error))?;
    let key = match key {
        Some(path) => {
            let unread = |error| CommandError::caused_by(format!("cannot read the key in {}", path.display()), &error);
            let text = std::fs::read_to_string(path).map_err(unread)?;
            Some(RecoveryKey::parse(&text).map_err(|error| failed(&error))?)
        }
        None => None,
    };
    let secrets = match &key {
        Some(key) => RestoreSecrets::Open(key),
        None if *without_secrets => RestoreSecrets::Drop,
        None => RestoreSecrets::Required,
    };
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.clone()).map_err(|error| failed(&error))?);
    let me = Member::new(name, format!("https://{listen}"));
    let restored = icefield_server::restore(&disk, me, icefield_raft::new_group(), &content, secrets);
    let restored = restored.map_err(|error| failed(&error))?;
    output::line(&format!("restored {} to the state as of version {}", data.display(), restored.version))?;
    output::line(&format!(
        "start the server with --name {name} --listen {listen}; if it runs as a system service, its user must own the files"
    ))?;
    if restored.orphaned_ca {
        output::line(&format!(
            "the cluster will have a new CA: log in with {} once it runs, rejoin each machine (`icefield install --rejoin`), and \
             issue new user tokens (`icefield auth token rotate NAME`)",
            data.join("admin-token").display()
        ))?;
    }
    Ok(0)
}
