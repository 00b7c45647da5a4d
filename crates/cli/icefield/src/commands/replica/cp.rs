use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt as _;
use icefield_api::SessionRequest;
use icefield_client::{Client, Session};
use icefield_command::CommandError;
use icefield_placement::ReplicaId;
use tokio::sync::mpsc;

use super::streams::{StreamSource, StreamWriter, received, session_error, text};
use super::target::choose;
use crate::args::ClusterArgs;
use crate::commands::naming::split;
use crate::{connect, output};

/// Copies files and directories from and to running replicas
///
/// One of the two paths is on the replica's node: SERVICE/N:PATH. It is relative to the replica's working directory, and the replica's user
/// must have access. A copy into a directory that exists gets the original's name. Modes and times are kept, owners are not.
///
///   icefield cp web/0:logs .               from a replica
///   icefield cp page.html web/0:public     to a replica
#[derive(Debug, Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct CpArgs {
    /// The file or directory to copy
    #[arg(value_name = "FROM")]
    from: String,
    /// The directory that the copy goes into, or its new path
    #[arg(value_name = "TO")]
    to: String,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &CpArgs) -> Result<u8, CommandError> {
    let CpArgs { from, to } = arguments;
    let (replica, path) = match (parse_remote_path(from), parse_remote_path(to)) {
        (Some(from), None) => from,
        (None, Some(to)) => to,
        (Some(_), Some(_)) => {
            return Err(CommandError::new("both paths are on replicas").hint("copy to this machine first"));
        }
        (None, None) => {
            return Err(CommandError::new("both paths are on this machine")
                .hint("specify a path in a replica, such as web/0:PATH"));
        }
    };
    let client = connect::require(cluster)?;
    connect::runtime()?.block_on(async {
        let replica = choose(&client, replica).await?;
        match parse_remote_path(from) {
            Some(_) => download(&client, &replica, path, Path::new(to)).await,
            None => upload(&client, &replica, PathBuf::from(from), path).await,
        }
    })
}

/// Splits an argument into a replica and a path there; `None` if it is a path on this machine.
fn parse_remote_path(text: &str) -> Option<(&str, &str)> {
    let (replica, path) = text.split_once(':')?;
    split(replica).ok().map(|_| (replica, if path.is_empty() { "." } else { path }))
}

async fn download(client: &Client, replica: &ReplicaId, path: &str, to: &Path) -> Result<u8, CommandError> {
    let session =
        client.session(&replica.service, replica.index, &SessionRequest::Pack { path: path.to_owned() }).await?;
    let (sender, chunks) = mpsc::channel(4);
    let mut archive = session.read("output").await.map_err(session_error)?;
    let receive = async {
        while let Some(chunk) = archive.next().await {
            if sender.send(chunk.map_err(io::Error::other)).await.is_err() {
                break;
            }
        }
        drop(sender);
        wait_for_exit(&session).await
    };
    let to = to.to_owned();
    let name = Path::new(path).file_name().unwrap_or(replica.service.name().as_ref()).to_owned();
    let unpacking = tokio::task::spawn_blocking(move || {
        let source = StreamSource { chunks, rest: Bytes::new() };
        icefield_archive::unpack_as(source, &to, &name, |path| output::print_to_stderr(&skipped_warning(path)))
    });
    let (ended, unpacked) = tokio::join!(receive, unpacking);
    let unpacked = unpacked.map_err(io::Error::other)?;
    let unpacked = unpacked.map_err(|error| CommandError::new(error.to_string()))?;
    let code = finish(replica, ended?)?;
    output::line(&format!("{} copied, {} in total", files(unpacked.files), icefield_spec::Bytes::new(unpacked.bytes)))?;
    Ok(code)
}

async fn upload(client: &Client, replica: &ReplicaId, from: PathBuf, path: &str) -> Result<u8, CommandError> {
    // A typo should not show up in the audit log.
    std::fs::symlink_metadata(&from).map_err(|error| CommandError::new(format!("{}: {error}", from.display())))?;
    let request = SessionRequest::Unpack { path: path.to_owned() };
    connect::announce_target();
    let session = client.session(&replica.service, replica.index, &request).await?;
    let (sender, chunks) = mpsc::channel(4);
    let packing = tokio::task::spawn_blocking(move || {
        let skipped = |path: &Path, error: &io::Error| {
            output::print_to_stderr(&format!("{} is skipped: {error}\n", path.display()));
        };
        let packed = icefield_archive::pack(&from, StreamWriter(sender.clone()), skipped);
        if let Err(error) = packed {
            // The other side must not take this for the end of the archive.
            let _ = sender.blocking_send(Err(error));
        }
    });
    // The other side may reject the rest; it says why in its errors.
    let (_, ended) = tokio::join!(session.write(received(chunks)), wait_for_exit(&session));
    drop(session);
    packing.await.map_err(io::Error::other)?;
    finish(replica, ended?)
}

/// Waits for the remote side to exit. Returns its exit code and stderr.
async fn wait_for_exit(session: &Session) -> Result<(u8, String), CommandError> {
    let errors = text(session.read("errors").await.map_err(session_error)?).await?;
    Ok((session.end().await.map_err(session_error)?.code, errors))
}

fn finish(replica: &ReplicaId, (code, errors): (u8, String)) -> Result<u8, CommandError> {
    match code {
        0 => Ok(0),
        1 => {
            output::print_to_stderr(&format!("{errors}\n"));
            Ok(1)
        }
        _ => Err(CommandError::new(format!("the copy was aborted by {replica}")).cause(errors)),
    }
}

fn skipped_warning(path: &str) -> String {
    format!("{path} is skipped: it is a special file, or a symlink that points outside the copy\n")
}

fn files(number: u64) -> String {
    if number == 1 { "1 file".into() } else { format!("{number} files") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_on_a_replica_begins_with_its_name() {
        assert_eq!(parse_remote_path("web/0:logs"), Some(("web/0", "logs")));
        assert_eq!(parse_remote_path("shop/web/0:/tmp/a:b"), Some(("shop/web/0", "/tmp/a:b")));
        assert_eq!(parse_remote_path("web:"), Some(("web", ".")));
        for local in ["logs", "./a:b", "/a:b", "a b:c", ":x"] {
            assert_eq!(parse_remote_path(local), None, "{local}");
        }
    }
}
