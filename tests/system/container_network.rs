//! The network of containers on user-mode nodes: those of `icefield dev`, and rootless ones.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use icefield_lab::{TestImage, require};
use serde_json::Value;

use crate::common::conformance::Node;
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, assert_has, get};

/// Declares `server`, which makes a service that responds with its host name.
const SERVER: &str = r#"
def server(name, port, publish = {}, **more):
    script = "mkdir /site; hostname > /site/index.html; ln -s /cgi /site/cgi-bin; exec httpd -f -p %d -h /site" % port
    service(name, run = container(archive("image.tar"), ["sh", "-c", script], publish = publish, init = True),
        memory = "32MiB", drain = "0s", update = rolling(healthy_for = "100ms"), **more)
"#;

const DEV: &str = r#"
cluster("shop")
node("a", cpu = 1, memory = "1GiB")
node("b", cpu = 1, memory = "1GiB")
server("web", 80, {"http": 8080}, ports = {"http": 80}, replicas = 2, health = http("/", port = "http", grace = "2m"))
server("db", 5432, ports = {"sql": 5432})
"#;

fn output_of(script: &str) -> String {
    String::from_utf8(Command::new("sh").args(["-c", script]).output().unwrap().stdout).unwrap()
}

#[test]
fn dev_nodes_share_localhost_for_published_ports() {
    require::programs(&["podman", "/bin/busybox", "ss"]);
    let environment = TestEnvironment::new();
    TestImage::busybox().write_archive(&environment.path("image.tar"));
    environment.write("icefield.star", &format!("{SERVER}{DEV}"));
    let cluster = DevCluster::running_already(&environment);
    assert_has(&environment.ok(["dev", "--detach"]), &["web: http://localhost:8080/"]);
    let first = get("http://127.0.0.1:8080/").unwrap();
    assert!(TcpStream::connect("127.0.0.1:5432").is_err());
    // A short accept queue makes a burst of clients wait for retransmissions.
    let backlog: u32 = output_of("ss -Hltn src 127.0.0.1:8080 | awk '{ print $3 }'").trim().parse().unwrap();
    assert!(backlog >= 128, "{backlog}");
    // One of the two is on the other node.
    for name in ["web-0", "web-1"] {
        let page = || environment.run(["exec", "db/0", "--", "timeout", "5", "wget", "-qO-", name]).stdout;
        wait_for(name, || page().trim() == name);
    }

    let status = cluster.status();
    let serving = &crate::common::service(&status, "web")["replicas"][usize::from(first == "web-1\n")];
    environment.ok(["dev", "kill-node", serving["node"].as_str().unwrap()]);
    wait_for("the other node on localhost", || get("http://127.0.0.1:8080/").is_some_and(|page| page != first));

    cluster.stop();
    assert_eq!(output_of("ss -Hlntu sport 8080 or sport 7705"), "");
}

const ROOTLESS: &str = r#"
server("db", 53)
server("web", 80, {"http": 8080}, ports = {"http": 80}, restart = restart(backoff = "1s", max_backoff = "1s"))
"#;

#[test]
fn rootless_containers_have_one_address_and_resolve_names_without_their_agent() {
    require::root();
    require::programs(&["podman", "/bin/busybox", "newuidmap"]);
    let mut node = Node::new(71);
    let script = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'; timeout 5 wget -qO- db:53";
    TestImage::busybox().file("/cgi/db", script, 0o755).write_archive(&node.cluster.environment.path("image.tar"));
    node.run_as_nobody();
    node.join(&[]);
    node.declare(&format!("{SERVER}{ROOTLESS}"));
    let other_program = TcpListener::bind("127.0.0.1:8080").unwrap();
    node.apply(&[]);
    node.says("web", "cannot listen on 127.0.0.1:8080: it is in use");
    drop(other_program);
    let web = node.healthy("web");
    node.healthy("db");

    let address = node.shell("db", "echo $ICEFIELD_IP");
    assert_eq!(node.shell("db", "hostname -i"), address);
    assert_eq!(node.shell("db", "ip -o address | awk '$2 != \"lo\" { print $4 }' | cut -d/ -f1"), address);
    // This container has port 53 itself, undeclared.
    for host in ["web".to_owned(), format!("{}:8080", node.address())] {
        wait_for(&host, || node.shell("db", &format!("timeout 5 wget -qO- {host} || true")) == "web-0\n");
    }
    wait_for("the name of db", || node.page(&web, "cgi-bin/db").as_deref() == Some("db-0\n"));
    node.kill_agent();
    assert_eq!(node.page(&web, "cgi-bin/db").as_deref(), Some("db-0\n"));

    node.start_agent();
    wait_for("the next agent", || node.cluster.environment.run(["exec", "web/0", "--", "true"]).code == Some(0));
    let record: Value = serde_json::from_slice(&fs::read(node.data().join("network/namespace.json")).unwrap()).unwrap();
    crate::common::kill(&record["holder"]["pid"]);
    wait_for("a new namespace", || node.healthy("web")["pid"] != web["pid"]);
    wait_for("both containers in it", || node.page(&web, "cgi-bin/db").as_deref() == Some("db-0\n"));
}
