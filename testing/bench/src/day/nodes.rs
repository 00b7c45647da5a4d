use std::thread::sleep;
use std::time::Duration;

use icefield_api::{NodeState, Status};
use rustix::process::Signal;

use super::shop::Shop;
use crate::Failure;

/// The time for which a cable stays pulled. It is longer than a lease, and longer than the silence that the cluster
/// accepts from a server.
const CUT: Duration = Duration::from_secs(7);
/// The time that a service manager waits before it restarts a program that has ended.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

pub(super) fn drain(shop: &mut Shop, node: &str) -> Result<(), Failure> {
    shop.fleet.ok(&["node", "drain", node, "--yes", "--wait", "--timeout", "2m"])?;
    shop.fleet.ok(&["node", "uncordon", node])
}

pub(super) fn upgrade(shop: &mut Shop, node: &str) -> Result<(), Failure> {
    shop.fleet.end(node, Signal::TERM)?;
    sleep(PAUSE);
    shop.fleet.restart(node)
}

pub(super) fn kill(shop: &mut Shop, node: &str) -> Result<(), Failure> {
    shop.fleet.kill_all(node)?;
    sleep(PAUSE);
    shop.fleet.restart(node)
}

pub(super) fn reboot(shop: &mut Shop, node: &str) -> Result<(), Failure> {
    shop.fleet.switch_off(node)?;
    until_it_is(shop, node, NodeState::Lost)?;
    shop.until_it_serves()?;
    shop.fleet.switch_on(node)?;
    shop.fleet.restart(node)
}

pub(super) fn cut(shop: &mut Shop, machine: &str) -> Result<(), Failure> {
    shop.fleet.set_plugged(machine, false)?;
    sleep(CUT);
    shop.fleet.set_plugged(machine, true)
}

pub(super) fn fill_disk(shop: &mut Shop) -> Result<(), Failure> {
    shop.fleet.small_disk()?.fill()?;
    until(shop, "the full disk to be told of", |status| !status.troubles.is_empty())?;
    shop.until_it_serves()?;
    shop.fleet.small_disk()?.clear()?;
    until(shop, "the disk to be well again", |status| status.troubles.is_empty())
}

pub(super) fn remove(shop: &mut Shop, node: &str) -> Result<(), Failure> {
    shop.fleet.ok(&["node", "drain", node, "--yes", "--wait", "--timeout", "2m"])?;
    shop.fleet.end(node, Signal::INT)?;
    shop.fleet.ok(&["node", "remove", node])?;
    // Starts with an empty folder, as after a new installation.
    shop.fleet.clear(node)?;
    shop.fleet.join_agent(node)
}

fn until_it_is(shop: &Shop, node: &str, state: NodeState) -> Result<(), Failure> {
    until(shop, &format!("{node} to be {state}"), |status| {
        status.nodes.iter().any(|known| known.name.as_str() == node && known.state == state)
    })
}

fn until(shop: &Shop, what: &str, condition: impl Fn(&Status) -> bool) -> Result<(), Failure> {
    shop.fleet.until(what, |_| {
        let status = shop.status().map_err(|error| error.to_string())?;
        if condition(&status) { Ok(()) } else { Err(format!("{:?} {:?}", status.nodes, status.troubles)) }
    })
}
