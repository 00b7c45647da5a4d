use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use icefield_api::PushLog;
use parking_lot::Mutex;

use super::packet::{FLUSH, MAX_PAYLOAD, packet};

/// The keepalive interval. Empty packets stop proxies from closing the connection, and quickly detect a disconnected client.
const KEEP_ALIVE: Duration = Duration::from_millis(200);

const REPORT: u8 = 1;
const MESSAGES: u8 = 2;

/// The response to a push on stdout: sideband messages, which git prefixes with `remote:`, followed by the status report.
#[derive(Debug, Clone)]
pub struct Progress {
    /// True if the client supports sideband messages.
    has_sideband: bool,
    /// True once the status report is sent. The mutex also serializes writes.
    is_finished: Arc<Mutex<bool>>,
    /// Set when the client has disconnected.
    stop: Arc<AtomicBool>,
    /// The last messages.
    log: Arc<Mutex<String>>,
}

impl Progress {
    /// Begins the response.
    pub(crate) fn start(has_sideband: bool, stop: Arc<AtomicBool>) -> Self {
        let progress = Self { has_sideband, is_finished: Arc::default(), stop, log: Arc::default() };
        let alive = progress.clone();
        std::thread::spawn(move || {
            while alive.has_sideband && !alive.stop.load(Ordering::Relaxed) {
                std::thread::sleep(KEEP_ALIVE);
                alive.write(&packet([REPORT]), false);
            }
        });
        progress
    }

    /// Shows a message to the pusher. Control characters must already be stripped from untrusted text.
    pub fn notify(&self, text: &str) {
        let line = format!("{}\n", text.trim_end());
        if self.has_sideband {
            self.write(&sideband(MESSAGES, line.as_bytes()), false);
        }
        let mut log = self.log.lock();
        log.push_str(&line);
        PushLog::truncate(&mut log);
    }

    /// Returns the last messages since the previous call.
    pub(crate) fn take_log(&self) -> String {
        std::mem::take(&mut self.log.lock())
    }

    /// Sends the status report, which completes the response.
    pub(crate) fn finish(&self, report: &[u8]) {
        match self.has_sideband {
            true => self.write(&[&sideband(REPORT, report), FLUSH].concat(), true),
            false => self.write(report, true),
        }
    }

    fn write(&self, bytes: &[u8], is_last: bool) {
        let mut is_finished = self.is_finished.lock();
        let mut output = io::stdout().lock();
        if !*is_finished && output.write_all(bytes).and_then(|()| output.flush()).is_err() {
            self.stop.store(true, Ordering::Relaxed);
        }
        *is_finished |= is_last;
    }
}

fn sideband(band: u8, data: &[u8]) -> Vec<u8> {
    data.chunks(MAX_PAYLOAD - 1).flat_map(|part| packet([&[band], part].concat())).collect()
}
