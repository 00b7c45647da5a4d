use std::io::{self, Stdout, Write};

/// The maximum number of bytes that are inspected per line.
const MAX_LINE_LENGTH: usize = 1_024;
/// The maximum number of messages that are kept.
const MAX_MESSAGES: usize = 16;
/// The last words of a Linux that halts. It prints the second one, or in older versions the first, if it cannot power off.
const HALT_MESSAGES: [&str; 2] = ["reboot: System halted", "reboot: Power off not available: System halted instead"];

/// Forwards a sandbox's output to the log, and scans it for readiness, kernel panics, halts and messages from the guest agent.
pub(crate) struct Console<W = Stdout> {
    log: W,
    /// True for the serial line of a virtual machine, which ends lines with `\r\n` and carries messages.
    is_serial: bool,
    /// The beginning of the current line.
    line: Vec<u8>,
    /// The part of the current line that is held back, because the line may be a message.
    held: Vec<u8>,
    /// The string that shows that the guest is ready.
    ready_marker: Option<String>,
    has_ready_marker: bool,
    messages: Vec<String>,
    last_line: Vec<u8>,
    panic: Option<String>,
    has_halt_message: bool,
}

impl Console {
    /// The prefix of lines that the guest agent sends to the monitor. Such lines are not logged.
    pub(crate) const MESSAGE_PREFIX: &str = "icefield-guest: ";
}

impl<W: Write> Console<W> {
    pub(super) const fn new(log: W) -> Self {
        Self {
            log,
            is_serial: false,
            line: Vec::new(),
            held: Vec::new(),
            ready_marker: None,
            has_ready_marker: false,
            messages: Vec::new(),
            last_line: Vec::new(),
            panic: None,
            has_halt_message: false,
        }
    }

    /// Treats the output as a serial console, and watches for a readiness marker.
    pub(crate) fn watch_serial(&mut self, ready_marker: Option<String>) {
        self.is_serial = true;
        self.ready_marker = ready_marker;
    }

    /// True if the readiness marker has appeared.
    pub(crate) const fn has_ready_marker(&self) -> bool {
        self.has_ready_marker
    }

    /// Returns the messages since the last call, without [`Console::MESSAGE_PREFIX`].
    pub(crate) fn take_messages(&mut self) -> Vec<String> {
        std::mem::take(&mut self.messages)
    }

    /// Returns the last line that is not empty. If a program has failed, it usually says why.
    pub(crate) fn last_line(&self) -> String {
        let line = if self.line.trim_ascii().is_empty() { &self.last_line } else { &self.line };
        String::from_utf8_lossy(line.trim_ascii()).into_owned()
    }

    /// Returns the guest's kernel panic message, if any.
    pub(crate) fn panic(&self) -> Option<&str> {
        self.panic.as_deref()
    }

    /// True if a line since the last call says that the guest's kernel has halted. Any program in the guest can print the same.
    pub(crate) fn take_halt_message(&mut self) -> bool {
        std::mem::take(&mut self.has_halt_message)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        let mut passed = Vec::with_capacity(bytes.len());
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let start = self.held.len();
            self.held.extend_from_slice(piece);
            if self.is_serial {
                self.held.retain(|byte| *byte != b'\r');
            }
            let new = &self.held[start..];
            self.line.extend_from_slice(&new[..new.len().min(MAX_LINE_LENGTH - self.line.len())]);
            if !self.may_be_message() {
                passed.append(&mut self.held);
                self.scan_for_marker();
            }
            if piece.ends_with(b"\n") {
                self.end_line();
            }
        }
        self.forward(&passed);
    }

    /// Flushes an unterminated line.
    pub(super) fn flush(&mut self) {
        let held = std::mem::take(&mut self.held);
        self.forward(&held);
    }

    fn forward(&mut self, bytes: &[u8]) {
        // Without a supervisor, the monitor exits anyway.
        let _: io::Result<()> = self.log.write_all(bytes).and_then(|()| self.log.flush());
    }

    fn may_be_message(&self) -> bool {
        let mark = Console::MESSAGE_PREFIX.as_bytes();
        self.is_serial
            && self.line.len() < MAX_LINE_LENGTH
            && (self.line.starts_with(mark) || mark.starts_with(&self.line))
    }

    fn scan_for_marker(&mut self) {
        if let Some(ready_marker) = self.ready_marker.as_ref()
            && !self.has_ready_marker
        {
            self.has_ready_marker = String::from_utf8_lossy(&self.line).contains(ready_marker);
        }
    }

    fn end_line(&mut self) {
        if self.may_be_message() {
            self.held.clear();
            if self.messages.len() < MAX_MESSAGES {
                self.messages
                    .push(String::from_utf8_lossy(&self.line[Console::MESSAGE_PREFIX.len()..]).trim().to_owned());
            }
        } else if !self.line.trim_ascii().is_empty() {
            if self.is_serial
                && let Some((_, reason)) =
                    String::from_utf8_lossy(&self.line).split_once("Kernel panic - not syncing: ")
            {
                self.panic.get_or_insert_with(|| reason.trim().to_owned());
            }
            let line = self.line.trim_ascii_end();
            self.has_halt_message |= HALT_MESSAGES.iter().any(|message| line.ends_with(message.as_bytes()));
            std::mem::swap(&mut self.last_line, &mut self.line);
        }
        self.line.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SERIAL: &[u8] =
        b"ice\r\n\r\nicefield-guest: one\r\n[ 1.0] Kernel panic - not syncing: no init\r\nhost login:";

    proptest! {
        #[test]
        fn a_serial_line_means_the_same_however_it_is_cut(size in 1..SERIAL.len()) {
            let mut console = Console::new(Vec::new());
            console.watch_serial(Some("login:".into()));
            SERIAL.chunks(size).for_each(|chunk| console.write(chunk));
            prop_assert_eq!(console.take_messages(), ["one"]);
            prop_assert_eq!((console.has_ready_marker(), console.panic()), (true, Some("no init")));
            prop_assert_eq!(console.log, b"ice\n\n[ 1.0] Kernel panic - not syncing: no init\nhost login:");
        }

        #[test]
        fn the_output_of_a_container_is_not_changed(chunks in any::<Vec<Vec<u8>>>()) {
            let mut console = Console::new(Vec::new());
            chunks.iter().for_each(|chunk| console.write(chunk));
            prop_assert_eq!(console.log, chunks.concat());
        }
    }

    #[test]
    fn a_halt_is_reported_once() {
        let mut console = Console::new(io::sink());
        console.watch_serial(None);
        for (line, is_halt) in [
            ("[    5.1] reboot: System halted\r\n", true),
            ("[    5.1] reboot: Restarting system\r\n", false),
            ("login: [    5.1] reboot: Power off not available: System halted instead\r\n", true),
        ] {
            console.write(line.as_bytes());
            assert_eq!(console.take_halt_message(), is_halt, "{line}");
        }
    }

    #[test]
    fn a_guest_cannot_fill_the_memory() {
        let mut console = Console::new(io::sink());
        console.watch_serial(None);
        for _ in 0..1_000 {
            console.write(b"icefield-guest: many\n");
        }
        console.write(Console::MESSAGE_PREFIX.as_bytes());
        for _ in 0..1_000 {
            console.write(&[b'x'; 1_000]);
        }
        assert_eq!(
            (console.messages.len(), console.line.len(), console.held.len()),
            (MAX_MESSAGES, MAX_LINE_LENGTH, 0)
        );
    }
}
