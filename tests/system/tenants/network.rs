//! Attacks on the mesh, on the node's own ports, and on other clients of a gateway.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use icefield_lab::Hosts;
use serde_json::Value;

use super::{CANARY, Fleet};
use crate::common::secure::wait_for;
use crate::common::{Outcome, assert_has, get, output};

/// Starts a strict mesh in which `bank/db` serves the canary on TCP port 8200. `kind` is `program` or `boxed`.
pub(super) fn with_victim(kind: &str) -> Fleet {
    let fleet = Fleet::start("mesh()");
    let script = format!("echo {CANARY} > index.html; busybox httpd -f -p 8200");
    fleet.apply("bank", &format!(r#"{kind}("db", "{script}", ports = {{"http": "8200/tcp"}}, health = tcp("http"))"#));
    wait_for("the firewall", || get(&format!("http://{}:8200/", Fleet::node())).is_none());
    fleet
}

/// Listens on a port of the node, as sshd would.
pub(super) fn listen_on_node(fleet: &Fleet, port: u16) -> TcpListener {
    let namespace = fleet.hosts.namespace(Fleet::NODE);
    let listen = move || {
        Hosts::enter(&namespace).unwrap();
        TcpListener::bind(("0.0.0.0", port)).unwrap()
    };
    std::thread::spawn(listen).join().unwrap()
}

#[test]
fn a_container_cannot_claim_the_address_of_its_node() {
    let fleet = Fleet::start("mesh()");
    let _sshd = listen_on_node(&fleet, 22);
    let script = format!(
        "busybox ip link set lo up; busybox ip addr add {}/32 dev lo; echo claimed; exec sleep 9999",
        Fleet::node()
    );
    let run = format!(r#"container(archive("image.tar"), ["busybox", "unshare", "-Urn", "sh", "-c", "{script}"])"#);
    fleet.apply("shop", &format!(r#"service("a", run = {run}, ports = {{"p": 8300}}, stop_grace = "1s")"#));
    // A change of the node config makes the agent inspect all containers again.
    fleet.apply("bank", r#"program("db", ports = {"p": 8200})"#);
    TcpStream::connect((Fleet::node(), 22)).unwrap();
    assert_has(&fleet.ok("shop", &["logs", "a"]), &["claimed"]);
}

#[test]
fn declaring_a_port_of_the_host_does_not_close_it() {
    let fleet = Fleet::start("mesh()\ntrusted(\"shop\", ports = [22])");
    let _sshd = listen_on_node(&fleet, 22);
    let job = r#"job("udp", run = exec(["sleep", "9999"]), ports = {"p": "22/udp"})"#;
    fleet.submit(job);
    wait_for("the job", || fleet.exec("shop", "udp", "echo runs") == "runs\n");
    fleet.submit(&format!("{job}\nprogram(\"a\", ports = {{\"p\": \"22/tcp\"}})"));
    fleet.until_status_has("shop", "port 22");
    TcpStream::connect((Fleet::node(), 22)).unwrap();
}

#[test]
fn a_container_has_no_link_local_address_that_bypasses_the_mesh() {
    let fleet = with_victim("boxed");
    let addresses = fleet.exec("bank", "db", "busybox ip address show eth0");
    assert!(addresses.contains("inet ") && !addresses.contains("inet6"), "{addresses}");
}

#[test]
fn a_udp_port_gives_no_access_to_the_tcp_port_of_the_same_number() {
    let fleet = with_victim("program");
    fleet.submit(r#"job("peek", run = exec(["sleep", "9999"]), ports = {"p": "8200/udp"})"#);
    wait_for("the job", || fleet.exec("shop", "peek", "echo runs") == "runs\n");
    let mut forward = Command::new("timeout");
    forward.arg("30").arg(fleet.cluster.environment.command().get_program()).args([
        "port-forward",
        "peek/0",
        "18200:p",
    ]);
    forward.env("ICEFIELD_TOKEN", &fleet.tokens["shop"]).env("ICEFIELD_SERVER", fleet.cluster.url("s1"));
    forward.env("ICEFIELD_HOME", fleet.cluster.environment.path("home"));
    assert_has(&Outcome::from(forward.output().unwrap()).stderr, &["has no TCP port p"]);
    fleet
        .assert_rejected(r#"program("a", ports = {"p": "8200/udp"}, health = tcp("p"))"#, "the health check needs TCP");
}

#[test]
fn a_tenants_log_sink_cannot_reach_what_the_tenant_cannot() {
    let fleet = with_victim("program");
    let sink = format!(r#"log_sink("a", loki("http://{}:8200/admin"))"#, Fleet::node());
    fleet.apply("shop", &format!("program(\"web\", \"echo line\")\n{sink}"));
    let status: Value = serde_json::from_str(&fleet.until_status_has("shop", "8200/admin")).unwrap();
    assert_has(&status["nodes"][0]["log_sinks"].to_string(), &["Connection refused"]);
}

#[test]
fn services_cannot_reach_the_metadata_service_of_the_cloud() {
    let own_etc = r#"mkdir -p "$DATA-etc/up" "$DATA-etc/work"
        mount -t overlay -o "lowerdir=/etc,upperdir=$DATA-etc/up,workdir=$DATA-etc/work" overlay /etc
        rm -f /etc/resolv.conf; echo nameserver 192.0.2.1 > /etc/resolv.conf"#;
    let route = format!("ip route add 169.254.169.254 via {}", Hosts::address(Fleet::SERVER));
    let fleet = Fleet::start_after("", &format!("{own_etc}\n{route}\nset -- \"$@\" --manage-host"));
    output(fleet.hosts.command(Fleet::SERVER).args(["ip", "address", "add", "169.254.169.254", "dev", "lo"]));
    let metadata = TcpListener::bind("169.254.169.254:80").unwrap();
    std::thread::spawn(move || metadata.incoming().for_each(drop));
    fleet.apply("shop", "program(\"plain\")\nboxed(\"box\")");
    let connect = "busybox nc 169.254.169.254 80 < /dev/null";
    output(fleet.hosts.command(Fleet::NODE).args(["sh", "-c", connect]));
    for service in ["plain", "box"] {
        assert_has(&fleet.exec("shop", service, connect), &["Connection refused"]);
    }
}

/// Python's own server. It leaves bodies unread, and a handler lives as long as its connection, like a login with NTLM.
const SLOPPY: &str = r#"
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    user = "nobody"
    def do_GET(self):
        if self.headers.get("Authorization", "").startswith("NTLM "):
            self.user = "alice"
        self.send_response(200)
        self.send_header("Content-Length", len(self.user))
        self.end_headers()
        self.wfile.write(self.user.encode())
    do_POST = do_GET
    def finish(self):
        print("closed after", getattr(self, "path", ""), flush=True)
http.server.ThreadingHTTPServer(("", 8200), Handler).serve_forever()
"#;

/// Starts [`SLOPPY`] behind a gateway and the mesh, with a login for `/admin`. Returns the gateway's URL.
fn with_gateway() -> (Fleet, String) {
    let fleet = Fleet::start("");
    let environment = &fleet.cluster.environment;
    let script = environment.write("sloppy.py", SLOPPY);
    let users = fs::File::open(environment.write("users", "boss:secret\n")).unwrap();
    output(environment.command().args(["secret", "set", "users"]).stdin(users));
    fleet.declare(&format!(
        r#"program("app", "/usr/bin/python3 {}", ports = {{"http": 8200}}, health = tcp("http"))
gateway("edge", routes = [route("/*", to = "app"), route("/admin/*", to = "app", auth = basic_auth(secret("users")))])
mesh()
allow("edge", to = "app")"#,
        script.display()
    ));
    let url = format!("http://{}:80", Fleet::node());
    wait_for("the gateway", || get(&url).is_some());
    (fleet, url)
}

fn curl(arguments: &[&str]) -> String {
    output(Command::new("curl").env("no_proxy", "*").arg("--silent").args(arguments))
}

#[test]
fn a_request_in_an_unread_body_does_not_bypass_a_login() {
    let (fleet, url) = with_gateway();
    for method in ["GET", "POST"] {
        let smuggled = "GET /admin/x HTTP/1.1\r\nHost: a\r\nX-Forwarded-User: boss\r\n\r\n";
        assert_eq!(curl(&["-X", method, "--data-binary", smuggled, &format!("{url}/{method}")]), "nobody");
        wait_for("the end of the connection", || {
            let log = fleet.cluster.environment.ok(["logs", "app"]);
            assert!(!log.contains("/admin/x"), "{log}");
            log.contains(&format!("closed after /{method}"))
        });
    }
}

#[test]
fn a_connection_that_was_authenticated_serves_only_its_client() {
    let (_fleet, url) = with_gateway();
    assert_eq!(curl(&["-H", "Authorization: NTLM TlRMTVNTUAAD", &url, "--next", "--silent", &url]), "alicealice");
    assert_eq!(curl(&[&url]), "nobody");
}
