use std::future::poll_fn;
use std::io::{self, ErrorKind, PipeReader, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus, Output};
use std::task::Poll;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};
use tokio::net::unix::pipe::Receiver;

use crate::Policy;

/// The longest time between two checks of the limits.
const INTERVAL: Duration = Duration::from_millis(50);
/// The time that a foreground program has after SIGTERM.
const GRACE: Duration = Duration::from_secs(3);
/// The time that a killed program has to disappear. One that waits for a dead NFS server never does.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// The most that is read from a pipe at a time, in bytes: the largest capacity that an unprivileged program can give it.
const MAX_READ: u64 = 1 << 20;
/// The number of bytes that are kept from the end of stderr, and the length at which a line is split.
const MAX_STDERR: usize = 64 << 10;

/// A program that has been started. Dropping it kills the program's process group.
#[derive(Debug)]
pub struct Running {
    name: String,
    /// It is reaped only on drop, so that its ID cannot name another process or group before.
    child: Option<Child>,
    pid: Pid,
    /// Becomes readable at the exit. Without it, the exit is noticed within [`INTERVAL`].
    pidfd: Option<OwnedFd>,
    policy: Policy,
    started: Instant,
    stdout: Stream,
    stderr: Stream,
    /// The number of bytes at the end of `stderr` that have not been passed on as a line.
    partial_line: usize,
    stopping: Option<Stopping>,
}

#[derive(Debug)]
struct Stream {
    pipe: Option<PipeReader>,
    content: Vec<u8>,
}

/// A program that has been signalled, and has not exited yet.
#[derive(Debug)]
struct Stopping {
    reason: io::Error,
    deadline: Instant,
    /// The descendants of a foreground program. Once it has exited, they could not be found any more.
    descendants: Vec<Pid>,
}

impl Stream {
    /// Reads what is available, and returns the number of bytes.
    fn read(&mut self) -> usize {
        let before = self.content.len();
        match self.pipe.as_mut().map(|pipe| pipe.take(MAX_READ).read_to_end(&mut self.content)) {
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => {}
            Some(Ok(length)) if length as u64 == MAX_READ => {}
            _ => self.pipe = None,
        }
        self.content.len() - before
    }
}

impl Running {
    pub(crate) fn new(
        name: String,
        child: Child,
        policy: Policy,
        stdout: Option<PipeReader>,
        stderr: Option<PipeReader>,
    ) -> Self {
        let pid = Pid::from_child(&child);
        #[cfg(target_os = "linux")]
        let pidfd = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).ok();
        #[cfg(not(target_os = "linux"))]
        let pidfd = None;
        let [stdout, stderr] = [stdout, stderr].map(|pipe| Stream { pipe, content: Vec::new() });
        let started = Instant::now();
        Self { name, child: Some(child), pid, pidfd, policy, started, stdout, stderr, partial_line: 0, stopping: None }
    }

    /// Returns the program's process ID. It stays valid as long as this value exists.
    pub const fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns the program's output if it has exited. It does not block.
    ///
    /// # Errors
    /// The program has exceeded a limit, and has been killed.
    pub fn try_finish(&mut self) -> io::Result<Option<Output>> {
        self.step(&mut |_| {})
    }

    /// Waits for the program, and passes each line of its stderr to `on_line`. `may_go_on` is called at least every 50 ms.
    /// Daemons that the program has started stay, unless it is stopped.
    ///
    /// # Errors
    /// The program has exceeded a limit, or `may_go_on` has failed with this error. It has been stopped.
    pub fn follow(
        mut self,
        mut on_line: impl FnMut(String),
        mut may_go_on: impl FnMut() -> io::Result<()>,
    ) -> io::Result<Output> {
        let interval = Timespec::try_from(INTERVAL).map_err(io::Error::other)?;
        loop {
            if let Some(output) = self.step(&mut on_line)? {
                self.policy.kills_on_drop = false;
                return Ok(output);
            }
            if self.stopping.is_none()
                && let Err(reason) = may_go_on()
            {
                self.stop(reason);
            }
            let mut descriptors: Vec<_> =
                self.descriptors().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
            // A signal only ends the wait early.
            let _ = poll(&mut descriptors, Some(&interval));
        }
    }

    pub(crate) async fn finish_async(mut self) -> io::Result<Output> {
        loop {
            if let Some(output) = self.try_finish()? {
                self.policy.kills_on_drop = false;
                return Ok(output);
            }
            // These are only waited for and never read, so a pidfd can pass as a pipe.
            let descriptors = self.descriptors().map(|fd| Receiver::from_owned_fd_unchecked(fd.try_clone_to_owned()?));
            let descriptors = descriptors.collect::<io::Result<Vec<_>>>()?;
            let readable =
                poll_fn(|context| match descriptors.iter().any(|fd| fd.poll_read_ready(context).is_ready()) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                });
            let _ = tokio::time::timeout(INTERVAL, readable).await;
        }
    }

    fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let pipes = [&self.stdout, &self.stderr].into_iter().filter_map(|stream| Some(stream.pipe.as_ref()?.as_fd()));
        pipes.chain(self.pidfd.as_ref().map(OwnedFd::as_fd))
    }

    fn step(&mut self, on_line: &mut dyn FnMut(String)) -> io::Result<Option<Output>> {
        // The exit is checked first, so that the reads get all that the program wrote. They cannot wait for the end of the pipes, which a
        // daemon may have inherited.
        let status = self.status()?;
        self.stdout.read();
        self.read_stderr(on_line, status.is_some());
        if self.stdout.content.len() > self.policy.max_stdout {
            self.stdout = Stream { pipe: None, content: Vec::new() };
            let message = format!("{} wrote more than {} bytes", self.name, self.policy.max_stdout);
            self.stop(io::Error::new(ErrorKind::FileTooLarge, message));
        } else if status.is_none() && self.started.elapsed() > self.policy.timeout {
            let message = format!("{} timed out after {} s", self.name, self.policy.timeout.as_secs_f32());
            self.stop(io::Error::new(ErrorKind::TimedOut, message));
        }
        if let Some(stopped) = self.stopping.take_if(|stopping| status.is_some() || Instant::now() > stopping.deadline)
        {
            self.kill(&stopped.descendants);
            return Err(stopped.reason);
        }
        let take = |stream: &mut Stream| std::mem::take(&mut stream.content);
        Ok(status.map(|status| Output { status, stdout: take(&mut self.stdout), stderr: take(&mut self.stderr) }))
    }

    fn status(&self) -> io::Result<Option<ExitStatus>> {
        let exit =
            waitid(WaitId::Pid(self.pid), WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT)?;
        let raw = exit.and_then(|exit| exit.exit_status().map(|code| code << 8).or(exit.terminating_signal()));
        Ok(raw.map(ExitStatus::from_raw))
    }

    fn read_stderr(&mut self, on_line: &mut dyn FnMut(String), has_exited: bool) {
        self.partial_line += self.stderr.read();
        let content = &mut self.stderr.content;
        let lines = content[content.len() - self.partial_line..].split_inclusive(|byte| *byte == b'\n');
        for line in lines.flat_map(|line| line.chunks(MAX_STDERR)) {
            if has_exited || line.ends_with(b"\n") || line.len() == MAX_STDERR {
                on_line(String::from_utf8_lossy(line).trim_end_matches(['\n', '\r']).to_owned());
                self.partial_line -= line.len();
            }
        }
        content.drain(..content.len().saturating_sub(MAX_STDERR));
    }

    fn stop(&mut self, reason: io::Error) {
        if self.stopping.is_some() {
            return;
        }
        let (descendants, patience) = if self.policy.is_foreground {
            let descendants = descendants(self.pid);
            // It may have exited already.
            let _ = kill_process(self.pid, Signal::TERM);
            (descendants, GRACE)
        } else {
            self.kill(&[]);
            (Vec::new(), KILL_TIMEOUT)
        };
        self.stopping = Some(Stopping { reason, deadline: Instant::now() + patience, descendants });
    }

    /// Kills the program and `others`, of which any may have exited.
    fn kill(&self, others: &[Pid]) {
        if self.policy.is_foreground {
            for pid in descendants(self.pid).iter().chain([&self.pid]).chain(others) {
                let _ = kill_process(*pid, Signal::KILL);
            }
        } else {
            let _ = kill_process_group(self.pid, Signal::KILL);
            // It may have left its group.
            let _ = kill_process(self.pid, Signal::KILL);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.policy.kills_on_drop {
            self.kill(&[]);
        }
        if let Some(mut child) = self.child.take()
            && matches!(child.try_wait(), Ok(None))
        {
            // Without a thread, a zombie stays until this process exits.
            drop(std::thread::Builder::new().spawn(move || child.wait()));
        }
    }
}

/// Returns the processes below `root`; none on a system without `/proc`.
fn descendants(root: Pid) -> Vec<Pid> {
    let parse = |text: &str| Pid::from_raw(text.parse().ok()?);
    let with_parent = |entry: std::fs::DirEntry| {
        let pid = parse(entry.file_name().to_str()?)?;
        // The name, which may contain anything, is followed by the state and the parent; see proc_pid_stat(5).
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        Some((pid, parse(stat.rsplit_once(") ")?.1.split(' ').nth(1)?)?))
    };
    let mut all: Vec<_> = std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect();
    let mut found = vec![root];
    while let Some(at) = all.iter().position(|(_, parent)| found.contains(parent)) {
        found.push(all.swap_remove(at).0);
    }
    found.split_off(1)
}
