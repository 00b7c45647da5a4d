//! The error bound in the shared memory of ClockBound, version 2 (`docs/PROTOCOL.md` of github.com/aws/clock-bound).
//!
//! Readers map the file. A generation number is odd while it is being written, and they read again if it has changed.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use icefield_api::{ClockReport, ClockState};
use icefield_spec::MAX_DRIFT_PPM;
use rustix::fs::OFlags;

/// The file that ClockBound's clients read.
pub const SEGMENT_PATH: &str = "/var/run/clockbound/shm0";

const MAGIC: [u32; 2] = [0x414d_5a4e, 0x4342_0200];
const VERSION: u16 = 2;
const SIZE: u32 = 80;
/// The byte offsets of the sequence counter and of the clock error bound in the segment.
const GENERATION: u64 = 14;
const BODY: u64 = 16;
/// The TTL of a published clock error bound.
const VALIDITY: Duration = Duration::from_secs(30);

/// The exclusive writer of a ClockBound shared memory segment.
#[derive(Debug)]
pub(crate) struct Segment {
    file: File,
    generation: u16,
    _lock: File,
}

impl Segment {
    /// Opens or creates the segment. Readers of a previous agent's segment go on without noticing.
    ///
    /// # Errors
    /// The file cannot be written, or belongs to another agent or to ClockBound's own daemon.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let lock = path.with_extension("icefield");
        if path.exists() && !lock.exists() {
            return Err(io::Error::other("the ClockBound shared memory segment was created by another daemon"));
        }
        if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
            fs::create_dir_all(directory)?;
            fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
        let lock = options.open(lock)?;
        lock.try_lock()
            .map_err(|_| io::Error::other("the ClockBound shared memory segment is locked by another agent"))?;
        let file = options.open(path)?;
        file.set_len(SIZE.into())?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        let header = [MAGIC[0], MAGIC[1], SIZE].map(u32::to_ne_bytes).concat();
        file.write_all_at(&[&header[..], &VERSION.to_ne_bytes()].concat(), 0)?;
        let mut generation = [0; 2];
        file.read_exact_at(&mut generation, GENERATION)?;
        Ok(Self { file, generation: u16::from_ne_bytes(generation), _lock: lock })
    }

    /// Publishes a measurement. `as_of` is the time of `CLOCK_MONOTONIC_COARSE` before it was made.
    pub(crate) fn write(&mut self, report: &ClockReport, as_of: Duration) -> io::Result<()> {
        let (status, error) = match report.bound {
            None => (0_u32, 0),
            Some(bound) => (if report.state == ClockState::Synchronised { 1 } else { 2 }, bound.error.get()),
        };
        let times = [as_of, as_of + VALIDITY].into_iter().flat_map(|time| [time.as_secs(), time.subsec_nanos().into()]);
        // The zeros say that the hypervisor reports no disruptions of the clock.
        let mut body: Vec<u8> = times.chain([error, 0]).flat_map(u64::to_ne_bytes).collect();
        body.extend([MAX_DRIFT_PPM as u32 * 1_000, status, 0, 0].into_iter().flat_map(u32::to_ne_bytes));
        let odd = self.generation | 1;
        // Generation 0 means that nothing was ever written.
        self.generation = odd.wrapping_add(1).max(2);
        self.file.write_all_at(&odd.to_ne_bytes(), GENERATION)?;
        fence(Ordering::SeqCst);
        self.file.write_all_at(&body, BODY)?;
        fence(Ordering::SeqCst);
        self.file.write_all_at(&self.generation.to_ne_bytes(), GENERATION)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    use clock_bound_shm::{ClockStatus, ShmReader};
    use icefield_api::ClockBound;
    use icefield_spec::{Nanos, Timestamp};

    use super::*;
    use crate::monitor::coarse_monotonic;

    fn report(state: ClockState, error: Option<u64>) -> ClockReport {
        let at = Timestamp::EPOCH;
        let bound = error.map(|error| ClockBound { offset_ns: 0, error: Nanos::new(error), grade: None, since: at });
        ClockReport { at, state, source: None, bound, leap: false, receiver: None }
    }

    #[test]
    fn the_reader_of_clockbound_follows_the_bound_across_agents() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("clockbound/shm0");
        let mut segment = Segment::open(&path).unwrap();
        segment.write(&report(ClockState::Synchronised, Some(3_000_000)), coarse_monotonic()).unwrap();
        let mut reader = ShmReader::new(&CString::new(path.to_str().unwrap()).unwrap()).unwrap();
        let mut read = || {
            let (earliest, latest, status) = reader.snapshot().unwrap().now().unwrap();
            (Duration::from(latest - earliest).as_millis(), status)
        };
        assert_eq!(read(), (6, ClockStatus::Synchronized));
        assert!(Segment::open(&path).is_err(), "there is one writer");

        drop(segment);
        let mut segment = Segment::open(&path).unwrap();
        segment.write(&report(ClockState::Holdover, Some(4_000_000)), coarse_monotonic()).unwrap();
        assert_eq!(read(), (8, ClockStatus::FreeRunning));
        segment.generation = u16::MAX - 1;
        segment.write(&report(ClockState::Conflict, None), coarse_monotonic()).unwrap();
        assert_eq!(read().1, ClockStatus::Unknown);
    }

    #[test]
    fn the_segment_of_another_daemon_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("shm0"), "theirs").unwrap();
        assert!(Segment::open(&directory.path().join("shm0")).is_err());
        assert_eq!(fs::read(directory.path().join("shm0")).unwrap(), b"theirs");
    }
}
