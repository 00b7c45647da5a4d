//! Measures volumes on a thread of its own, because a volume may have millions of files, or be on a server that does not respond.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use icefield_api::VolumeCounters;
use icefield_fs::DiskSpace;
use icefield_fs::untrusted::disk_usage;
use icefield_spec::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::volumes::MEASURE_TIMEOUT;

/// The cached disk usage of volumes.
#[derive(Debug, Default)]
pub(super) struct VolumeUsage(Mutex<UsageCache>);

#[derive(Debug, Default)]
struct UsageCache {
    by_directory: BTreeMap<PathBuf, VolumeCounters>,
    /// The time at which the cache expires.
    due: Option<Instant>,
    is_measuring: bool,
}

impl VolumeUsage {
    /// Returns the last measurements, and begins the next ones if they are due. `volumes` has each directory with its declared size.
    pub(super) fn of(self: &Arc<Self>, volumes: Vec<(PathBuf, Option<Bytes>)>) -> BTreeMap<PathBuf, VolumeCounters> {
        let mut cache = self.cache();
        if !volumes.is_empty() && !cache.is_measuring && cache.due.is_none_or(|due| due <= Instant::now()) {
            let this = Arc::clone(self);
            cache.is_measuring =
                std::thread::Builder::new().name("volumes".into()).spawn(move || this.measure(volumes)).is_ok();
        }
        cache.by_directory.clone()
    }

    fn measure(&self, volumes: Vec<(PathBuf, Option<Bytes>)>) {
        let start = Instant::now();
        let measured =
            volumes.into_iter().filter_map(|(directory, size)| Some((directory.clone(), measure(&directory, size)?)));
        let by_directory = measured.collect();
        // Limit the duty cycle to 1%, however large the volumes are.
        let delay = (start.elapsed() * 100).max(Duration::from_secs(10));
        *self.cache() = UsageCache { by_directory, due: Some(Instant::now() + delay), is_measuring: false };
    }

    fn cache(&self) -> MutexGuard<'_, UsageCache> {
        self.0.lock()
    }
}

fn measure(directory: &Path, size: Option<Bytes>) -> Option<VolumeCounters> {
    // A volume that cannot be measured has no sample.
    let disk = DiskSpace::of(directory).ok()?;
    Some(VolumeCounters {
        used: disk_usage(directory, MEASURE_TIMEOUT).ok()?,
        capacity: size.map_or(disk.size, Bytes::get),
        inodes: disk.inodes,
        inodes_used: disk.inodes.saturating_sub(disk.free_inodes),
    })
}
