//! A real chrony, and sources of time whose errors are known. All namespaces share one clock, so chrony only observes it: the
//! *true* time is whatever these sources are told. Every function panics if it fails.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::thread::{sleep, spawn};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tempfile::TempDir;

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is before 1970")
}

/// A chronyd that never sets the clock. It ends when this value is dropped.
#[derive(Debug)]
pub struct Chrony {
    /// The address at which it takes requests.
    pub address: SocketAddr,
    process: Child,
    directory: TempDir,
}

impl Chrony {
    /// Returns a loopback address that no other chrony of the tests has.
    pub fn free_address() -> SocketAddr {
        static STARTED: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = std::process::id().to_be_bytes();
        (Ipv4Addr::new(127, high, low, STARTED.fetch_add(1, Relaxed)), 7_323).into()
    }

    /// Starts chronyd with the lines of a configuration. `before` are the words of a command that it runs under.
    pub fn start(address: SocketAddr, config: &str, before: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("cannot make a temporary directory");
        let path = |name: &str| directory.path().join(name);
        let lines = config
            .lines()
            .filter(|line| !["driftfile /var/lib", "makestep", "rtcsync"].iter().any(|word| line.starts_with(word)));
        let own = format!(
            "port 0\nbindcmdaddress /\nbindcmdaddress {}\ncmdport {}\ncmdallow\npidfile {}\n",
            address.ip(),
            address.port(),
            path("pid").display()
        );
        fs::write(path("chrony.conf"), lines.fold(own, |text, line| text + line + "\n"))
            .expect("cannot write a configuration");
        let log = File::create(path("log")).expect("cannot create a log");
        let mut command = Command::new("env");
        command.args(before).args(["chronyd", "-4", "-x", "-d", "-U", "-u", "root", "-f"]).arg(path("chrony.conf"));
        let process = command.stdin(Stdio::null()).stderr(log).spawn().expect("cannot start chronyd");
        Self { address, process, directory }
    }

    /// Returns the id of its process.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns what it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Chrony {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The behaviour of a [`TimeServer`]. Times are in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServerFaults {
    /// The time by which its clock is ahead of this machine's.
    pub ahead: f64,
    /// The error that it admits to, as its root dispersion.
    pub dispersion: f64,
    /// The delays of requests and of responses.
    pub delays: [f64; 2],
    /// True if it does not answer.
    pub silent: bool,
}

/// An NTP server of stratum 1 on a loopback address. It ends when this value is dropped.
#[derive(Debug)]
pub struct TimeServer {
    address: SocketAddr,
    faults: Arc<Mutex<ServerFaults>>,
}

impl TimeServer {
    /// Starts a server.
    pub fn start(faults: ServerFaults) -> Self {
        // Chrony takes only one source for each address.
        let socket = UdpSocket::bind((Chrony::free_address().ip(), 0)).expect("cannot bind a socket");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("cannot set a timeout");
        let server = Self { address: socket.local_addr().expect("no address"), faults: Arc::new(Mutex::new(faults)) };
        let faults = Arc::downgrade(&server.faults);
        spawn(move || serve(&socket, &faults));
        server
    }

    /// Changes its behaviour.
    pub fn set(&self, faults: ServerFaults) {
        *self.faults.lock() = faults;
    }

    /// Returns the line by which chrony asks it four times a second.
    pub fn line(&self) -> String {
        format!("server {} port {} minpoll -2 maxpoll -2\n", self.address.ip(), self.address.port())
    }
}

/// Answers in the format of RFC 5905, section 7.3.
fn serve(socket: &UdpSocket, faults: &Weak<Mutex<ServerFaults>>) {
    const FROM_1900_TO_1970: u64 = 2_208_988_800;
    while let Some(faults) = faults.upgrade().map(|faults| *faults.lock()) {
        let mut request = [0; 48];
        let Some((_, client)) = socket.recv_from(&mut request).ok() else { continue };
        if faults.silent {
            continue;
        }
        sleep(Duration::from_secs_f64(faults.delays[0]));
        let nanos = (now() + Duration::from_secs(FROM_1900_TO_1970))
            .as_nanos()
            .saturating_add_signed((faults.ahead * 1e9) as i128);
        let stamp = (((nanos << 32) / 1_000_000_000) as u64).to_be_bytes();
        let head = [4 << 3 | 4, 1, request[2], (-20_i8).cast_unsigned(), 0, 0, 0, 0];
        let dispersion = ((faults.dispersion * 65_536.0).ceil() as u32).to_be_bytes();
        sleep(Duration::from_secs_f64(faults.delays[1]));
        let _ =
            socket.send_to(&[&head[..], &dispersion, b"TEST", &stamp, &request[40..], &stamp, &stamp].concat(), client);
    }
}

/// Returns the RMC sentence of a receiver for a second since 1970.
pub fn rmc_sentence(second: u64, has_fix: bool) -> String {
    let time = jiff::Timestamp::from_second(second.cast_signed()).expect("a time of this century");
    let status = if has_fix { 'A' } else { 'V' };
    let body = format!(
        "GPRMC,{}.00,{status},5230.000,N,01324.000,E,0.0,0.0,{},,,A",
        time.strftime("%H%M%S"),
        time.strftime("%d%m%y")
    );
    format!("${body}*{:02X}\r\n", body.bytes().fold(0, |sum, byte| sum ^ byte))
}

/// A satellite receiver on a pseudo-terminal. Its date is 1,024 weeks in the past, and half a sentence precedes each whole one.
/// The line is gone when this value is dropped.
#[derive(Debug)]
pub struct OldReceiver {
    /// The path of its serial line.
    pub device: String,
    has_fix: Arc<AtomicBool>,
}

impl OldReceiver {
    /// Starts a receiver without a fix. It reports each second of this machine's clock 100 ms late.
    pub fn start() -> Self {
        let line = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("no pseudo-terminal");
        grantpt(&line).and_then(|()| unlockpt(&line)).expect("cannot unlock the pseudo-terminal");
        let device =
            ptsname(&line, Vec::new()).expect("the pseudo-terminal has no name").to_string_lossy().into_owned();
        let receiver = Self { device, has_fix: Arc::default() };
        let has_fix = Arc::downgrade(&receiver.has_fix);
        let mut line = File::from(line);
        spawn(move || {
            loop {
                let second = now().as_secs() + 1;
                sleep(Duration::from_millis(second * 1_000 + 100).saturating_sub(now()));
                let Some(has_fix) = has_fix.upgrade() else { return };
                let sentence = rmc_sentence(second - 1_024 * 7 * 86_400, has_fix.load(Relaxed));
                let _ = line.write_all(format!("{}{sentence}", &sentence[..30]).as_bytes());
            }
        });
        receiver
    }

    /// Gives it a fix, or takes that away.
    pub fn set_fix(&self, has_fix: bool) {
        self.has_fix.store(has_fix, Relaxed);
    }
}
