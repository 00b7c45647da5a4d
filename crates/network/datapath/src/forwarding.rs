//! IP forwarding for the cluster network, without making the host a router for others.
//!
//! It is enabled for each interface, and the rules drop all other forwarded packets. The global setting `net.ipv4.ip_forward` is left
//! to the operator and to programs such as Docker. If they set it, they also decide what else is forwarded.

use std::{fs, io};

/// True if somebody else has enabled forwarding.
pub(crate) fn is_router() -> bool {
    fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|value| value.trim() != "0")
}

/// Sets forwarding for all present and future interfaces, unless the host is a router.
pub(crate) fn set_enabled(is_enabled: bool) -> io::Result<()> {
    if is_router() {
        return Ok(());
    }
    for interface in fs::read_dir("/proc/sys/net/ipv4/conf")? {
        let interface = interface?;
        // This one is the global setting.
        if interface.file_name() == "all" {
            continue;
        }
        match fs::write(interface.path().join("forwarding"), if is_enabled { "1" } else { "0" }) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
