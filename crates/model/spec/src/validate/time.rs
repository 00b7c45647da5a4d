//! Sources of time, and conditions on clocks. Their strings become parts of configuration files and command lines.

use super::Check;
use crate::{Condition, Gps, Host, Millis, Nanos, Ptp, Pulse, TimeSync, clock_grade};

/// The path prefixes of serial devices. Opening other devices can have side effects, such as arming a watchdog.
const SERIAL_DEVICE_PREFIXES: [&str; 4] = ["/dev/tty", "/dev/serial/", "/dev/gps", "/dev/pts/"];
const BAUD_RATES: [u32; 8] = [4_800, 9_600, 19_200, 38_400, 57_600, 115_200, 230_400, 460_800];
const MAX_SERVERS: usize = 12;

fn is_device(path: &str, beginnings: &[&str]) -> bool {
    beginnings.iter().any(|beginning| path.starts_with(beginning))
        && path.len() <= 200
        && !path.contains("..")
        && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_.-:".contains(&byte))
}

impl Check<'_> {
    pub(super) fn time(&mut self, at: &str, time: &TimeSync) {
        match time {
            TimeSync::Ntp { servers, interval } => {
                if servers.is_empty() {
                    self.report(at, "ntp needs at least one server");
                }
                self.time_servers(at, servers);
                if interval.is_some_and(|interval| !(Millis::new(1_000)..=Millis::new(1_024_000)).contains(&interval)) {
                    self.report(at, "interval must be from 1s to 1024s");
                }
            }
            TimeSync::Ptp(ptp) => self.ptp(at, ptp),
            TimeSync::Gps(gps) => self.gps(at, gps),
        }
    }

    fn time_servers(&mut self, at: &str, servers: &[String]) {
        if servers.len() > MAX_SERVERS {
            self.report(at, format!("{} time servers; the limit is {MAX_SERVERS}", servers.len()));
        }
        for server in servers.iter().filter(|server| server.starts_with('[') || Host::new(server).is_err()) {
            self.report(at, format!("{server:?} is neither a host name nor an address"));
        }
    }

    fn ptp(&mut self, at: &str, Ptp { interface, domain, accuracy, .. }: &Ptp) {
        if !crate::is_interface(interface) {
            self.report(at, format!("invalid network interface name {interface:?}"));
        }
        if *domain > 127 {
            self.report(at, "domain must be at most 127");
        }
        if !(1..=1_000_000_000).contains(&accuracy.get()) {
            self.report(at, "accuracy must be from 1ns to 1s");
        }
    }

    fn gps(&mut self, at: &str, gps: &Gps) {
        let device = &gps.receiver.device;
        if !is_device(device, &SERIAL_DEVICE_PREFIXES) {
            self.report(at, format!("{device:?} is not a serial device")).help =
                Some("use one like \"/dev/ttyACM0\", or its symlink in /dev/serial/by-id".into());
        }
        if !BAUD_RATES.contains(&gps.receiver.baud) {
            self.report(at, format!("baud must be one of {BAUD_RATES:?}"));
        }
        match &gps.pps {
            Some(Pulse::Device(path)) if !is_device(path, &["/dev/pps"]) || path.contains(':') => {
                self.report(at, format!("{path:?} is not a PPS device like \"/dev/pps0\""));
            }
            Some(Pulse::Serial) if !gps.receiver.gpsd => {
                self.report(at, "pps = True needs gpsd, which watches the serial line for pulses").help =
                    Some("name the kernel's device instead: pps = \"/dev/pps0\"".into());
            }
            _ => {}
        }
        if !(10..=2_000).contains(&gps.latency.get()) {
            self.report(at, "latency must be from 10ms to 2s");
        }
        self.time_servers(at, &gps.servers);
        if let Some(ptp) = &gps.serve_ptp {
            self.ptp(at, ptp);
            if gps.pps.is_none() {
                let message =
                    "serve_ptp needs pps: without pulses the time is tenths of a second off, and PTP would hide that";
                self.report(at, message).help = Some("use serve_ntp, which reports the error bound to clients".into());
            }
        }
    }

    /// Checks a condition on [`crate::CLOCK_LABEL`].
    pub(super) fn clock_condition(&mut self, path: &str, condition: &Condition) {
        let at = format!("{path}.require");
        let is_plain = *condition == Condition { at_most: condition.at_most, ..Condition::default() };
        let max = if is_plain { condition.at_most } else { None };
        let Some(max) = max.and_then(|max| max.try_into().ok()).map(Nanos::new) else {
            self.report(at, "a clock can only be required as \"clock\": at_most(\"1ms\")");
            return;
        };
        match clock_grade(max) {
            Some(grade) if grade == max => {}
            next => {
                let message =
                    format!("invalid clock error bound {max}: must be in the 1-2-5 series from 100ns to 100s");
                let grades =
                    std::iter::successors(clock_grade(Nanos::new(0)), |grade| clock_grade(Nanos::new(grade.get() + 1)));
                let near = grades.take_while(|grade| *grade < max).last().into_iter().chain(next);
                let near: Vec<String> = near.map(|grade| format!("at_most(\"{grade}\")")).collect();
                self.report(&at, message).help = Some(format!("write {}", near.join(" or ")));
            }
        }
        if self.declared.any && !self.declared.has_time {
            self.report(at, "no node has a time source, so the clock requirement cannot be met").help =
                Some("add a time source to the nodes' base: base(\"timed\", time = ntp([\"10.0.0.1\"]))".into());
        }
    }
}
