use std::io::{self, Read, Write};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use std::time::Instant;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};
use serde::Serialize;
use zeroize::Zeroizing;

/// The largest part of stderr that is kept, in bytes.
const MAX_STDERR: usize = 64 << 10;

/// The three pipes of a worker. Each is closed as soon as nothing more will pass through it.
///
/// The calling thread serves all of them, so that the two processes cannot deadlock, and one deadline covers everything.
pub(crate) struct Pipes {
    input: Option<ChildStdin>,
    output: Option<ChildStdout>,
    errors: Option<ChildStderr>,
    stdout_buffer: Vec<u8>,
    stderr: Vec<u8>,
}

impl Pipes {
    pub(crate) fn of(child: &mut Child) -> io::Result<Self> {
        let input = child.stdin.take();
        let output = child.stdout.take();
        let errors = child.stderr.take();
        input.as_ref().map_or(Ok(()), |pipe| ioctl_fionbio(pipe, true))?;
        output.as_ref().map_or(Ok(()), |pipe| ioctl_fionbio(pipe, true))?;
        errors.as_ref().map_or(Ok(()), |pipe| ioctl_fionbio(pipe, true))?;
        Ok(Self { input, output, errors, stdout_buffer: Vec::new(), stderr: Vec::new() })
    }

    /// Writes the requests and reads the responses until the worker closes stdout or exceeds `max` bytes. Returns false if it was still
    /// busy at `deadline`.
    pub(crate) fn exchange<Q: Serialize>(
        &mut self,
        mut requests: impl Iterator<Item = Q>,
        max: usize,
        deadline: Instant,
    ) -> io::Result<bool> {
        let mut request = Zeroizing::new(Vec::new());
        let mut written = 0;
        while self.output.is_some() && self.stdout_buffer.len() <= max {
            if written == request.len() && self.input.is_some() {
                request.clear();
                written = 0;
                match requests.next() {
                    Some(next) => {
                        serde_json::to_writer(&mut *request, &next)?;
                        request.push(b'\n');
                    }
                    None => self.input = None,
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(false);
            }
            self.wait(Timespec {
                tv_sec: left.as_secs().try_into().unwrap_or(i64::MAX),
                tv_nsec: left.subsec_nanos().into(),
            })?;
            if let Some(input) = &mut self.input {
                match input.write(&request[written..]) {
                    Ok(bytes) => written += bytes,
                    Err(error) if is_transient(&error) => {}
                    // A worker that exits early does not read all requests. Its responses so far still count.
                    Err(_) => self.input = None,
                }
            }
            read(&mut self.output, &mut self.stdout_buffer, max.saturating_add(1))?;
            read(&mut self.errors, &mut self.stderr, MAX_STDERR)?;
        }
        Ok(true)
    }

    /// Waits until a pipe can be written or read, or until `time` is over.
    fn wait(&self, time: Timespec) -> io::Result<()> {
        let mut waited: Vec<PollFd<'_>> = Vec::with_capacity(3);
        waited.extend(self.input.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::OUT)));
        waited.extend(self.output.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        waited.extend(self.errors.as_ref().map(|pipe| PollFd::new(pipe, PollFlags::IN)));
        match poll(&mut waited, Some(&time)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Closes the remaining pipes. Returns the responses and the content of stderr.
    pub(crate) fn close(mut self) -> (Vec<u8>, Vec<u8>) {
        // The worker may have written to stderr after it closed its output. The pipe is non-blocking, so this does not wait.
        let _ = read(&mut self.errors, &mut self.stderr, MAX_STDERR);
        (self.stdout_buffer, self.stderr)
    }
}

/// Reads all available data, and closes the pipe at its end. Data beyond `max` bytes is read and dropped, so that the
/// worker can continue.
fn read(pipe: &mut Option<impl Read>, into: &mut Vec<u8>, max: usize) -> io::Result<()> {
    let mut buffer = [0; 16 << 10];
    while let Some(open) = pipe {
        match open.read(&mut buffer) {
            Ok(0) => *pipe = None,
            Ok(bytes) => {
                let room = max.saturating_sub(into.len());
                into.extend_from_slice(&buffer[..bytes.min(room)]);
                if room == 0 {
                    return Ok(());
                }
            }
            Err(error) if is_transient(&error) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
