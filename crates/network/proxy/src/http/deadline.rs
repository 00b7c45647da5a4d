//! Deadline propagation. Each proxy enforces the caller's timeout, and forwards the remaining time.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::HeaderName;

use super::headers::set;

/// The request timeout header, in milliseconds.
const TIMEOUT: HeaderName = HeaderName::from_static("x-request-timeout-ms");
/// The gRPC timeout header: at most eight digits and a unit.
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns the timeout in a request's headers.
pub(super) fn of(headers: &HeaderMap) -> Option<Duration> {
    [plain(headers), of_grpc(headers)].into_iter().flatten().min()
}

/// Tells the upstream that the proxy waits for `timeout`.
pub(super) fn propagate(headers: &mut HeaderMap, timeout: Duration) {
    set(headers, TIMEOUT, millis(timeout));
}

/// Subtracts the time that has `passed` from the timeout headers.
pub(super) fn shorten(headers: &mut HeaderMap, passed: Duration) {
    if let Some(given) = plain(headers) {
        set(headers, TIMEOUT, millis(given.saturating_sub(passed)));
    }
    if let Some(left) =
        of_grpc(headers).map(|given| millis(given.saturating_sub(passed))).filter(|left| *left < 100_000_000)
    {
        set(headers, GRPC_TIMEOUT, format!("{left}m"));
    }
}

fn plain(headers: &HeaderMap) -> Option<Duration> {
    Some(Duration::from_millis(headers.get(TIMEOUT)?.to_str().ok()?.parse::<u32>().ok()?.into()))
}

fn of_grpc(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(GRPC_TIMEOUT)?.as_bytes().split_last()?;
    let nanoseconds = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return None,
    };
    Duration::from_nanos(nanoseconds).checked_mul(str::from_utf8(digits).ok()?.parse().ok()?)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_timeout_wins_and_elapsed_time_is_subtracted() {
        let mut headers = HeaderMap::new();
        set(&mut headers, GRPC_TIMEOUT, "2S");
        set(&mut headers, TIMEOUT, "9000");
        propagate(&mut headers, Duration::from_secs(5));
        shorten(&mut headers, Duration::from_millis(500));
        assert_eq!([&headers[TIMEOUT], &headers[GRPC_TIMEOUT]], ["4500", "1500m"]);
        assert_eq!(of(&headers), Some(Duration::from_millis(1_500)));
    }
}
