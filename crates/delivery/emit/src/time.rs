//! Time synchronization daemons: chrony, which alone sets the clock, and gpsd or linuxptp as its reference clocks.

use std::fmt::Write as _;

use icefield_spec::{Gps, MAX_DRIFT_PPM, Millis, Ptp, Pulse, TimeSync};

/// The refclock socket on which the agent sends GPS samples to chrony. chrony's AppArmor profile allows this path.
pub const CHRONY_SOCKET: &str = "/run/chrony/icefield.sock";

/// The SHM segment through which linuxptp passes samples to chrony. gpsd uses 0 and 1.
const PTP_SEGMENT: u8 = 2;

/// The options of `ptp4l` for the profile of IEEE 802.1AS.
const GPTP: &str = " --network_transport=L2 --delay_mechanism=P2P --ptp_dst_mac=01:80:C2:00:00:0E --follow_up_info=1 \
                    --assume_two_step=1 --path_trace_enabled=1 --logSyncInterval=-3 --logAnnounceInterval=0";

/// A daemon that runs alongside chrony.
#[derive(Debug)]
pub(crate) struct TimeDaemon {
    /// The program, which the unit is named after.
    pub(crate) program: &'static str,
    /// The package that provides the executable.
    pub(crate) package: &'static str,
    pub(crate) description: &'static str,
    /// The command-line arguments. None needs quoting.
    pub(crate) arguments: String,
    /// True if it serves time to others, and so must wait until the clock is synchronized.
    pub(crate) serves: bool,
}

/// The arguments with which `chronyc` waits until the clock is within a millisecond of a source.
pub(crate) const WAIT_FOR_SYNC: &str = "waitsync 60 0.001 0 1";

/// Returns the part of chrony's configuration that is the same on every Linux.
pub(crate) fn chrony_config(time: &TimeSync) -> String {
    let mut out = String::new();
    match time {
        TimeSync::Ntp { servers, interval: every } => write_servers(&mut out, servers, *every),
        TimeSync::Ptp(Ptp { accuracy, .. }) => {
            let delay = (accuracy.duration() * 2).as_secs_f64();
            let _ = writeln!(out, "refclock SHM {PTP_SEGMENT} refid PTP poll 1 precision 1e-9 delay {delay}");
        }
        TimeSync::Gps(gps) => write_receiver(&mut out, gps),
    }
    let _ = write!(
        out,
        "# Only the first corrections may be steps.\nmakestep 0.1 3\n\
         # Leases allow for clocks whose rates differ by 2 %, and chrony would follow a bad source by 50 %.\n\
         maxslewrate 1000\nmaxdrift 1000\n\
         # Error bounds grow by this many microseconds in each second without a sample.\nmaxclockerror {MAX_DRIFT_PPM}\n\
         # Receivers announce no leap seconds, and gate schedules go by TAI.\nleapsectz right/UTC\n"
    );
    out
}

fn write_servers(out: &mut String, servers: &[String], every: Option<Millis>) {
    let poll = every.map_or_else(String::new, |every| {
        let exponent = (every.get() / 1_000).max(1).ilog2();
        format!(" minpoll {} maxpoll {exponent}", exponent.min(6))
    });
    for server in servers {
        let _ = writeln!(out, "server {server} iburst{poll}");
    }
}

fn write_receiver(out: &mut String, gps: &Gps) {
    // An NMEA sentence arrives up to `latency` after its second. chrony adds half of a source's delay to the error bound.
    let latency = gps.latency.duration().as_secs_f64();
    let by_gpsd = gps.receiver.gpsd.then(|| ("SHM 0".to_owned(), "GPS", "PPS"));
    let by_agent = (format!("SOCK {CHRONY_SOCKET}"), "NMEA", if gps.receiver.gpsd { "PPS2" } else { "PPS" });
    for (driver, name, pulse) in by_gpsd.into_iter().chain([by_agent]) {
        let _ = writeln!(
            out,
            "refclock {driver} refid {name} poll 2 precision 1e-3 offset {} delay {latency}",
            latency / 2.0
        );
        // Many receivers keep sending PPS without a fix. With `lock`, pulses count only while NMEA sentences arrive.
        if let Some(Pulse::Device(device)) = &gps.pps {
            let _ = writeln!(out, "refclock PPS {device} refid {pulse} lock {name} poll 1 precision 1e-6 prefer");
        }
    }
    if gps.pps == Some(Pulse::Serial) {
        out.push_str("refclock SHM 1 refid PPS poll 1 precision 1e-6 prefer\n");
    }
    write_servers(out, &gps.servers, None);
    for network in &gps.serve_ntp {
        let _ = writeln!(out, "allow {network}");
    }
}

/// Returns the daemons that run alongside chrony.
pub(crate) fn daemons(time: &TimeSync) -> Vec<TimeDaemon> {
    match time {
        TimeSync::Ntp { .. } => Vec::new(),
        TimeSync::Ptp(ptp) => linuxptp(ptp, false),
        TimeSync::Gps(gps) => {
            let gpsd = gps.receiver.gpsd.then(|| TimeDaemon {
                program: "gpsd",
                package: "gpsd",
                description: "GPS receiver daemon",
                arguments: format!("--foreground --nowait --speed {} {}", gps.receiver.baud, gps.receiver.device),
                serves: false,
            });
            gpsd.into_iter().chain(gps.serve_ptp.iter().flat_map(|ptp| linuxptp(ptp, true))).collect()
        }
    }
}

/// Returns the linuxptp daemons: for a grandmaster if `serves`, otherwise for a client. Neither sets the system clock.
fn linuxptp(Ptp { interface, domain, hardware, gptp, .. }: &Ptp, serves: bool) -> Vec<TimeDaemon> {
    let common = format!("--domainNumber={domain}{}", if *gptp { " --transportSpecific=1" } else { "" });
    let to_chrony = format!("--clock_servo=ntpshm --ntpshm_segment={PTP_SEGMENT}");
    let role = match (serves, hardware) {
        (true, true) => "-H --masterOnly=1 --priority1=64".to_owned(),
        (true, false) => "-S --masterOnly=1 --priority1=64 --free_running=1".to_owned(),
        (false, true) => "-H -s".to_owned(),
        (false, false) => format!("-S -s {to_chrony}"),
    };
    let daemon =
        |program, description, arguments| TimeDaemon { program, package: "linuxptp", description, arguments, serves };
    let profile = if *gptp { GPTP } else { "" };
    let mut daemons =
        vec![daemon("ptp4l", "Precision Time Protocol", format!("-i {interface} {role} {common}{profile}"))];
    if *hardware {
        let way = if serves {
            format!("-s CLOCK_REALTIME -c {interface} -w")
        } else {
            format!("-a -r -E ntpshm -M {PTP_SEGMENT}")
        };
        daemons.push(daemon(
            "phc2sys",
            "Synchronization of the system clock and the PTP hardware clock",
            format!("{way} {common}"),
        ));
    }
    daemons
}

/// Returns the UDP ports that the node's firewall must open.
pub(crate) fn udp_ports(time: &TimeSync) -> Vec<u16> {
    let (ptp, serves_ntp) = match time {
        TimeSync::Ntp { .. } => (None, false),
        TimeSync::Ptp(ptp) => (Some(ptp), false),
        TimeSync::Gps(gps) => (gps.serve_ptp.as_ref(), !gps.serve_ntp.is_empty()),
    };
    serves_ntp
        .then_some(123)
        .into_iter()
        .chain(ptp.filter(|ptp| !ptp.gptp).into_iter().flat_map(|_| [319, 320]))
        .collect()
}
