use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr};

use super::spec::GuestChannel;
use crate::driver::sandbox::text;
use crate::guest::{CHUNK_SIZE, Frame, GuestAction, GuestRequest, GuestTask};
use crate::launch::{DEFERRED_ENV_PREFIX, Task};

/// The time that a guest has to accept a request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a running kernel has to answer a connection attempt.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which the terminal size is polled.
const RESIZE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a task in the guest with this process's stdio, and returns its exit status.
pub(super) fn run_task(channel: &GuestChannel, task: &Task) -> io::Result<i32> {
    let task = match task {
        Task::Command(program, arguments) => {
            let arguments = arguments.iter().map(|word| word.to_string_lossy().into_owned());
            GuestTask::Command([text(program)].into_iter().chain(arguments).collect())
        }
        Task::OneOff(..) => return Err(io::Error::other(Task::NO_CONTAINER)),
        Task::Pack(path) => GuestTask::Pack(text(path)),
        Task::Unpack(path) => GuestTask::Unpack(text(path)),
    };
    let terminal =
        io::stdin().is_terminal().then(|| (size(), std::env::var(format!("{DEFERRED_ENV_PREFIX}TERM")).ok()));
    let has_terminal = terminal.is_some();
    let mut stream = open(channel, GuestAction::Run { task, terminal })?;
    stream.set_read_timeout(None)?;
    let sender = Arc::new(Mutex::new(stream.try_clone()?));
    let send = move |frame: Frame| frame.write(&mut *sender.lock());
    if has_terminal {
        // The terminal in the guest echoes, and turns keys into signals.
        let mut settings = tcgetattr(io::stdin())?;
        settings.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
        let send = send.clone();
        thread::spawn(move || forward_resizes(send));
    }
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_SIZE];
        while let Ok(length @ 1..) = io::stdin().read(&mut buffer) {
            send(Frame::Stdin(buffer[..length].to_vec()))?;
        }
        send(Frame::StdinEof)
    });
    loop {
        match Frame::read(&mut stream).map_err(|_| io::Error::other("the guest has exited"))? {
            Frame::Stdout(bytes) => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush())?,
            Frame::Stderr(bytes) => io::stderr().write_all(&bytes)?,
            Frame::Exit(status) => return Ok(status.into()),
            _ => return Err(io::Error::other("invalid response from the guest")),
        }
    }
}

/// Sends the guest a request with its input, and waits until that is done.
pub(super) fn send(channel: &GuestChannel, action: GuestAction, input: &[u8]) -> io::Result<()> {
    let mut stream = open(channel, action)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    input.chunks(CHUNK_SIZE).try_for_each(|piece| Frame::Stdin(piece.to_vec()).write(&mut stream))?;
    Frame::StdinEof.write(&mut stream)?;
    Frame::read(&mut stream).map(drop)
}

/// True if the guest's kernel accepts or refuses a connection. That needs no guest agent.
pub(super) async fn is_kernel_running(channel: &GuestChannel) -> bool {
    match tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(channel.address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn open(channel: &GuestChannel, action: GuestAction) -> io::Result<TcpStream> {
    let request = serde_json::to_vec(&GuestRequest { token: channel.token.clone(), action })?;
    let opened = TcpStream::connect_timeout(&channel.address, TIMEOUT).and_then(|mut stream| {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Frame::Request(request).write(&mut stream)?;
        Frame::read(&mut stream).map(|_| stream)
    });
    opened.map_err(|_| io::Error::other("the guest does not respond; it must run `guest serve`, see docs/drivers.md"))
}

/// Returns the rows and columns of the terminal.
fn size() -> [u16; 2] {
    tcgetwinsize(io::stdin()).map_or([24, 80], |size| [size.ws_row, size.ws_col])
}

fn forward_resizes(send: impl Fn(Frame) -> io::Result<()>) -> io::Result<()> {
    let mut known = size();
    loop {
        thread::sleep(RESIZE_POLL_INTERVAL);
        if size() != known {
            known = size();
            send(Frame::Resize(known))?;
        }
    }
}
