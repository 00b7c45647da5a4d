use std::time::{SystemTime, UNIX_EPOCH};

use icefield_spec::Timestamp;

/// Returns the wall-clock time.
pub fn unix_time() -> Timestamp {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::EPOCH + elapsed.into()
}
