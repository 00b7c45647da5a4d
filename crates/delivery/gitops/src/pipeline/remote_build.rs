//! Builds of untrusted code, which run on a node that is reserved for their team instead of a server.
//!
//! The session reaches the node's agent through a server, like `icefield exec`. The agent starts [`run_remote_build`], which runs the same
//! worker in the same sandbox. Its stdin is a [`RemoteBuild`] as a line of JSON, and then an archive of the checkout. Its stdout is that of
//! the worker, and then an archive of the exported closures. The session trusts the node no more than it trusts a worker.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use futures_util::{Stream, StreamExt as _};
use icefield_api::BuildSessionRequest;
use icefield_archive::{pack, unpack};
use icefield_client::SessionError;
use icefield_command::CommandError;
use icefield_datapath::BuildAccess;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};
use tokio_util::io::ReaderStream;

use super::build::{BUILD_FAILED, receive, worker_command, worker_result, worker_settings};
use super::worker::{BuildJob, BuildResponse, CLOSURES_DIR};
use super::{Pipeline, open_packages};
use crate::checkout::Checkout;
use crate::sandbox::{forward_lines, is_disk_low};
use crate::{Directories, PushError, Sandbox, SandboxSettings, Session, remove_tree};

#[derive(Serialize, Deserialize)]
struct RemoteBuild {
    team: Name,
    job: BuildJob,
    access: BuildAccess,
    /// The worker's options, and the files that they name.
    arguments: Vec<OsString>,
    readable: Vec<PathBuf>,
}

impl Pipeline<'_> {
    /// Runs `job` on a node of `team`, and leaves its closures in `scratch`.
    pub(super) fn build_remotely(
        &self,
        team: &Name,
        job: BuildJob,
        checkout: &Checkout<'_>,
        scratch: &Path,
    ) -> Result<BuildResponse, CommandError> {
        let session = self.session;
        fs::create_dir_all(scratch)?;
        let packages = open_packages(&session.packages())?;
        let most = job.policy.build_disk.get();
        // The node enforces the limit itself, but may first wait for another build of the team.
        let deadline = Instant::now() + job.policy.build_time.duration() * 3;
        let (build, readable) = self.build_settings.build.in_sandbox();
        let access = checkout.fetcher.access.clone();
        let request = RemoteBuild { team: team.clone(), job, access, arguments: build.arguments(), readable };
        let input = write_request(&request, checkout.root(), scratch)?;

        let client = session.connections.client(None);
        let node = session.wait(client.build_session(&BuildSessionRequest { team: team.clone() }))?;
        let lost = |error| CommandError::caused_by("lost the connection to the node that builds", &error);
        let is_over = AtomicBool::new(false);
        let reader = |name| {
            let chunks = session.wait(node.read(name)).map_err(lost)?;
            Ok::<_, CommandError>(NodeOutput { session, chunks, chunk: Bytes::new(), deadline, is_over: &is_over })
        };
        let (output, errors) = (reader("output")?, reader("errors")?);
        let response = std::thread::scope(|scope| {
            scope.spawn(|| forward_lines(errors, self.notify));
            // If the node stops reading, its output says why.
            let sent = node.write(ReaderStream::with_capacity(tokio::fs::File::from_std(input), 64 << 10));
            let _ = session.wait(async { tokio::time::timeout_at(deadline.into(), sent).await });
            let mut output = BufReader::new(output.take(most));
            let response = receive(&mut output, &packages).and_then(|response| {
                // A worker that has failed after its response sends no archive.
                if !output.fill_buf()?.is_empty() {
                    unpack(&mut output, &scratch.join(CLOSURES_DIR), |_| {}).map_err(io::Error::other)?;
                }
                io::copy(&mut output, &mut io::sink()).map(|_| response)
            });
            is_over.store(
                response.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof),
                Ordering::Relaxed,
            );
            response
        });
        if session.stop.load(Ordering::Relaxed) {
            return Err(PushError::Cancelled.into());
        }
        if let Err(error) = &response
            && error.kind() == io::ErrorKind::ConnectionAborted
        {
            return Err(CommandError::new(error.to_string()));
        }
        let end = || session.wait(async { tokio::time::timeout_at(deadline.into(), node.end()).await });
        let has_succeeded = response.is_ok() && end().is_ok_and(|end| end.is_ok_and(|end| end.code == 0));
        worker_result((response, has_succeeded), BUILD_FAILED)
    }
}

/// Returns a file without a name in `directory`, with the stdin of [`run_remote_build`].
fn write_request(request: &RemoteBuild, source: &Path, directory: &Path) -> io::Result<File> {
    let mut input = BufWriter::new(tempfile::tempfile_in(directory)?);
    writeln!(input, "{}", serde_json::to_string(request)?)?;
    pack_whole(source, &mut input)?;
    let mut file = input.into_inner()?;
    file.rewind()?;
    Ok(file)
}

/// Writes an archive of `directory`, and fails if that lacks a file.
fn pack_whole(directory: &Path, to: impl Write) -> io::Result<()> {
    let mut skipped = Ok(());
    pack(directory, to, |path, error| skipped = Err(io::Error::other(format!("{}: {error}", path.display()))))?;
    skipped
}

/// An output stream of a node. Reading fails when the session is cancelled, the time is up, or the server's disk is low.
struct NodeOutput<'a, S> {
    session: &'a Session,
    chunks: S,
    chunk: Bytes,
    deadline: Instant,
    is_over: &'a AtomicBool,
}

impl<S: Stream<Item = Result<Bytes, SessionError>> + Unpin> Read for NodeOutput<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let aborted = |reason| io::Error::new(io::ErrorKind::ConnectionAborted, reason);
        while self.chunk.is_empty() {
            if self.session.stop.load(Ordering::Relaxed) || self.is_over.load(Ordering::Relaxed) {
                return Err(io::Error::other("cancelled"));
            } else if Instant::now() > self.deadline {
                return Err(aborted("timed out waiting for the node that builds"));
            } else if is_disk_low(&self.session.packages()) {
                return Err(aborted("the server is running out of disk space"));
            }
            match self
                .session
                .wait(async { tokio::time::timeout(Duration::from_millis(200), self.chunks.next()).await })
            {
                Ok(Some(chunk)) => {
                    self.chunk = chunk.map_err(|_| aborted("lost the connection to the node that builds"))?
                }
                Ok(None) => return Ok(0),
                Err(_) => {}
            }
        }
        let length = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

/// Runs the build on `input` on this node, until `stop` is set. `notify` gets the lines for the user. Returns false if the worker has
/// failed, which it has then explained.
///
/// # Errors
/// The request is cut off, the sandbox does not start, or the build exceeds a limit.
pub fn run_remote_build(
    (directories, settings): (&Directories, &SandboxSettings),
    mut input: impl BufRead,
    mut output: impl Write + Send,
    notify: &(dyn Fn(&str) + Sync),
    stop: &AtomicBool,
) -> Result<bool, CommandError> {
    // The build runs as other users, who must read the files. The directories above keep everybody else out.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let mut line = String::new();
    input.read_line(&mut line)?;
    let RemoteBuild { team, job, access, arguments, readable } = serde_json::from_str(&line).map_err(|error| {
        CommandError::caused_by("the node cannot read the build; is it older than the servers?", &error)
    })?;
    directories.remove_unused();
    let _locks = directories.lock_builder(Some(&team), stop, || notify("… waiting for other builds on the node"))?;
    // A build that was killed has left its files.
    let session = directories.sessions().join(team.as_str());
    remove_tree(&session);
    fs::create_dir(&session)?;
    let (source, scratch) = (session.join("source"), session.join("scratch"));
    let build = || {
        unpack(input, &source, |path| notify(&format!("! skipping {path}, which points outside the commit")))
            .map_err(|error| CommandError::caused_by("cannot receive the commit", &error))?;
        let sandbox = Sandbox {
            settings: &worker_settings(settings, readable),
            policy: &job.policy,
            access: Some(&access),
            source: &source,
            work: &directories.builds(Some(&team))?,
            scratch: &scratch,
            stop,
        };
        let job = serde_json::to_vec(&job).map_err(io::Error::other)?;
        let (copied, has_succeeded) =
            sandbox.run(&worker_command(arguments), &job, notify, |response| io::copy(response, &mut output))?;
        copied?;
        // The build could have made it a symlink.
        let closures = scratch.join(CLOSURES_DIR);
        if has_succeeded && closures.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            pack_whole(&closures, &mut output)?;
        }
        output.flush()?;
        Ok(has_succeeded)
    };
    let result = build();
    remove_tree(&session);
    result
}
