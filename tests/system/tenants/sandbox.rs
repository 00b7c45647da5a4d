//! Attempts to leave the sandbox, by a team without grants.

use std::net::TcpListener;

use icefield_lab::Hosts;

use super::network::listen_on_node;
use super::{CANARY, Fleet};
use crate::common::secure::wait_for;
use crate::common::{assert_has, get};

#[test]
fn a_team_reaches_the_host_and_its_networks_only_with_grants() {
    let fleet = Fleet::start(r#"namespace("shop")"#);
    let on_host = "service('web', run = container(archive('image.tar'), ['true'], network = 'host'))";
    fleet.assert_rejected("program('web')", "namespace(host_processes = True)");
    fleet.assert_rejected(on_host, "namespace(host_network = True)");
    fleet.assert_rejected("boxed('web', ports = {'git': 7722}, public = ['git'])", "namespace(ports = [7722])");
    fleet
        .cluster
        .until("it is audited", &["cluster", "audit", "--json"], |log| log.to_string().contains("exceeds what"));

    let lan = Hosts::address(Fleet::SERVER);
    for listener in [listen_on_node(&fleet, 5432), TcpListener::bind((lan, 5432)).unwrap()] {
        std::thread::spawn(move || listener.incoming().for_each(drop));
    }
    fleet.apply("shop", "boxed('web')");
    let probe = format!(
        "for host in {} {lan}; do busybox nc $host 5432 </dev/null 2>/dev/null && echo $host; done",
        Fleet::node()
    );
    let reached = || fleet.run("shop", &["exec", "shop/web/0", "--", "sh", "-c", &probe]).stdout;
    assert_eq!(reached(), "");
    fleet.until_status_has("shop", "5432 was denied; to allow it");
    for (egress, host) in [(format!("{lan}/8"), lan), ("nodes:5432".to_owned(), Fleet::node())] {
        fleet.declare(&format!(r#"namespace("shop", egress = ["{egress}"])"#));
        wait_for(&egress, || reached() == format!("{host}\n"));
    }
}

#[test]
fn the_private_port_of_a_host_process_is_closed_to_the_lan_and_closes_no_other() {
    let fleet = Fleet::start(r#"trusted("shop", ports = [5432])"#);
    let daemon = listen_on_node(&fleet, 5432);
    std::thread::spawn(move || daemon.incoming().for_each(drop));
    let serve = format!("echo {CANARY} > index.html; busybox httpd -p 8300; busybox httpd -p 8200");
    let ports = r#"ports = {"private": 8200, "open": 8300}, public = ["open"], health = tcp("private")"#;
    fleet.apply("bank", &format!(r#"program("db", "{serve}", {ports})"#));
    let page = |port: u16| get(&format!("http://{}:{port}/", Fleet::node()));
    assert_eq!([page(8300).is_some(), page(8200).is_some()], [true, false]);

    fleet.submit(r#"program("claim", ports = {"p": 5432})"#);
    fleet.until_status_has("shop", "port 5432 is in use");
    std::net::TcpStream::connect((Fleet::node(), 5432)).unwrap();
    assert_has(&fleet.exec("bank", "db", "busybox nc 127.0.0.1 5432 </dev/null && echo open"), &["open"]);
}
