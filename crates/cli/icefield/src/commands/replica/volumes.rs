use std::fs::File;
use std::io;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use futures_util::{Stream, StreamExt as _};
use icefield_api::SessionRequest;
use icefield_client::{Client, Session, SessionError};
use icefield_command::CommandError;
use icefield_command::client::applied_spec;
use icefield_placement::ReplicaId;
use icefield_spec::{BindUpload, Name, ServiceName, Spec, volume_key};

use super::streams::{file, session_error, standard_input, text};
use super::target::choose;
use crate::output;

/// The arguments of `icefield volume export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The replica, like db/0
    replica: String,
    /// The file to write; - for stdout
    file: PathBuf,
    /// Stop the replica even if its service's max_unavailable forbids that
    #[arg(long)]
    force: bool,
}

/// The arguments of `icefield volume import`.
#[derive(Debug, Args)]
pub(crate) struct VolumeImportArgs {
    /// The replica, like db/0
    replica: String,
    /// The file to read; - for stdin
    file: PathBuf,
    /// Replace only this volume, by an archive of its content. Name it, its bind, or its path in the container
    #[arg(long, value_name = "VOLUME")]
    into: Option<String>,
    /// Overwrite the replica's existing data
    #[arg(long)]
    replace: bool,
    /// Stop the replica even if its service's max_unavailable forbids that
    #[arg(long)]
    force: bool,
}

/// Saves the volumes of a replica.
pub(crate) async fn export(client: &Client, arguments: &ExportArgs) -> Result<u8, CommandError> {
    let replica = choose(client, &arguments.replica).await?;
    let is_output = arguments.file == Path::new("-");
    if is_output && io::stdout().is_terminal() {
        return Err(CommandError::new("refusing to use a terminal for an archive")
            .hint("specify a file, or redirect the output"));
    }
    // The rename would replace a pipe or a device.
    if std::fs::metadata(&arguments.file).is_ok_and(|found| !found.is_file()) {
        return Err(CommandError::new(format!("{} is not a regular file", arguments.file.display()))
            .hint("write to -, and redirect that"));
    }
    // A file that is not complete must not look like one that is.
    let partial = arguments.file.with_added_extension("part");
    let mut to: Box<dyn io::Write + Send> = match is_output {
        true => Box::new(io::stdout()),
        false => Box::new(create(&partial)?),
    };
    let session = client
        .session(&replica.service, replica.index, &SessionRequest::ExportVolumes { force: arguments.force })
        .await?;
    let archive = session.read("output").await.map_err(session_error)?;
    let (written, ended) = tokio::join!(write(archive, &mut to), wait_for_exit(&session));
    let done = ended.and_then(|message| written.map(|size| (message, size)));
    let (message, size) = done.inspect_err(|_| {
        if !is_output {
            let _ = std::fs::remove_file(&partial);
        }
    })?;
    drop(to);
    if !is_output {
        File::open(&partial)?.sync_all()?;
        std::fs::rename(&partial, &arguments.file)?;
    }
    let size = crate::render::amount(icefield_spec::Bytes::new(size));
    output::print_to_stderr(&format!("the volumes of {replica} are saved: {size}; {message}\n"));
    Ok(0)
}

/// Restores the volumes of a replica.
pub(crate) async fn import(client: &Client, arguments: &VolumeImportArgs) -> Result<u8, CommandError> {
    let VolumeImportArgs { file: path, replace, .. } = arguments;
    let from = match path == Path::new("-") {
        true => None,
        // A typo should not show up in the audit log.
        false => Some(File::open(path).map_err(|error| CommandError::new(format!("{}: {error}", path.display())))?),
    };
    let replica = choose(client, &arguments.replica).await?;
    let into = match &arguments.into {
        Some(written) => Some(find_volume(&applied_spec(client).await?, &replica.service, written)?),
        None => None,
    };
    let replaced =
        into.as_ref().map_or(format!("the volumes of {replica} are"), |key| format!("{key} of {replica} is"));
    crate::connect::announce_target();
    let session = client
        .session(
            &replica.service,
            replica.index,
            &SessionRequest::ImportVolumes { replace: *replace, into, force: arguments.force },
        )
        .await?;
    let send = async {
        // The other side may reject the rest, and says why at its end.
        let _ = match from {
            Some(from) => session.write(file(from)).await,
            None => session.write(standard_input()).await,
        };
        std::future::pending::<()>().await;
    };
    let message = tokio::select! {
        message = wait_for_exit(&session) => message?,
        () = send => return Ok(1),
    };
    output::line(&format!("{replaced} replaced; {}", strip_replica_name(&replica, &message)))?;
    Ok(0)
}

/// Returns the key of the volume of `service` that a user calls `written`.
fn find_volume(spec: &Spec, service: &ServiceName, written: &str) -> Result<Name, CommandError> {
    let unit = &spec.services.get(service).ok_or_else(|| CommandError::new(format!("{service} is no service")))?.unit;
    let path = written.trim_start_matches("./").trim_end_matches('/');
    let is_named = |key: &&Name| {
        **key == *icefield_compose::starlark::valid_name(written) && !written.contains('/')
            || **key == volume_key(BindUpload::VOLUME_PREFIX, path)
            || unit.mounts_of(key).any(|(target, _)| target == path)
    };
    unit.local_volumes().find(is_named).cloned().ok_or_else(|| {
        let keys: Vec<&str> = unit.local_volumes().map(Name::as_str).collect();
        CommandError::new(format!("{service} has no volume {written}")).hint(format!("it has: {}", keys.join(", ")))
    })
}

/// Shortens a message about `replica` for a sentence that has its name already.
fn strip_replica_name(replica: &ReplicaId, message: &str) -> String {
    message.replacen(&replica.to_string(), "it", 1)
}

fn create(path: &Path) -> Result<File, CommandError> {
    use std::os::unix::fs::OpenOptionsExt as _;
    // The data may be anything, so only this user can read it.
    let created = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    created.map_err(|error| CommandError::new(format!("{}: {error}", path.display())))
}

/// Writes an archive as it arrives. Returns its size.
async fn write(
    mut archive: impl Stream<Item = Result<Bytes, SessionError>> + Unpin,
    to: &mut (dyn io::Write + Send),
) -> Result<u64, CommandError> {
    let mut size = 0;
    while let Some(chunk) = archive.next().await {
        let chunk = chunk.map_err(session_error)?;
        // While the output is blocked, the agent gets no keepalive, and eventually resumes the replica.
        to.write_all(&chunk)?;
        size += chunk.len() as u64;
    }
    to.flush()?;
    Ok(size)
}

/// Waits for the remote side to finish, and returns its message.
async fn wait_for_exit(session: &Session) -> Result<String, CommandError> {
    let message = text(session.read("errors").await.map_err(session_error)?).await?;
    match session.end().await.map_err(session_error)?.code {
        0 => Ok(message),
        _ => Err(CommandError::new(message)),
    }
}
