//! Reads a GNSS receiver on a serial port, and feeds chrony's `SOCK` reference clock.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use icefield_spec::GpsReceiver;
use rustix::fs::{Mode, OFlags};
use rustix::termios::{ControlModes, OptionalActions, QueueSelector, tcflush, tcgetattr, tcsetattr};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::monitor::wall;
use crate::nmea::{Sentence, SentenceReader};

/// The read timeout after which the serial line is reopened, and the delay before reopening it.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay after each read. It bounds the CPU use if the device sends continuously.
const READ_DELAY: Duration = Duration::from_millis(2);
/// The directories in which Linux distributions and NixOS install gpsd.
const GPSD_DIRECTORIES: [&str; 5] =
    ["/usr/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin", "/run/current-system/sw/bin"];

/// The reason why chrony gets no time from the receiver.
#[derive(Debug, thiserror::Error)]
enum ReceiverError {
    #[error("cannot be read: {0}")]
    Line(#[from] io::Error),
    #[error("sends no NMEA RMC sentence; check its baud rate")]
    NoData,
    #[error("sends a time that is frozen or jumps")]
    Erratic,
    #[error("has no fix")]
    NoFix,
    #[error("works, but its time cannot be sent to chrony: {0}")]
    Chrony(io::Error),
}

/// Returns true if the agent has to read this receiver, because gpsd does not.
pub(crate) fn needs_builtin_reader(receiver: &GpsReceiver) -> bool {
    !receiver.gpsd || !GPSD_DIRECTORIES.iter().any(|directory| Path::new(directory).join("gpsd").exists())
}

/// Feeds the chrony at `socket` forever, and keeps the current problem in `problem`.
pub(crate) async fn feed(receiver: &GpsReceiver, socket: &Path, problem: &watch::Sender<Option<String>>) {
    let report = |error: Option<ReceiverError>| {
        problem.send_replace(error.map(|error| format!("{} {error}", receiver.device)));
    };
    loop {
        let Err(error) = read(receiver, socket, report).await;
        report(Some(error));
        sleep(RETRY_DELAY).await;
    }
}

async fn read(
    receiver: &GpsReceiver,
    socket: &Path,
    report: impl Fn(Option<ReceiverError>),
) -> Result<Infallible, ReceiverError> {
    #[expect(deprecated, reason = "sound for an OwnedFd, which stays what it is; the replacement is unsafe")]
    let line = AsyncFd::with_interest(open(receiver)?, Interest::READABLE)?;
    let chrony = UnixDatagram::unbound()?;
    let mut sentences = SentenceReader::default();
    let mut bytes = [0; 1_024];
    let mut deadline = Instant::now() + READ_TIMEOUT;
    let mut doubted_since = None;
    while Instant::now() < deadline {
        let reading = line.async_io(Interest::READABLE, |line| Ok(rustix::io::read(line, &mut bytes)?));
        let Ok(length) = timeout_at(deadline, reading).await else { break };
        let length = length?;
        let now = wall();
        if length == 0 {
            return Err(io::Error::other("the serial line hung up").into());
        }
        if let Some(sentence) = sentences.feed(&bytes[..length], now) {
            deadline = Instant::now() + READ_TIMEOUT;
            match sentence {
                Sentence::Offset(micros) => {
                    let sent = chrony.try_send_to(&sample(now, micros), socket);
                    report(sent.err().map(ReceiverError::Chrony));
                }
                Sentence::NoFix => report(Some(ReceiverError::NoFix)),
                Sentence::Unconfirmed => {
                    if doubted_since.get_or_insert_with(Instant::now).elapsed() >= READ_TIMEOUT {
                        report(Some(ReceiverError::Erratic));
                    }
                }
            }
            doubted_since = if sentence == Sentence::Unconfirmed { doubted_since } else { None };
        }
        sleep(READ_DELAY).await;
    }
    Err(ReceiverError::NoData)
}

fn open(receiver: &GpsReceiver) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let line = rustix::fs::open(&receiver.device, flags, Mode::empty())?;
    let mut settings = tcgetattr(&line)?;
    settings.make_raw();
    // A receiver may pulse the carrier pin, which must not hang up the line.
    settings.control_modes |= ControlModes::CLOCAL | ControlModes::CREAD;
    settings.set_speed(receiver.baud)?;
    tcsetattr(&line, OptionalActions::Now, &settings)?;
    // The time at which waiting sentences have arrived is unknown.
    tcflush(&line, QueueSelector::IFlush)?;
    Ok(line)
}

/// Encodes a sample as chrony reads it on a 64-bit machine: the machine's time, the offset of the true time in seconds, and flags
/// that say that it is no pulse and announces no leap second.
fn sample(now: Duration, offset_micros: i64) -> Vec<u8> {
    const MAGIC: u32 = 0x534f_434b;
    let time = [now.as_secs(), now.subsec_micros().into(), (offset_micros as f64 / 1e6).to_bits()];
    time.into_iter().flat_map(u64::to_ne_bytes).chain([0, 0, 0, MAGIC].into_iter().flat_map(u32::to_ne_bytes)).collect()
}
