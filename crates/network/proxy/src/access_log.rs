//! The access log. If its reader is slow, lines are dropped rather than blocking requests.

use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The size of the write buffer, in bytes.
const CAPACITY: usize = 2 << 20;

#[derive(Clone)]
pub(crate) struct AccessLog {
    waiting: Arc<Mutex<LogBuffer>>,
    output: Arc<Mutex<dyn Write + Send>>,
}

#[derive(Default)]
struct LogBuffer {
    text: String,
    lost: u64,
}

impl AccessLog {
    /// Starts the thread that writes to `output`.
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let log = Self { waiting: Arc::default(), output: Arc::new(Mutex::new(output)) };
        let writer = log.clone();
        std::thread::Builder::new().name("access-log".into()).spawn(move || {
            loop {
                std::thread::sleep(Duration::from_millis(100));
                writer.flush();
            }
        })?;
        Ok(log)
    }

    pub(crate) fn add(&self, line: fmt::Arguments<'_>) {
        let mut waiting = self.waiting.lock();
        if waiting.text.len() > CAPACITY {
            waiting.lost += 1;
        } else {
            // Writing to a string cannot fail.
            let _ = writeln!(waiting.text, "{line}");
        }
    }

    pub(crate) fn flush(&self) {
        let mut output = self.output.lock();
        let LogBuffer { text, lost } = std::mem::take(&mut *self.waiting.lock());
        // There is nowhere else to report a failure.
        let _ = output.write_all(text.as_bytes()).and_then(|()| output.flush());
        if lost > 0 {
            tracing::warn!("dropped {lost} access log lines");
        }
    }
}
