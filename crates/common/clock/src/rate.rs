//! Compares the rate of a node's clock with that of its server's.
//!
//! Leases are durations, so clock offset cannot break them. Drift can: they tolerate a rate difference of 2 %. A server reads its clock
//! between the node's request and the response (Cristian, "Probabilistic clock synchronization", 1989), so network delay can hide drift,
//! but never cause a false alarm.

use std::time::Duration;

use icefield_api::ServerTime;

/// The relative clock drift that raises the alarm: a quarter of what leases tolerate.
const ALARM_THRESHOLD: f64 = 0.005;
/// The shortest time over which rates are compared.
const MIN_WINDOW: Duration = Duration::from_secs(5);
/// The interval at which the baseline of the drift measurement advances.
const WINDOW: Duration = Duration::from_secs(30);
/// The resolution of a server's clock, in seconds.
const CLOCK_RESOLUTION: f64 = 0.001;

/// A request/response round trip, timed by the node's monotonic clock.
#[derive(Debug, Clone, Copy)]
struct RoundTrip {
    sent: Duration,
    received: Duration,
    server: ServerTime,
}

/// Detects excessive clock drift.
#[derive(Debug, Default)]
pub struct RateMonitor {
    /// The current and the next baseline of the drift measurement.
    anchors: Option<[RoundTrip; 2]>,
    ppm: Option<i32>,
}

impl RateMonitor {
    /// Records a round trip and the server's timestamp. `sent` and `received` share an arbitrary monotonic epoch.
    pub fn record(&mut self, sent: Duration, received: Duration, server: ServerTime) {
        let now = RoundTrip { sent, received, server };
        let anchors = self.anchors.filter(|[first, _]| first.server.clock == server.clock);
        let [mut first, mut next] = anchors.unwrap_or([now; 2]);
        if sent.saturating_sub(next.sent) >= WINDOW {
            first = next;
            next = now;
        }
        self.anchors = Some([first, next]);
        let shortest = sent.saturating_sub(first.received);
        if shortest < MIN_WINDOW {
            return;
        }
        let longest = received.saturating_sub(first.sent);
        let there = (server.now - first.server.now).duration();
        let lowest = shortest.as_secs_f64() / (there.as_secs_f64() + CLOCK_RESOLUTION) - 1.0;
        let highest = longest.as_secs_f64() / (there.as_secs_f64() - CLOCK_RESOLUTION).max(CLOCK_RESOLUTION) - 1.0;
        if lowest > ALARM_THRESHOLD || highest < -ALARM_THRESHOLD {
            // A value that changed with each heartbeat would have to be reported each time.
            self.ppm.get_or_insert((f64::midpoint(lowest, highest) * 1e6) as i32);
        } else if -ALARM_THRESHOLD < lowest && highest < ALARM_THRESHOLD {
            self.ppm = None;
        }
    }

    /// Returns the drift of the node's clock in ppm, while it is large enough to endanger leases.
    pub const fn runaway_ppm(&self) -> Option<i32> {
        self.ppm
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::Timestamp;
    use proptest::prelude::*;

    use super::*;

    /// Records a heartbeat at `second` by the server's clock, with a node's clock that shows `local` then.
    fn beat(watch: &mut RateMonitor, second: u64, local: f64, [there, back]: [f64; 2]) {
        let server = ServerTime { clock: 1, now: Timestamp::from_millis(second * 1_000) };
        watch.record(Duration::from_secs_f64(local + 9.0 - there), Duration::from_secs_f64(local + 9.0 + back), server);
    }

    #[test]
    fn a_slow_clock_raises_the_alarm_long_before_leases_break_and_ends_it() {
        let mut watch = RateMonitor::default();
        let mut local = 0.0;
        let mut alarms = Vec::new();
        for second in 0..200 {
            local += if second < 100 { 0.993 } else { 1.0 };
            beat(&mut watch, second, local, [0.001, 0.001]);
            alarms.push(watch.runaway_ppm().map(|ppm| (f64::from(ppm) / 1e3).round() as i32));
        }
        assert_eq!([alarms[4], alarms[6], alarms[99], alarms[160]], [None, Some(-7), Some(-7), None]);
    }

    #[test]
    fn the_clocks_of_two_servers_are_not_compared() {
        let mut watch = RateMonitor::default();
        beat(&mut watch, 0, 0.0, [0.0; 2]);
        let now = Duration::from_secs(20);
        watch.record(now, now, ServerTime { clock: 2, now: Timestamp::MAX });
        assert_eq!(watch.runaway_ppm(), None);
    }

    proptest! {
        #[test]
        fn no_delays_raise_it(delays in prop::collection::vec([0.0..3.0, 0.0..3.0], 100), rate in 0.996..1.004) {
            let mut watch = RateMonitor::default();
            for (second, delays) in (0..).zip(delays) {
                beat(&mut watch, second, second as f64 * rate, delays);
                prop_assert_eq!(watch.runaway_ppm(), None);
            }
        }
    }
}
