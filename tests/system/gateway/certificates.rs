use std::process::{Child, Command, Stdio};
use std::time::Duration;

use icefield_lab::{Pebble, PebbleOptions, require, reserve_port, write_script};
use serde_json::Value;

use super::{Ingress, declare};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill};

const KNOT_ADDRESS: &str = "127.0.53.1";
const TSIG_SECRET: &str = "c2VjcmV0LW9mLXRoZS10ZXN0";

/// Writes `NAME.crt` and `NAME.key` for a subject like `DNS:a.test`. Returns the path of the certificate.
fn self_signed(environment: &TestEnvironment, name: &str, subject: &str) -> String {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -addext subjectAltName={subject} \
         -addext basicConstraints=CA:FALSE -out {name}.crt -keyout {name}.key"
    );
    let made = Command::new("openssl").args(arguments.split(' ')).current_dir(environment.path("")).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    environment.path(&format!("{name}.crt")).display().to_string()
}

#[test]
fn a_certificate_from_a_secret_is_replaced_without_a_restart() {
    require::programs(&["curl", "openssl"]);
    let environment = TestEnvironment::new();
    let starlark = r#"gateway("public", http = dynamic(), https = dynamic(), tls = secret("site"), routes = [route("a.test", to = "web")])"#;
    let cluster = DevCluster::start(&environment, &declare(&environment, starlark), None);
    let gateways = Ingress::all(&cluster, "public");
    let cause = "no PEM certificate found";
    wait_for("the condition", || environment.ok(["status"]).contains(cause));
    for name in ["first", "second"] {
        let certificate = self_signed(&environment, name, "DNS:a.test");
        let is_served = |gateway: &Ingress| gateway.curl("https://a.test/", &["--cacert", &certificate]).status == 200;
        assert!(!gateways.iter().any(is_served));
        let both =
            ["crt", "key"].map(|end| std::fs::read_to_string(environment.path(&format!("{name}.{end}"))).unwrap());
        environment.ok([
            "secret",
            "set",
            "site",
            "--file",
            environment.write("both", &both.concat()).to_str().unwrap(),
        ]);
        wait_for("the certificate", || gateways.iter().all(is_served));
    }
    wait_for("the end of the condition", || !environment.ok(["status"]).contains(cause));
    let mismatched = ["second.crt", "first.key"].map(|file| std::fs::read_to_string(environment.path(file)).unwrap());
    let file = environment.write("both", &mismatched.concat());
    let refused = environment.run(["secret", "set", "site", "--file", file.to_str().unwrap()]);
    assert!(refused.code == Some(1) && refused.stderr.contains("does not match the first certificate"), "{refused:#?}");
    assert_eq!(Ingress::of(&cluster, "public").replica["pid"], gateways[0].replica["pid"]);
    cluster.stop();
}

/// A program that is killed when this value is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts Knot with two zones whose names resolve to loopback: `apps.test` accepts signed updates, and `other.localhost` none.
/// A route in the second one makes the gateway listen on 127.0.0.1, where the CA connects.
fn start_knot(environment: &mut TestEnvironment) -> Running {
    require::root();
    require::programs(&["knotc", "knotd", "lego"]);
    let zone = format!(
        "@ 1 SOA ns ops 1 60 60 60 1
@ 1 NS ns
ns 1 A {KNOT_ADDRESS}
* 1 A 127.0.0.1
mail 1 TXT v=spf1
hostile 1 A 127.0.0.1
_acme-challenge.hostile 1 CNAME mail.apps.test.
"
    );
    let zone = environment.write("knot/zone", &zone);
    let directory = zone.parent().unwrap().display();
    let config = format!(
        "server:
  rundir: {directory}
  listen: {KNOT_ADDRESS}@53
database:
  storage: {directory}
key:
  - id: acme
    algorithm: hmac-sha256
    secret: {TSIG_SECRET}
acl:
  - id: update
    key: acme
    action: update
template:
  - id: default
    file: {directory}/zone
    zonefile-sync: -1
zone:
  - domain: apps.test
    acl: update
  - domain: other.localhost
"
    );
    // lego looks up the addresses of a zone's name servers with the system's resolver.
    environment.write("knot/resolv.conf", &format!("nameserver {KNOT_ADDRESS}\n"));
    let wrapper = format!(
        r#"#!/bin/sh
PATH=${{PATH#*{directory}:}} exec unshare --mount sh -ec 'mount --bind {directory}/resolv.conf /etc/resolv.conf; exec lego "$@"' sh "$@"
"#
    );
    write_script(&environment.path("knot/lego"), &wrapper);
    environment.set("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
    let knot = Running::start(Command::new("knotd").arg("-c").arg(environment.write("knot/knot.conf", &config)));
    wait_for("Knot", || std::net::TcpStream::connect((KNOT_ADDRESS, 53)).is_ok());
    knot
}

fn start_pebble(environment: &mut TestEnvironment, options: PebbleOptions) -> Pebble {
    let pebble = Pebble::start(options);
    environment.set("NIX_SSL_CERT_FILE", pebble.api_root().display().to_string());
    pebble
}

fn is_trusted(gateway: &Ingress, host: &str, pebble: &Pebble) -> bool {
    gateway.curl(&format!("https://{host}/"), &["--cacert", pebble.root().to_str().unwrap()]).status != 0
}

fn certificate_status(environment: &TestEnvironment, host: &str) -> Value {
    let list: Value = serde_json::from_str(&environment.ok(["route", "list", "--json"])).unwrap();
    list["routes"].as_array().unwrap().iter().find(|route| route["host"] == host).unwrap()["certificate"].clone()
}

#[test]
fn one_wildcard_from_lego_covers_all_applications() {
    let mut environment = TestEnvironment::new();
    let knot = start_knot(&mut environment);
    let http = reserve_port().unwrap().port();
    let resolver = format!("{KNOT_ADDRESS}:53").parse().ok();
    let pebble = start_pebble(&mut environment, PebbleOptions { http, resolver, ..PebbleOptions::default() });
    let directory = pebble.directory();
    let starlark = format!(
        r#"challenge = dns("rfc2136", resolvers = ["{KNOT_ADDRESS}"], env = {{"RFC2136_NAMESERVER": "{KNOT_ADDRESS}",
    "RFC2136_TSIG_KEY": "acme", "RFC2136_TSIG_ALGORITHM": "hmac-sha256.", "RFC2136_TSIG_SECRET": secret("tsig")}})
gateway("public", domain = "apps.test", http = {http}, https = dynamic(),
    tls = acme("ops@example.com", challenge = challenge, directory = "{directory}"))
namespace("shop", domains = ["shop.other.localhost"])
namespace("blog")
backend("front", namespace = "shop", routes = [route("/*"), route("shop.other.localhost")])
backend("posts", namespace = "blog", routes = [route("/*")])"#
    );
    let cluster = DevCluster::start(&environment, &declare(&environment, ""), None);
    let set_key = |key: &str| {
        environment.ok(["secret", "set", "tsig", "--file", environment.write("key", key).to_str().unwrap()])
    };
    set_key("d3Jvbmc=");
    declare(&environment, &starlark);
    environment.ok(["apply", "--yes"]);
    wait_for("the operator's condition", || environment.ok(["status"]).contains("DNS update failed"));
    assert_eq!(certificate_status(&environment, "shop.apps.test")["error"], "the DNS-01 challenge failed");

    set_key(&format!("{TSIG_SECRET}\n"));
    let gateways = Ingress::all(&cluster, "public");
    assert_eq!(gateways.len(), 2);
    // The last one is outside the operator's zone, and falls back to HTTP-01.
    for host in ["shop.apps.test", "blog.apps.test", "shop.other.localhost"] {
        wait_for(host, || gateways.iter().all(|gateway| is_trusted(gateway, host, &pebble)));
        wait_for("the status", || certificate_status(&environment, host)["state"] == "valid");
    }
    assert!(certificate_status(&environment, "blog.apps.test")["issuer"].as_str().unwrap().starts_with("Pebble"));
    assert_eq!(pebble.issued(), 2);
    wait_for("the end of the conditions", || !environment.ok(["status"]).contains("cannot obtain"));

    // The challenge record of this name is an alias for the operator's SPF record.
    let hostile = "hostile.other.localhost";
    declare(&environment, &starlark.replace("shop.other.localhost", hostile));
    environment.ok(["apply", "--yes"]);
    wait_for(hostile, || certificate_status(&environment, hostile)["state"] == "valid");
    let config = environment.path("knot/knot.conf");
    let zone = Command::new("knotc").arg("-c").arg(config).args(["zone-read", "apps.test"]).output().unwrap();
    assert!(String::from_utf8_lossy(&zone.stdout).contains("v=spf1"), "{zone:?}");
    drop(knot);
    cluster.stop();
}

#[test]
fn certificates_are_ordered_through_the_gateway_shared_and_renewed() {
    let mut environment = TestEnvironment::new();
    let [http, https] = [0; 2].map(|_| reserve_port().unwrap().port());
    let options = PebbleOptions { http, https, lifetime: Duration::from_secs(45), ..PebbleOptions::default() };
    let authority = start_pebble(&mut environment, options);
    let directory = authority.directory();
    let root = authority.root().display().to_string();
    let starlark = format!(
        r#"def site(name, host, challenge, http = dynamic(), https = dynamic()):
    tls = acme("ops@example.com", challenge = challenge, directory = "{directory}")
    gateway(name, routes = [route(host, to = "web")], tls = tls, http = http, https = https)
site("by-http", "one.localhost", "http", http = {http})
site("by-tls", "two.localhost", "tls-alpn", https = {https})
site("elsewhere", "four.test", "http")"#
    );
    let cluster = DevCluster::start(&environment, &declare(&environment, &starlark), None);
    let events = || environment.ok(["events", "--kind", "trust"]);
    for (name, host) in [("by-http", "one.localhost"), ("by-tls", "two.localhost")] {
        let gateways = Ingress::all(&cluster, name);
        assert_eq!(gateways.len(), 2);
        let is_served =
            |gateway: &Ingress| gateway.curl(&format!("https://{host}/"), &["--cacert", &root]).status == 200;
        wait_for(host, || {
            assert!(
                events()
                    .lines()
                    .all(|line| !line.contains("cannot obtain a certificate") || line.contains("four.test")),
                "{}",
                events()
            );
            gateways.iter().all(is_served)
        });
    }
    wait_for("the reason of the failure", || {
        events()
            .contains("cannot obtain a certificate for four.test, retrying in 1 min: the ACME server returned an error")
    });

    // The next leader renews them with the same account.
    let leader = cluster.status()["leader"].clone();
    let running = cluster.running();
    kill(&running["servers"].as_array().unwrap().iter().find(|server| server["name"] == leader).unwrap()["pid"]);
    wait_for("the renewal", || {
        environment
            .run(["events", "--kind", "trust"])
            .stdout
            .matches("a certificate for one.localhost was issued")
            .count()
            >= 2
    });
    drop(authority);
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn many_hosts_get_certificates_beside_a_failing_one_and_returning_routes_reuse_theirs() {
        let mut environment = TestEnvironment::new();
        let knot = start_knot(&mut environment);
        let http = reserve_port().unwrap().port();
        let resolver = format!("{KNOT_ADDRESS}:53").parse().ok();
        let pebble = start_pebble(&mut environment, PebbleOptions { http, resolver, ..PebbleOptions::default() });
        let directory = pebble.directory();
        // They are too long for a common name.
        let hosts: Vec<String> = (0..110).map(|index| format!("a{index:062}.other.localhost")).collect();
        let file = |hosts: &[String], routes: &str| {
            let starlark = format!(
                r#"gateway("public", domain = "apps.test", http = {http}, https = dynamic(),
    tls = acme("ops@example.com", directory = "{directory}"), routes = [route(host, to = "web") for host in {hosts:?}])
namespace("shop", domains = ["a.unknown.test"])
backend("front", namespace = "shop", routes = [route(pattern) for pattern in {routes:?}.split()])"#
            );
            declare(&environment, &starlark)
        };
        let cluster = DevCluster::start(&environment, &file(&hosts, "/* a.unknown.test"), None);
        let gateway = Ingress::of(&cluster, "public");
        for host in hosts.iter().map(String::as_str).chain(["shop.apps.test"]) {
            wait_for(host, || is_trusted(&gateway, host, &pebble));
        }
        wait_for("the owner's condition", || {
            let status = cluster.status();
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            conditions.any(|own| own["subject"] == "service/shop/front" && own.to_string().contains("a.unknown.test"))
        });
        assert_eq!(certificate_status(&environment, "a.unknown.test")["state"], "failed");

        let stored = || environment.ok(["secret", "list"]).matches("icefield-acme-").count();
        file(&hosts, "");
        environment.ok(["apply", "--yes"]);
        wait_for("the removal", || !is_trusted(&gateway, "shop.apps.test", &pebble) && stored() == 111);
        wait_for("the end of the condition", || !environment.ok(["status"]).contains("cannot obtain"));

        file(&[], "/*");
        environment.ok(["apply", "--yes"]);
        wait_for("the kept certificate", || is_trusted(&gateway, "shop.apps.test", &pebble));
        wait_for("the limit on unused certificates", || stored() == 101);
        assert_eq!(pebble.issued(), 111);
        drop(knot);
        cluster.stop();
    }
}
