//! Gathers facts about the local machine.

use std::io;
use std::path::Path;

use icefield_spec::MachineFacts;
use procfs::{Current as _, Meminfo};
use serde_json::Value;

use crate::seed::Seed;
use crate::system::{Context as _, read_small};

/// The file in which cloud-init keeps the metadata of every cloud in one format.
const INSTANCE_DATA: &str = "/run/cloud-init/instance-data.json";

/// Gathers the machine's facts. `data` is the agent's data directory.
pub(super) fn gather(data: &Path, seed: &Seed) -> io::Result<MachineFacts> {
    let memory = Meminfo::current().map_err(io::Error::other).context("measure the memory")?.mem_total;
    let disk = icefield_fs::DiskSpace::of(data).context("measure the disk")?;
    let number = |wide: u64| u32::try_from(wide).unwrap_or(u32::MAX);
    let metadata = read_small(Path::new(INSTANCE_DATA), 4 << 20).ok().flatten();
    Ok(MachineFacts {
        cores: number(std::thread::available_parallelism().map_or(1, usize::from) as u64),
        memory_mib: number(nominal_memory(memory >> 20)),
        disk_gib: number(disk.size.div_ceil(1 << 30)),
        zone: metadata.and_then(|json| zone(&json)).or_else(|| seed.zone.clone()),
    })
}

/// Rounds usable memory up to the nominal size. The kernel and firmware reserve a few percent.
fn nominal_memory(usable: u64) -> u64 {
    usable.next_multiple_of((usable.next_power_of_two() / 8).max(1))
}

/// Returns the availability zone in cloud-init's instance data, or the region of a cloud without zones.
fn zone(instance_data: &[u8]) -> Option<String> {
    let data: Value = serde_json::from_slice(instance_data).ok()?;
    let mut names = ["availability_zone", "region"].into_iter().filter_map(|key| data["v1"][key].as_str());
    names.find(|name| MachineFacts::is_zone(name)).map(str::to_owned)
}

/// Returns the UUID of the machine's mainboard or virtual machine; `None` if it has none.
pub(super) fn hardware(dmi: &Path) -> Option<String> {
    let text = String::from_utf8(read_small(&dmi.join("product_uuid"), 256).ok()??).ok()?;
    // Some kernels and hypervisors disagree on the case and on the order of the first bytes.
    let mut digits: Vec<char> = text.to_lowercase().chars().filter(char::is_ascii_hexdigit).collect();
    digits.sort_unstable();
    (!digits.is_empty()).then(|| digits.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_labelled_as_it_was_bought() {
        assert_eq!(
            [470, 961, 5_921, 7_751, 8_192, 64_213, 0].map(nominal_memory),
            [512, 1_024, 6_144, 8_192, 8_192, 65_536, 0]
        );
    }

    #[test]
    fn the_zone_is_the_clouds() {
        let of = |v1: &str| zone(format!(r#"{{"v1": {v1}}}"#).as_bytes());
        assert_eq!(of(r#"{"availability_zone": "eu-west-1a", "region": "eu-west-1"}"#).as_deref(), Some("eu-west-1a"));
        assert_eq!(of(r#"{"availability_zone": null, "region": "fra1"}"#).as_deref(), Some("fra1"));
        assert_eq!((of(r#"{"availability_zone": "a b"}"#), of("[]"), zone(b"\xff")), (None, None, None));
    }
}
