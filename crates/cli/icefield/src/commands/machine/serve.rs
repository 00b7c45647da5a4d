use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use icefield_provision::seed::{SeedDirectory, serve};
use tokio::net::TcpListener;

use crate::command_error::CommandError;
use crate::daemon::{log_to_stderr, shutdown_signal};
use crate::open_files::raise_file_limit;
use crate::{connect, output};

/// Hands out the seeds of a directory by HTTP, to machines that boot with their URLs
///
/// Each seed has a secret URL, and is handed out until its token expires, or until the one machine that it is for has joined by
/// that URL. Machines that have joined do not ask again. cloud-init speaks plain HTTP here, so listen
/// only on a network that strangers cannot read.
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
