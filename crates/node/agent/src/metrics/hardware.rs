//! Hardware error counters from sysfs.

use std::fs;
use std::path::Path;

use icefield_api::Hardware;
use icefield_runtime::time::unix_time;

/// Reads the counters below `sys`, where sysfs is mounted. Those that the kernel does not have count as 0.
///
/// Disks are judged by the errors of their file systems: the counters of SCSI devices also count harmless unsupported commands.
pub(super) fn read(sys: &Path) -> Hardware {
    Hardware {
        memory_errors: sum(&sys.join("devices/system/edac/mc"), &["ce_count", "ue_count"]),
        disk_errors: sum(&sys.join("fs/ext4"), &["errors_count"]),
        clock: unix_time(),
    }
}

/// Adds up the numbers in `files` of all devices in `directory`.
fn sum(directory: &Path, files: &[&str]) -> u64 {
    let devices = fs::read_dir(directory).into_iter().flatten().flatten();
    let texts = devices
        .flat_map(|device| files.iter().filter_map(move |file| fs::read_to_string(device.path().join(file)).ok()));
    texts.filter_map(|text| text.trim().parse().ok()).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_all_devices_are_added_up() {
        let sys = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("devices/system/edac/mc/mc0/ce_count", "7\n"),
            ("devices/system/edac/mc/mc1/ue_count", "1\n"),
            ("fs/ext4/sda1/errors_count", "2\n"),
            ("fs/ext4/sdb1/errors_count", "junk"),
        ] {
            let path = sys.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let found = read(sys.path());
        assert_eq!((found.memory_errors, found.disk_errors), (8, 2));
    }
}
