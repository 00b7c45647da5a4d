//! The mesh on nodes that have root and a network of their own.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use icefield_lab::{Hosts, TestImage, require};
use serde_json::{Value, json};

use super::{RULES, calls, check_rules, declare, status};
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{get, kill, service};

/// The host of the server and of this test.
const OUTSIDER: u16 = 3;

fn start_agent(cluster: &mut LocalCluster, hosts: &Hosts, node: u16, more: &[&str]) {
    let name = format!("n{node}");
    let address = Hosts::address(node).to_string();
    let own = cluster.environment.command();
    let mut command = hosts.agent_command(node);
    command.arg(own.get_program());
    command.args([
        "agent",
        "--node",
        &name,
        "--address",
        &address,
        "--server",
        &cluster.url("s1"),
        "--dns",
        "127.0.0.1:53",
    ]);
    command.args(more).arg("--data").arg(cluster.data(&name));
    cluster.start_process(&name, &mut command, &BTreeMap::new());
}

/// Returns the configuration of a node's proxy.
fn config(cluster: &LocalCluster, node: &str) -> Value {
    let text = fs::read(cluster.data(node).join("private/mesh/proxy.json")).unwrap();
    serde_json::from_slice::<Value>(&text).unwrap()["mesh"].take()
}

/// True if the CAs that a node's proxy trusts have issued the certificates of all its services.
fn has_trusted_certificates(cluster: &LocalCluster, node: &str) -> bool {
    let config = config(cluster, node);
    let authorities = cluster.environment.write("authorities.pem", config["authorities"].as_str().unwrap());
    config["local"].as_object().unwrap().values().all(|service| {
        let certificate = cluster.environment.write("service.pem", service["credential"].as_str().unwrap());
        let mut verify = Command::new("openssl");
        verify.args(["verify", "-CAfile"]).args([&authorities, &certificate]).output().unwrap().status.success()
    })
}

/// Captures all packets on the link of `n2` while `traffic` runs.
fn capture(cluster: &LocalCluster, hosts: &Hosts, traffic: impl FnOnce()) -> String {
    let file = cluster.environment.path("packets");
    let mut tcpdump = hosts.command(2);
    tcpdump.args(["tcpdump", "-i", "eth0", "--immediate-mode", "-U", "-w", "-"]).stderr(Stdio::piped());
    let mut tcpdump = tcpdump.stdout(fs::File::create(&file).unwrap()).spawn().unwrap();
    BufReader::new(tcpdump.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    traffic();
    let packets = || String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
    // A last packet in the clear shows that all before it were written, and that plain text would be seen.
    std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"the end", (Hosts::address(2), 9)).unwrap();
    wait_for("the last packet", || packets().contains("the end"));
    tcpdump.kill().and_then(|()| tcpdump.wait()).unwrap();
    packets()
}

/// Checks that a local user can neither reuse the source port of another's connection, nor hijack the port of a dead replica.
fn impostors_fail(cluster: &LocalCluster, hosts: &Hosts, db: &str, seen: &Value) {
    let user = |node, name| config(cluster, node)["local"][name]["users"][0].to_string();
    let python = |node, user: &str, script: &str| {
        let mut command = hosts.command(node);
        command.args(["setpriv", "--reuid", user, "/usr/bin/python3", "-c", &format!("import socket\n{script}")]);
        command.current_dir("/").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
    };
    let call = format!(
        "s = socket.create_connection(('{db}', 7432), 5, ('', 5555)); s.send(b'GET /PATH HTTP/1.0\\n\\n'); print(s.recv(99))"
    );
    let mut waiting = python(1, &user("n1", "web"), &call.replace("PATH", "slow"));
    wait_for("the request", || cluster.environment.ok(["logs", "db"]).contains("a slow request has arrived"));
    let victim = &service(seen, "db")["replicas"][0]["pid"];
    // The connection is reset when the destination's proxy worker exits.
    let proxy = service(seen, "mesh")["replicas"].as_array().unwrap().iter().find(|one| one["node"] == "n2").unwrap();
    kill(
        &fs::read_to_string(format!("/proc/{0}/task/{0}/children", proxy["pid"]))
            .unwrap()
            .trim()
            .parse::<u32>()
            .unwrap()
            .into(),
    );
    assert!(!waiting.wait().unwrap().success());
    assert_eq!(python(1, &user("n1", "other"), &call.replace("PATH", "")).wait_with_output().unwrap().stdout, b"");

    let squat = "s = socket.socket(); s.setsockopt(1, 2, 1); print(flush=True)\nwhile True:\n try: s.bind(('', 7432)); break\n except OSError: pass\n\
                 s.listen(); s.accept()";
    let mut thief = python(2, &user("n2", "neighbour"), squat);
    BufReader::new(thief.stdout.as_mut().unwrap()).lines().next().expect("the thief has not started").unwrap();
    kill(victim);
    // If the replica restarts first, the attacker never gets the port.
    std::thread::sleep(std::time::Duration::from_millis(300));
    python(2, "0", "socket.create_connection(('127.0.0.1', 7432), 1)").wait().unwrap();
    assert_eq!(thief.try_wait().unwrap().filter(std::process::ExitStatus::success), None, "it has got a connection");
    thief.kill().and_then(|()| thief.wait()).unwrap();
}

#[test]
fn traffic_is_encrypted_and_the_mesh_cannot_be_bypassed() {
    require::root();
    require::programs(&["ip", "nft"]);
    let hosts = Hosts::new(OUTSIDER).expect("cannot create network namespaces");
    Hosts::enter(&hosts.namespace(OUTSIDER)).unwrap();
    let mut cluster = LocalCluster::start_at(Hosts::address(OUTSIDER));
    for node in [1, 2] {
        let token = cluster.token(&["auth", "join-token", "create"]);
        start_agent(&mut cluster, &hosts, node, &["--join", &token]);
    }
    // A third caller is on the node of the services.
    let neighbour = r#"
service("neighbour", run = exec(["python3", "PROGRAM"]), ports = {"orders": dynamic()}, health = tcp("orders"), uses = ["db"],
    require = {"side": "serves"}, tolerate = ["data"])"#;
    let neighbour = neighbour.replace("PROGRAM", cluster.environment.path("caller.py").to_str().unwrap());
    declare(&cluster.environment, &(RULES.replace(r#""other"]"#, r#""other", "neighbour"]"#) + &neighbour));
    cluster.environment.ok(["apply", "--yes"]);
    let seen: Value = cluster.environment.json(["status", "--json"]);
    let at =
        |name, node, port| format!("{}:{}", Hosts::address(node), service(&seen, name)["replicas"][0]["ports"][port]);
    let web = at("web", 1, "orders");
    let other = at("other", 1, "orders");
    let neighbour = at("neighbour", 2, "orders");

    let packets = capture(&cluster, &hosts, || check_rules(&web, &other));
    assert!(packets.contains("api.service.icefield"), "the calls have passed this cable");
    assert!(!["a secret order", "HTTP/1", "/v1/a", "half-closed"].iter().any(|text| packets.contains(text)));

    // DNS names also resolve to the mesh, with the declared port.
    let name_server =
        hosts.command(1).args(["busybox", "nslookup", "-type=a", "db.c.icefield", "127.0.0.1"]).output().unwrap();
    let answer = String::from_utf8_lossy(&name_server.stdout).into_owned();
    let by_name = json!({"to": "", "at": [answer.trim().rsplit(' ').next(), 7432]});
    assert_eq!([&web, &other].map(|caller| status(caller, by_name.clone())), [200, 0], "{answer}");

    let direct = json!({"to": "", "at": [Hosts::address(2), 7432]});
    wait_for("the firewall", || status(&web, direct.clone()) == 0);
    assert_eq!(status(&neighbour, direct.clone()), 0);
    assert_eq!(get(&format!("http://{}/", at("api", 2, "http"))), None);
    let user = config(&cluster, "n1")["local"]["web"]["users"][0].as_u64().unwrap();
    let as_web = icefield_spec::MeshConfig::address_for_uid(user.try_into().unwrap());
    assert_eq!(status(&other, json!({"to": "", "at": [as_web, icefield_spec::Mesh::OUTBOUND_PORT]})), 0);

    impostors_fail(&cluster, &hosts, by_name["at"][0].as_str().unwrap(), &seen);

    // Deleted firewall rules are restored, and a new CA reaches the proxies.
    assert!(hosts.command(2).args(["nft", "flush ruleset"]).status().unwrap().success());
    let authorities = || ["n1", "n2"].map(|node| config(&cluster, node)["authorities"].as_str().unwrap().to_owned());
    let old = authorities()[0].clone();
    cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
    wait_for("the end of the old authority", || authorities().iter().all(|trusted| !trusted.contains(&old)));
    // Without a spread, a node may drop the old CA before all of its services have a new certificate.
    wait_for("the new certificates", || ["n1", "n2"].iter().all(|node| has_trusted_certificates(&cluster, node)));
    wait_for("the firewall", || status(&web, direct.clone()) == 0);
    wait_for("a new tunnel", || status(&web, json!({"to": "db"})) == 200);

    // The mesh keeps working without the servers, even across an agent restart.
    cluster.kill("s1");
    for node in [1, 2] {
        cluster.kill(&format!("n{node}"));
        start_agent(&mut cluster, &hosts, node, &[]);
    }
    for _ in 0..20 {
        let (status, text) = calls(&web, &json!({"to": "db"})).remove(0);
        assert_eq!(status, 200, "{text}");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    check_rules(&web, &other);
}

const CONTAINERS: &str = r#"cluster("c")
node("n1", cpu = 4, memory = "4GiB")
def program(name, script, **more):
    service(name, run = container(archive("image.tar"), ["sh", "-c", script], init = True), **more)
program("api", "echo served > /index.html; exec busybox httpd -f -p $$PORT_HTTP -h /", ports = {"http": 7080}, health = tcp("http"))
program("web", "exec sleep 1000", uses = ["api"])
program("other", "exec sleep 1000", uses = ["api"])
mesh()
allow("web", to = "api")
"#;

#[test]
fn containers_are_identified_and_isolated() {
    require::programs(&["podman", "/bin/busybox"]);
    let hosts = Hosts::new(OUTSIDER).expect("cannot create network namespaces");
    Hosts::enter(&hosts.namespace(OUTSIDER)).unwrap();
    let mut cluster = LocalCluster::start_at(Hosts::address(OUTSIDER));
    let token = cluster.token(&["auth", "join-token", "create"]);
    start_agent(&mut cluster, &hosts, 1, &["--join", &token]);
    TestImage::busybox().write_archive(&cluster.environment.path("image.tar"));
    cluster.environment.write("icefield.star", CONTAINERS);
    cluster.environment.ok(["apply", "--yes"]);
    let call = |caller: &str, address: &str| {
        let script = format!(r#"(printf 'GET / HTTP/1.0\r\n\r\n'; sleep 1) | busybox nc -w 2 {address} 7080"#);
        cluster.environment.run(["exec", caller, "--", "sh", "-c", &script]).stdout
    };
    let by_name = "$(busybox nslookup -type=a $API_HOST | busybox grep -o '24[4-7][0-9.]*$')";
    wait_for("an allowed call", || call("web/0", by_name).contains("served"));
    wait_for("a refused call", || call("other/0", by_name).contains("no mesh rule allows"));
    let container = config(&cluster, "n1")["local"]["api"]["containers"][0].as_str().unwrap().to_owned();
    assert_eq!([container, Hosts::address(1).to_string()].map(|address| call("other/0", &address)), ["", ""]);
}
