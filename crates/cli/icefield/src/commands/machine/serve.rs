use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use icefield_command::CommandError;
use icefield_provision::seed::{SeedDirectory, serve};
use tokio::net::TcpListener;

use crate::daemon::{log_to_stderr, shutdown_signal};
use crate::open_files::raise_file_limit;
use crate::{connect, output};

/// Serves seeds over HTTP to booting machines
///
/// Each seed has a secret URL, and is served until its token expires, or until its single machine has joined through that URL. Machines do
/// not fetch it again after joining. cloud-init uses plain HTTP here, so listen only on a trusted network.
#[derive(Debug, Args)]
pub(super) struct ServeSeedsArgs {
    /// The directory that `icefield machine seed` wrote
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The address and port to listen on
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: SocketAddr,
}

pub(super) fn run(arguments: &ServeSeedsArgs) -> Result<(), CommandError> {
    log_to_stderr();
    raise_file_limit();
    let directory = SeedDirectory::new(&arguments.directory);
    directory.names()?;
    connect::runtime()?.block_on(async {
        let listener = TcpListener::bind(arguments.listen).await;
        let listener = listener
            .map_err(|error| CommandError::caused_by(format!("cannot listen on {}", arguments.listen), &error))?;
        output::line(&format!(
            "serving seeds from {} at http://{}",
            arguments.directory.display(),
            listener.local_addr()?
        ))?;
        Ok(serve(listener, directory, async {
            shutdown_signal().await;
        })
        .await?)
    })
}
