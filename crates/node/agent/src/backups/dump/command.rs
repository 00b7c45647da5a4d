use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read as _};
use std::process::Stdio;
use std::time::Duration;

use icefield_plan::{ReplicaId, VolumeId};
use icefield_runtime::data::DataDir;
use icefield_runtime::process::signal_pid;
use icefield_spec::expand_all;
use rustix::fs::{Mode, fchmod};
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::DumpError;
use crate::session::RunningReplica;

/// The maximum number of stderr bytes in an error message.
const MAX_STDERR: usize = 300;
/// The interval between checks that a command still reads its input.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A command that runs in a replica as with `icefield exec`. It is terminated when its future is dropped, or the agent exits.
pub(crate) struct ReplicaCommand {
    shim: Command,
    program: String,
    pub(crate) is_in_vm: bool,
}

impl ReplicaCommand {
    /// Prepares the command `words`, in which the replica's variables are expanded.
    ///
    /// # Errors
    /// The replica does not run on `volume`, or a variable is unknown.
    pub(crate) fn new(
        dirs: &DataDir,
        shim: &[OsString],
        id: &ReplicaId,
        volume: VolumeId,
        words: &[String],
    ) -> Result<Self, DumpError> {
        let replica = RunningReplica::find(dirs, id.clone())
            .ok()
            .filter(|replica| replica.spec.incarnation.volumes.values().any(|used| *used == volume))
            .ok_or_else(|| DumpError::NotRunning(id.clone()))?;
        let mut variables: BTreeMap<_, _> = replica.spec.program.environment.clone();
        variables.extend(replica.environment());
        let arguments = expand_all(words, &|name: &str| variables.get(name).cloned())?;
        Ok(Self {
            shim: replica.command(shim, "command", &arguments),
            program: words.first().cloned().unwrap_or_default(),
            is_in_vm: replica.spec.sandbox.is_some_and(|sandbox| sandbox.is_vm()),
        })
    }

    /// Runs the command, and passes its stdout to `store`, which may block.
    pub(crate) async fn read_output<T: Send + 'static>(
        mut self,
        store: impl FnOnce(&mut PipeReader) -> Result<T, DumpError> + Send + 'static,
    ) -> Result<T, DumpError> {
        let (mut output, stdout) = pipe()?;
        self.shim.stdin(Stdio::null()).stdout(stdout);
        let storing = spawn_blocking(move || {
            let stored = store(&mut output);
            let is_at_end = output.read(&mut [0]).is_ok_and(|read| read == 0);
            (stored, is_at_end)
        });
        let (exited, stored) = tokio::join!(self.run(), storing);
        match stored.map_err(io::Error::other)? {
            // If the command has failed too, that is because its pipe was closed.
            (Err(error), false) => Err(error),
            (stored, _) => exited.and(stored),
        }
    }

    /// Runs the command with the contents of `file` on its stdin. Terminates it if it reads nothing for `stall_timeout`.
    pub(super) async fn write_input(mut self, mut file: File, stall_timeout: Duration) -> Result<(), DumpError> {
        // Both descriptors share one offset.
        let watched = tokio::fs::File::from_std(file.try_clone()?);
        let (stdin, mut input) = pipe()?;
        let mut unread = stdin.try_clone()?;
        self.shim.stdin(stdin).stdout(Stdio::null());
        let writing = spawn_blocking(move || io::copy(&mut file, &mut input));
        tokio::select! {
            exited = self.run() => exited?,
            stalled = until_stalled(watched, stall_timeout) => {
                stalled?;
                return Err(DumpError::Stalled(stall_timeout));
            }
        }
        if spawn_blocking(move || unread.read(&mut [0])).await.map_err(io::Error::other)?? > 0 {
            return Err(DumpError::Unread);
        }
        writing.await.map_err(io::Error::other)??;
        Ok(())
    }

    async fn run(self) -> Result<(), DumpError> {
        let Self { mut shim, program, .. } = self;
        let (errors, stderr) = pipe()?;
        let mut session = SessionShim(shim.stderr(stderr).spawn()?);
        // It holds the command's ends of the pipes.
        drop(shim);
        let errors = read_end(Receiver::from_owned_fd(errors.into())?).await;
        let status = session.0.wait().await?;
        if status.success() { Ok(()) } else { Err(DumpError::Failed { program, status, errors }) }
    }
}

/// The shim of a command. It gets SIGTERM when dropped, so that it can terminate the command's descendants.
struct SessionShim(Child);

impl Drop for SessionShim {
    fn drop(&mut self) {
        // A child has an ID only until it is reaped, so its PID cannot have been reused.
        if let Some(pid) = self.0.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            signal_pid(pid, Signal::TERM);
        }
    }
}

/// Returns once the offset of `file` has not changed for `timeout`.
async fn until_stalled(mut file: tokio::fs::File, timeout: Duration) -> io::Result<()> {
    let mut offset = 0;
    let mut changed_at = Instant::now();
    while changed_at.elapsed() < timeout {
        sleep(STALL_CHECK_INTERVAL.min(timeout)).await;
        let current = file.stream_position().await?;
        if current != offset {
            offset = current;
            changed_at = Instant::now();
        }
    }
    Ok(())
}

/// Creates a pipe that the replica's user can open again as `/dev/stdout`. Nobody else has a path to it.
fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fchmod(&writer, Mode::from_raw_mode(0o666))?;
    Ok((reader, writer))
}

/// Reads all of a command's stderr, and returns its end as one line.
async fn read_end(mut errors: Receiver) -> String {
    let mut end = Vec::new();
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = errors.read(&mut buffer).await {
        end.extend_from_slice(&buffer[..length]);
        end.drain(..end.len().saturating_sub(MAX_STDERR));
    }
    String::from_utf8_lossy(&end).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_load_that_stops_reading_times_out() {
        let dump = tempfile::tempfile().unwrap();
        dump.set_len(16 << 20).unwrap();
        let mut shim = Command::new("sleep");
        shim.arg("60");
        let command = ReplicaCommand { shim, program: "sleep".into(), is_in_vm: false };
        let result = command.write_input(dump, Duration::from_millis(10)).await;
        assert!(matches!(result, Err(DumpError::Stalled(_))), "{result:?}");
    }
}
