use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use icefield_command::CommandError;
use icefield_provision::install::{HostFacts, SERVER_DATA, SERVER_PORT, Shell, Unit};
use icefield_raft::{DirectoryDisk, Disk};
use icefield_server::Clock;

use crate::output;

/// The risks, which are shown if --yes is missing.
const DATA_LOSS_WARNING: &str = "This forces a new single-server cluster from this server's data.

  - Committed changes that had not been replicated to this server are lost: possibly the last ones before the outage.
  - Uncommitted changes in this server's log are applied.
  - If the other servers start again, agents obey two clusters (split brain). Make sure that they never do.

If several servers survived, use the one with the highest version (`icefield cluster recover` without --yes shows it).
Once it runs, join new servers to it.";

/// Recovers from quorum loss, using one surviving server
///
/// Use this only if a majority of servers is permanently lost. Run it on the surviving machine: it stops and starts the installed
/// server. Any other server must be stopped, and named with --data and --listen. Its old files are kept next to the data directory.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The server's directory [default: that of the installed server]
    #[arg(long, value_name = "DIR", requires = "listen")]
    data: Option<PathBuf>,
    /// The address and port that the server will listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Proceed; without --yes, only the risks are shown
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run(RecoverArgs { data, listen, yes }: &RecoverArgs) -> Result<u8, CommandError> {
    if let Some((data, listen)) = data.as_ref().zip(*listen) {
        return recover(data, listen, *yes);
    }
    let facts = HostFacts::of(&Shell::Local).map_err(|error| CommandError::caused_by("this requires root", &error))?;
    let installed = facts.server_address.map(|address| SocketAddr::new(address, SERVER_PORT));
    let listen = listen.or(installed).filter(|_| facts.server.is_some()).ok_or_else(|| {
        CommandError::new("this machine has no installed server at one of its addresses")
            .hint("pass --data and --listen")
    })?;
    Shell::Local.run(&format!("systemctl stop {}", Unit::SERVER))?;
    let recovered = recover(Path::new(SERVER_DATA), listen, *yes);
    // The new files belong to root.
    Shell::Local.run(&format!("chown -R --reference={SERVER_DATA} {SERVER_DATA}; systemctl start {}", Unit::SERVER))?;
    recovered
}

fn recover(data: &Path, listen: SocketAddr, yes: bool) -> Result<u8, CommandError> {
    let failed =
        |error: &dyn std::error::Error| CommandError::caused_by(format!("cannot recover {}", data.display()), error);
    icefield_raft::check_format(data).map_err(|error| failed(&error))?;
    let disk: Arc<dyn Disk> = Arc::new(DirectoryDisk::open(data.to_owned()).map_err(|error| failed(&error))?);
    if !yes {
        let known = icefield_raft::read_directory(&disk).map_err(|error| failed(&error))?;
        output::line(DATA_LOSS_WARNING)?;
        output::line("")?;
        output::line(&format!(
            "{} belongs to server {}, which has the state as of version {}.",
            data.display(),
            known.server,
            known.version
        ))?;
        return Err(CommandError::new("nothing was changed").hint("use --yes to proceed"));
    }
    let aside = unused_path(data);
    let kept = DirectoryDisk::open(aside.clone()).map_err(|error| failed(&error))?;
    let api = format!("https://{listen}");
    let recovered = icefield_raft::recover(&disk, &api, icefield_raft::new_group(), Clock::start().now(), &kept)
        .map_err(|error| failed(&error))?;
    output::line(&format!(
        "{} is now a single-server cluster, with the state as of version {}{}",
        data.display(),
        recovered.version,
        match recovered.unconfirmed {
            0 => String::new(),
            1 => "; applied one possibly uncommitted log entry".to_owned(),
            count => format!("; applied {count} possibly uncommitted log entries"),
        }
    ))?;
    output::line(&format!("the original files are saved in {}", aside.display()))?;
    Ok(0)
}

/// Returns the first free name for a directory beside `data`.
fn unused_path(data: &Path) -> PathBuf {
    let name = |number: u32| data.with_extension(format!("before-recovery-{number}"));
    (1..).map(name).find(|path| !path.exists()).unwrap_or_else(|| data.with_extension("before-recovery"))
}
