use std::collections::BTreeMap;
use std::thread::sleep;

use icefield_api::{CaStatus, Status};
use rustix::process::Signal;

use super::nodes::{self, PAUSE};
use super::operation::ServerRole;
use super::shop::Shop;
use crate::Failure;

pub(super) fn upgrade(shop: &mut Shop) -> Result<(), Failure> {
    let mut servers = shop.fleet.servers()?.servers;
    servers.sort_by_key(|server| server.leader);
    for server in servers {
        shop.fleet.end(&server.name, Signal::TERM)?;
        sleep(PAUSE);
        shop.fleet.restart(&server.name)?;
        shop.fleet.until_it_votes(&server.name)?;
    }
    Ok(())
}

pub(super) fn kill(shop: &mut Shop, role: ServerRole) -> Result<(), Failure> {
    let server = find(shop, role)?;
    shop.fleet.end(&server, Signal::KILL)?;
    sleep(PAUSE);
    shop.fleet.restart(&server)
}

pub(super) fn cut(shop: &mut Shop, role: ServerRole) -> Result<(), Failure> {
    let server = find(shop, role)?;
    nodes::cut(shop, &server)
}

pub(super) fn move_away(shop: &mut Shop, role: ServerRole) -> Result<(), Failure> {
    let server = find(shop, role)?;
    shop.fleet.end(&server, Signal::TERM)?;
    shop.fleet.move_away(&server)?;
    shop.fleet.restart(&server)?;
    shop.fleet.until_it_votes(&server)
}

pub(super) fn replace(shop: &mut Shop, role: ServerRole) -> Result<(), Failure> {
    let server = find(shop, role)?;
    shop.fleet.scrap(&server)?;
    shop.fleet.join_server(Some(&server)).map(drop)
}

pub(super) fn add_and_remove(shop: &mut Shop) -> Result<(), Failure> {
    let server = find(shop, ServerRole::Follower)?;
    shop.fleet.join_server(None)?;
    shop.fleet.ok(&["member", "remove", &server])?;
    shop.fleet.until_it_ends(&server)?;
    shop.fleet.scrap(&server)
}

pub(super) fn rotate_authority(shop: &mut Shop) -> Result<(), Failure> {
    shop.fleet.ok(&["ca", "rotate", "--spread", "1s"])?;
    shop.fleet.until("the old authority to be gone", |fleet| {
        let status: CaStatus = fleet.read(&["ca", "status", "--json"]).map_err(|error| error.to_string())?;
        if status.phase.is_none() && status.authorities.len() == 1 { Ok(()) } else { Err(format!("{status:?}")) }
    })
}

/// Restores a backup on a machine that is cut off from the others, and checks that the restored cluster knows the same
/// revisions.
pub(super) fn back_up_and_restore(shop: &mut Shop) -> Result<(), Failure> {
    let server = shop.fleet.new_server()?;
    shop.fleet.set_plugged(&server, false)?;
    let path = |name: &str| shop.fleet.path(&server).join(name).display().to_string();
    let file = path("backup");
    let key = path("backup.key");
    let data = path("data");
    shop.fleet.ok(&["backup", &file, "--key-out", &key])?;
    let expected = revisions(&shop.status()?);

    let url = shop.fleet.url(&server);
    let home = format!("{server}/home");
    let listen = url.trim_start_matches("https://");
    let restore = ["restore", &file, "--key", &key, "--name", &server, "--listen", listen, "--data", &data];
    shop.fleet.output_on(&server, &home, &restore)?;
    shop.fleet.start_server(&server, &[])?;
    // The operator's token may name an authority that has been replaced since.
    let token = shop.fleet.until("the restored server to answer", |fleet| {
        let recover = ["token", "recover", "--server", &url, "--data", &data];
        fleet.output_on(&server, &home, &recover).map_err(|error| error.to_string())
    })?;
    shop.fleet.output_on(&server, &home, &["login", &url, "--token", token.trim()])?;
    let restored = serde_json::from_str(&shop.fleet.output_on(&server, &home, &["status", "--json"])?)?;
    let restored = revisions(&restored);
    if restored != expected {
        return Err(format!("the backup knows {restored:?} instead of {expected:?}").into());
    }
    shop.fleet.scrap(&server)
}

fn revisions(status: &Status) -> BTreeMap<String, String> {
    status.services.iter().map(|service| (service.name.to_string(), service.revision.to_string())).collect()
}

fn find(shop: &Shop, role: ServerRole) -> Result<String, Failure> {
    let servers = shop.fleet.servers()?.servers;
    let found = servers.into_iter().find(|server| server.leader == (role == ServerRole::Leader));
    Ok(found.ok_or_else(|| format!("there is not {role}"))?.name)
}
