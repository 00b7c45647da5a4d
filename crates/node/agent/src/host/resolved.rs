//! Routes the domain `icefield` to the agent in systemd-resolved, which programs ask without reading `resolv.conf`.
//!
//! As for a VPN, the route belongs to an interface. A global one would share its list of name servers with the machine's own.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use icefield_datapath::Netlink;
use icefield_runtime::driver::sandbox::run_tool;

/// A bridge without ports. Unlike a dummy interface, it needs no kernel module that containers do not need anyway.
const INTERFACE: &str = "ice-dns";
/// resolved ignores an interface without an address of global scope.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 77);
const STATE_DIR: &str = "/run/systemd/resolve";
const TIMEOUT: Duration = Duration::from_secs(30);

/// True if systemd-resolved accepts connections. Its files outlive it.
fn is_running() -> bool {
    std::os::unix::net::UnixStream::connect(Path::new(STATE_DIR).join("io.systemd.Resolve")).is_ok()
}

/// Makes resolved ask the name server `own` for service names, and for nothing else. Returns false if the machine has no resolved.
/// It blocks, but starts no process if it `was_routed` by the last call, and resolved still has the settings.
pub(super) fn route_service_names(own: IpAddr, tool_path: &str, was_routed: bool) -> io::Result<bool> {
    let has_settings = |index: u32| Path::new(STATE_DIR).join(format!("netif/{index}")).exists();
    let netlink = Netlink::open()?;
    let link = netlink.link(INTERFACE)?;
    if was_routed && link.is_some_and(|link| link.is_up && has_settings(link.index)) {
        return Ok(true);
    }
    if !is_running() {
        return Ok(false);
    }
    if link.is_none() {
        netlink.add_bridge(INTERFACE)?;
    }
    let index = netlink.link(INTERFACE)?.ok_or(io::ErrorKind::NotFound)?.index;
    netlink.add_address(index, ADDRESS.into())?;
    netlink.set_up(index, None)?;
    let own = own.to_string();
    // The name server comes last, so that it never gets other queries.
    for [setting, value] in [
        ["default-route", "no"],
        ["llmnr", "no"],
        ["dnssec", "no"],
        ["dnsovertls", "no"],
        ["domain", "~icefield"],
        ["dns", &own],
    ] {
        run_tool(Command::new("resolvectl").env("PATH", tool_path).args([setting, INTERFACE, value]), TIMEOUT)?;
    }
    Ok(true)
}
