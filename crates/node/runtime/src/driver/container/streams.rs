//! The standard streams of a container.
//!
//! The main container writes straight to the monitor's pipe. A task has a pipe of its own, so that its lines can be marked with its name.
//! Podman passes no terminal through, so `conmon` logs that to a FIFO.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, fchmod, mknodat};
use rustix::process::Pid;

use super::spec::ContainerRun;
use crate::context::Context as _;
use crate::data::ReplicaDir;
use crate::driver::sandbox::{Monitor, delete};

/// The length in bytes at which a line is split.
const MAX_LINE: u64 = 64 << 10;
/// The maximum number of bytes of a line that a message quotes.
const MAX_QUOTE: usize = 1_024;

/// The monitor's ends of a container's streams.
#[derive(Default)]
pub(super) struct ContainerStreams {
    /// The write ends that keep the standard input and the FIFO from reaching their end.
    writers: Vec<OwnedFd>,
    /// The last line of each thread that copies output, once it is done.
    copied: Vec<Receiver<io::Result<String>>>,
}

impl ContainerStreams {
    /// Completes a `podman run` with the streams and the image of `container`, and starts it.
    pub(super) fn spawn(
        &mut self,
        monitor: &Monitor,
        dirs: &ReplicaDir,
        mut podman: Command,
        container: &ContainerRun,
    ) -> io::Result<Pid> {
        let mut stdin = Stdio::null();
        if container.stdin_open {
            let (reader, writer) = io::pipe()?;
            stdin = reader.into();
            self.writers.push(writer.into());
        }
        if container.tty {
            let path = dirs.root().join(container.task.as_ref().map_or("tty".into(), |task| format!("tty.{task}")));
            delete(&path)?;
            mknodat(CWD, &path, FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
            self.writers.push(File::options().read(true).write(true).open(&path)?.into());
            self.copy_to_log(File::open(&path)?, container, cri_content)?;
            podman.args(["--tty", "--log-driver=k8s-file"]).arg(format!("--log-opt=path={}", path.display()));
        } else {
            podman.arg("--log-driver=passthrough");
        }
        podman.args(&container.image);
        if container.task.is_none() && !container.tty {
            return monitor.spawn(&mut podman, stdin);
        }
        let (reader, writer) = io::pipe()?;
        // Programs may open /dev/stderr again after they have changed their user. Nobody else has a path to the pipe.
        fchmod(&writer, Mode::from_raw_mode(0o666))?;
        self.copy_to_log(reader, container, |line| line)?;
        // With a terminal, only the container's ID is written there.
        let stdout = if container.tty { Stdio::null() } else { writer.try_clone()?.into() };
        Ok(Pid::from_child(&podman.stdin(stdin).stdout(stdout).stderr(writer).spawn().context("start Podman")?))
    }

    /// Waits for the remaining output of a container that has exited, and returns its last line.
    pub(super) fn finish(self, monitor: &Monitor) -> String {
        drop(self.writers);
        if self.copied.is_empty() {
            return monitor.console.last_line();
        }
        let lines = self.copied.iter().filter_map(|done| done.recv_timeout(Duration::from_secs(2)).ok()?.ok());
        lines.collect()
    }

    fn copy_to_log(
        &mut self,
        from: impl Read + Send + 'static,
        container: &ContainerRun,
        content: fn(&[u8]) -> &[u8],
    ) -> io::Result<()> {
        let prefix = container.task.as_ref().map(|task| format!("[{task}] ")).unwrap_or_default();
        let (sender, done) = channel();
        std::thread::Builder::new().spawn(move || sender.send(copy_lines(from, io::stdout(), &prefix, content)))?;
        self.copied.push(done);
        Ok(())
    }
}

/// Copies whole lines, so that those of several containers do not mix. Returns the last one that is not blank.
fn copy_lines(from: impl Read, mut to: impl Write, prefix: &str, content: fn(&[u8]) -> &[u8]) -> io::Result<String> {
    let mut from = BufReader::new(from);
    let mut record = Vec::new();
    let mut line = Vec::new();
    let mut last = Vec::new();
    loop {
        record.clear();
        let is_end = from.by_ref().take(MAX_LINE).read_until(b'\n', &mut record)? == 0;
        line.extend_from_slice(content(&record));
        if is_end && line.is_empty() {
            last.truncate(MAX_QUOTE);
            return Ok(String::from_utf8_lossy(last.trim_ascii()).into_owned());
        }
        if is_end || line.ends_with(b"\n") || line.len() as u64 >= MAX_LINE {
            let text = line.strip_suffix(b"\r\n").or_else(|| line.strip_suffix(b"\n")).unwrap_or(&line);
            to.write_all(&[prefix.as_bytes(), text, b"\n"].concat())?;
            if !line.trim_ascii().is_empty() {
                std::mem::swap(&mut last, &mut line);
            }
            line.clear();
        }
    }
}

/// Returns the output in a record of the CRI log format, `TIME STREAM TAG OUTPUT`. The tag `P` marks a part of a line.
fn cri_content(record: &[u8]) -> &[u8] {
    let mut fields = record.splitn(4, |byte| *byte == b' ');
    let is_partial = matches!(fields.nth(2), Some(b"P"));
    let output = fields.next().unwrap_or_default();
    if is_partial { output.strip_suffix(b"\n").unwrap_or(output) } else { output }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_a_terminal_are_joined_into_lines() {
        let records = "T stdout P a \nT stdout F b\r\nT stdout F \r\nT stdout P $ \n";
        let mut log = Vec::new();
        assert_eq!(copy_lines(records.as_bytes(), &mut log, "[x] ", cri_content).unwrap(), "$");
        assert_eq!(log, b"[x] a b\n[x] \n[x] $ \n");
    }

    #[test]
    fn an_endless_line_is_split() {
        let mut log = Vec::new();
        let last = copy_lines(io::repeat(b'x').take(3 * MAX_LINE), &mut log, "", |line| line).unwrap();
        assert_eq!(last.len(), MAX_QUOTE);
        assert_eq!(log.lines().count(), 3);
    }
}
