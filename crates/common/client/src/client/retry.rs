use std::time::{Duration, Instant};

/// The pauses before an unanswered request is sent again. They grow until the time for retries is over.
#[derive(Debug)]
pub(super) struct Retry {
    until: Instant,
    pause: Duration,
}

impl Retry {
    /// The first pause.
    const MIN_BACKOFF: Duration = Duration::from_millis(50);
    /// The longest pause, unless a server asks for a longer one.
    const MAX_BACKOFF: Duration = Duration::from_secs(1);

    /// Creates the pauses of a request that may be sent again until `until`.
    pub(super) fn new(until: Instant) -> Self {
        Self { until, pause: Self::MIN_BACKOFF }
    }

    /// Returns the pause before the next attempt, or `None` if the time for retries is over. `asked` is the pause that
    /// a server asked for. `random`, from 0 to 1, keeps many clients from coming back at the same time.
    pub(super) fn pause(&mut self, now: Instant, asked: Option<Duration>, random: f64) -> Option<Duration> {
        let pause = match asked {
            // The pause is never shorter than the server asked for.
            Some(asked) => asked.mul_f64(1.0 + random / 2.0),
            None => self.pause.mul_f64(0.5 + random / 2.0),
        };
        self.pause = (self.pause * 2).min(Self::MAX_BACKOFF);
        (now + pause < self.until).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_until_the_deadline() {
        let mut now = Instant::now();
        let end = now + Duration::from_secs(10);
        let mut retry = Retry::new(end);
        let mut delays = Vec::new();
        while let Some(pause) = retry.pause(now, None, 1.0) {
            now += pause;
            delays.push(pause.as_millis());
        }
        assert_eq!(delays[..6], [50, 100, 200, 400, 800, 1_000]);
        assert!(now <= end && delays.len() < 20);
        assert_eq!(Retry::new(now).pause(now, None, 0.0), None);
    }

    #[test]
    fn retry_after_is_honoured() {
        let now = Instant::now();
        let asked = Some(Duration::from_secs(1));
        let mut retry = Retry::new(now + Duration::from_secs(10));
        assert_eq!(retry.pause(now, asked, 0.0), asked);
        assert_eq!(retry.pause(now, asked, 1.0), Some(Duration::from_millis(1_500)));
        assert_eq!(Retry::new(now + Duration::from_millis(900)).pause(now, asked, 0.0), None);
    }
}
