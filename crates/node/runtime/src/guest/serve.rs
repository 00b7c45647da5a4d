use std::fs::File;
use std::io::{self, Read, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use icefield_cache::Hash;
use icefield_spec::StopTarget;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, fchmod};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use super::enter::signal_all;
use super::setup::unpack_files;
use super::{
    CHANNEL_PORT, CHUNK_SIZE, Frame, GuestAction, GuestRequest, GuestSpec, GuestTask, MAX_IDENTITY_BYTES, enter_command,
};
use crate::context::Context as _;
use crate::network::MONITOR_ADDRESS;
use crate::process::signal_number;

/// The maximum number of concurrent connections, and the timeout for each to authenticate.
const MAX_CONNECTIONS: usize = 128;
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time to wait for output from a command's orphaned children.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the node's requests.
pub(super) struct Server {
    listener: TcpListener,
    shared: Arc<Shared>,
}

struct Shared {
    spec: GuestSpec,
    /// The PID of the image's entrypoint.
    program: OnceLock<Pid>,
}

impl Server {
    /// Listens for the node.
    pub(super) fn start(spec: GuestSpec) -> io::Result<Self> {
        let listener =
            TcpListener::bind((spec.network.address, CHANNEL_PORT)).context("listen for requests from the host")?;
        Ok(Self { listener, shared: Arc::new(Shared { spec, program: OnceLock::new() }) })
    }

    pub(super) fn set_program(&self, program: Pid) {
        self.shared.program.get_or_init(|| program);
    }

    /// Serves requests forever.
    pub(super) fn accept(self) -> io::Result<i32> {
        loop {
            let Ok((stream, peer)) = self.listener.accept() else {
                thread::sleep(Duration::from_millis(100));
                continue;
            };
            // Other replicas can reach this port. They lack the token, but could still use up the connections.
            if peer.ip() != MONITOR_ADDRESS {
                continue;
            }
            // Each connection holds one reference.
            if Arc::strong_count(&self.shared) <= MAX_CONNECTIONS {
                let shared = Arc::clone(&self.shared);
                // Without a thread, the connection closes, and the node reports that.
                let _ = thread::Builder::new().spawn(move || shared.handle(stream));
            }
        }
    }
}

impl Shared {
    fn handle(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(AUTH_TIMEOUT))?;
        let Frame::Request(request) = Frame::read(&mut stream)? else { return Ok(()) };
        let GuestRequest { token, action } = serde_json::from_slice(&request)?;
        // Comparing hashes avoids a timing side channel.
        if Hash::of(token.as_bytes()) != Hash::of(self.spec.token.as_bytes()) {
            return Ok(());
        }
        stream.set_read_timeout(None)?;
        Frame::Accepted.write(&mut stream)?;
        match action {
            GuestAction::Run { task, terminal } => return run(stream, &task, terminal),
            GuestAction::Stop => {
                let stop = self.spec.program.as_ref().map(|program| program.stop).unwrap_or_default();
                for signal in [signal_number(stop.signal), Signal::CONT] {
                    if stop.to == StopTarget::All { signal_all(signal) } else { self.signal(signal) }
                }
            }
            GuestAction::Update { signal } => {
                let mut archive = Vec::new();
                while let Frame::Stdin(piece) = Frame::read(&mut stream)?
                    && archive.len() < MAX_IDENTITY_BYTES
                {
                    archive.extend(piece);
                }
                unpack_files(&archive[..])?;
                signal.and_then(Signal::from_named_raw).into_iter().for_each(|signal| self.signal(signal));
            }
        }
        Frame::Exit(0).write(&mut stream)
    }

    fn signal(&self, signal: Signal) {
        if let Some(program) = self.program.get() {
            // It may have just exited.
            let _ = kill_process(*program, signal);
        }
    }
}

/// An output of a child, and the kind of frame that carries it.
type FramedOutput = (File, fn(Vec<u8>) -> Frame);

/// The parent's ends of a child's stdio.
struct CommandStreams {
    input: File,
    outputs: Vec<FramedOutput>,
}

/// Runs a task, with its streams on the connection. The task is killed if the connection ends.
fn run(stream: TcpStream, task: &GuestTask, terminal: Option<([u16; 2], Option<String>)>) -> io::Result<()> {
    let (mut child, streams) = match terminal {
        Some((size, term)) => start_in_terminal(task, size, term)?,
        None => start_with_pipes(task)?,
    };
    let group = Pid::from_child(&child);
    let sender = Arc::new(Mutex::new(stream.try_clone()?));
    let send = move |frame: Frame| frame.write(&mut *sender.lock());
    let (progress, copied) = mpsc::channel();
    for (mut output, frame) in streams.outputs {
        let send = send.clone();
        let progress = progress.clone();
        thread::Builder::new().spawn(move || {
            let mut buffer = vec![0; CHUNK_SIZE];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                // Nobody receives these after the wait for output has timed out.
                let _ = progress.send(true);
                send(frame(buffer[..length].to_vec()))?;
                let _ = progress.send(false);
            }
            io::Result::Ok(())
        })?;
    }
    drop(progress);
    let is_running = Arc::new(Mutex::new(true));
    let receiver = stream.try_clone()?;
    let may_kill = Arc::clone(&is_running);
    thread::Builder::new().spawn(move || {
        receive(receiver, streams.input);
        if *may_kill.lock() {
            // It may have just exited, or may not have its own group yet.
            let _ = kill_process_group(group, Signal::KILL);
            let _ = kill_process(group, Signal::KILL);
        }
    })?;
    let status = child.wait()?;
    *is_running.lock() = false;
    // The group is usually empty by now.
    let _ = kill_process_group(group, Signal::KILL);
    await_output(&copied);
    let status = status.code().or(status.signal().map(|signal| 128 + signal));
    send(Frame::Exit(status.and_then(|status| u8::try_from(status).ok()).unwrap_or(u8::MAX)))?;
    stream.shutdown(Shutdown::Write)
}

/// Waits until the outputs reach EOF or have been idle for a while. They report when they start and finish sending a chunk.
fn await_output(copied: &mpsc::Receiver<bool>) {
    let mut sending = 0_i32;
    loop {
        match copied.recv_timeout(OUTPUT_DRAIN_TIMEOUT) {
            Ok(begins) => sending += if begins { 1 } else { -1 },
            Err(mpsc::RecvTimeoutError::Timeout) if sending > 0 => {}
            Err(_) => return,
        }
    }
}

/// Passes the node's frames on to a child, until the connection ends.
fn receive(mut stream: TcpStream, input: File) {
    let mut input = Some(input);
    while let Ok(frame) = Frame::read(&mut stream) {
        match (frame, &mut input) {
            // A program need not read its input.
            (Frame::Stdin(bytes), Some(input)) => drop(input.write_all(&bytes)),
            (Frame::Resize(size), Some(terminal)) => drop(resize(terminal, size)),
            (Frame::StdinEof, _) => input = None,
            _ => {}
        }
    }
}

fn start_with_pipes(task: &GuestTask) -> io::Result<(Child, CommandStreams)> {
    let pipe = || {
        let (reader, writer) = io::pipe()?;
        // Programs may open /dev/stderr again after they have changed their user.
        fchmod(&writer, Mode::from_raw_mode(0o666))?;
        io::Result::Ok((File::from(OwnedFd::from(reader)), File::from(OwnedFd::from(writer))))
    };
    let (stdin, input) = pipe()?;
    let (output, stdout) = pipe()?;
    let (errors, stderr) = pipe()?;
    let child = enter_command(task)?.stdin(stdin).stdout(stdout).stderr(stderr).spawn()?;
    Ok((child, CommandStreams { input, outputs: vec![(output, Frame::Stdout), (errors, Frame::Stderr)] }))
}

fn start_in_terminal(task: &GuestTask, size: [u16; 2], term: Option<String>) -> io::Result<(Child, CommandStreams)> {
    let own = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
    unlockpt(&own)?;
    resize(&own, size)?;
    let end =
        rustix::fs::open(ptsname(&own, Vec::new())?, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?;
    let mut command = enter_command(task)?;
    command.envs(term.map(|term| ("TERM", term)));
    let child = command.stdin(end.try_clone()?).stdout(end.try_clone()?).stderr(Stdio::from(end)).spawn()?;
    Ok((child, CommandStreams { input: own.try_clone()?, outputs: vec![(own, Frame::Stdout)] }))
}

fn resize(terminal: &File, [rows, columns]: [u16; 2]) -> io::Result<()> {
    Ok(tcsetwinsize(terminal, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })?)
}
