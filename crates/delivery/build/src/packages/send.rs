use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use icefield_api::FilePart;
use icefield_cache::Packages;
use icefield_client::{Client, ClientError};
use icefield_command::CommandError;
use icefield_spec::StorePath;

/// The timeout for replicating an uploaded package to a quorum of servers, for each GiB.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(300);
/// The poll interval for replication.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An error uploading a package.
#[derive(Debug)]
pub enum SendError {
    /// The API request failed.
    Client(ClientError),
    /// The package is unreadable, or did not reach a quorum in time.
    Other(CommandError),
}

impl From<SendError> for CommandError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Client(error) => error.into(),
            SendError::Other(error) => error,
        }
    }
}

/// Uploads those of `paths` that exist in `packages` and that the cluster lacks. `report` receives a progress line for each.
pub async fn send_from(
    packages: &Packages,
    client: &Client,
    paths: impl IntoIterator<Item = &StorePath>,
    mut report: impl FnMut(&str),
) -> Result<(), SendError> {
    for path in paths {
        let name = path.base_name();
        let unreadable = |error: io::Error| {
            SendError::Other(CommandError::caused_by(format!("cannot read package {}", path.short()), &error))
        };
        let parsed = name.parse().map_err(|error| unreadable(io::Error::other(error)))?;
        // A package that is missing locally was presumably uploaded earlier. If not, the servers report it.
        if let Some((file, size)) = packages.open_nar(&parsed).map_err(unreadable)? {
            send_one(client, path, (&file, size), &mut report).await?;
        }
    }
    Ok(())
}

async fn send_one(
    client: &Client,
    path: &StorePath,
    (file, size): (&File, u64),
    report: &mut impl FnMut(&str),
) -> Result<(), SendError> {
    let mut at = 0;
    let mut part = Bytes::new();
    let mut complete = None;
    loop {
        let was_empty = part.is_empty();
        let progress = client.send_package(path.base_name(), size, at, part).await.map_err(SendError::Client)?;
        if progress.stored {
            return Ok(());
        }
        if progress.received < size {
            // An empty part has only asked for the progress, so the upload begins or resumes now.
            if was_empty {
                report(&format!("sending {} with {} MiB …", path.short(), size.div_ceil(1 << 20)));
            }
            at = progress.received;
            part = read(file, at, size).map_err(|error| SendError::Other(error.into()))?;
            continue;
        }
        let gibibytes = u32::try_from(size.div_ceil(1 << 30)).unwrap_or(u32::MAX);
        if complete.get_or_insert_with(Instant::now).elapsed() > REPLICATION_TIMEOUT * gibibytes {
            let message = format!("package {} was uploaded, but not replicated to a quorum of servers", path.short());
            let error =
                CommandError::new(message).hint("`icefield cluster member list` shows which servers are reachable");
            return Err(SendError::Other(error));
        }
        part = Bytes::new();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the next chunk of a package.
fn read(file: &File, at: u64, size: u64) -> io::Result<Bytes> {
    let length = usize::try_from(size.saturating_sub(at)).unwrap_or(usize::MAX).min(FilePart::MAX_BYTES);
    let mut part = vec![0; length];
    file.read_exact_at(&mut part, at)?;
    Ok(part.into())
}
