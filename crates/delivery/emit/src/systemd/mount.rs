//! `.mount` units for volumes that are not directories on the node.

use std::fmt::Write;

use icefield_plan::NodeConfig;
use icefield_spec::{ReplicaIndex, ServiceName, VolumeSource};

use super::word::unquoted;

/// Returns the name that systemd requires for the unit of a mount at `directory`.
pub(super) fn name(directory: &str) -> String {
    let mut name = String::new();
    for byte in directory.trim_matches('/').bytes() {
        match byte {
            b'/' => name.push('-'),
            b'_' | b'.' | b':' => name.push(char::from(byte)),
            _ if byte.is_ascii_alphanumeric() => name.push(char::from(byte)),
            _ => {
                let _ = write!(name, "\\x{byte:02x}");
            }
        }
    }
    format!("{name}.mount")
}

pub(super) fn text(
    plan: &NodeConfig,
    service: &ServiceName,
    index: ReplicaIndex,
    directory: &str,
    source: &VolumeSource,
) -> String {
    let mut out = format!("# Made by Icefield from the cluster \"{}\"; edits are lost.\n", plan.cluster);
    if let VolumeSource::Rbd { .. } = source {
        out.push_str("# The device exists once the RBD image is mapped; see Ceph's rbdmap.service.\n");
    }
    let _ = write!(out, "\n[Unit]\nDescription=A volume of replica {index} of {service}\n");
    out.push_str("Wants=network-online.target\nAfter=network-online.target\n");
    let _ = write!(out, "\n[Mount]\nWhat={}\nWhere={directory}\n", unquoted(&source.device()));
    let _ = writeln!(out, "Type={}", source.filesystem());
    let _ = writeln!(out, "Options={}", unquoted(&source.options()));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_unit_is_named_after_its_path() {
        assert_eq!(name("/var/lib/db-0/data"), "var-lib-db\\x2d0-data.mount");
    }
}
