use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use icefield_lab::require;

use super::{Ingress, declare};
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, kill};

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

/// Uses Pebble, the test CA of Let's Encrypt, which really validates all challenges.
#[test]
fn certificates_are_ordered_by_all_challenges_shared_and_renewed() {
    require::programs(&["pebble", "curl"]);
    let mut environment = TestEnvironment::new();
    let [acme, control, dns, dns_control, http, https] = [0; 6].map(|_| icefield_lab::reserve_port().unwrap().port());
    let own = self_signed(&environment, "pebble", "IP:127.0.0.1");
    let config = serde_json::json!({"pebble": {
        "listenAddress": format!("127.0.0.1:{acme}"), "managementListenAddress": format!("127.0.0.1:{control}"),
        "certificate": own, "privateKey": environment.path("pebble.key"), "httpPort": http, "tlsPort": https,
        "certificateValidityPeriod": 60,
    }});
    let resolver = format!(
        "-dns01=127.0.0.1:{dns} -management=127.0.0.1:{dns_control} -defaultIPv6= -http01= -https01= -tlsalpn01="
    );
    let _resolver = Running::start(Command::new("pebble-challtestsrv").args(resolver.split(' ')));
    let mut pebble = Command::new("pebble");
    pebble
        .arg("-config")
        .arg(environment.write("pebble.json", &config.to_string()))
        .arg(format!("-dnsserver=127.0.0.1:{dns}"));
    let authority = Running::start(pebble.env_clear().env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0"));
    let root = environment.path("root.pem").display().to_string();
    wait_for("the authority", || {
        let arguments =
            ["-qsf", "--noproxy", "*", "--cacert", &own, "-o", &root, &format!("https://127.0.0.1:{control}/roots/0")];
        Command::new("curl").args(arguments).status().unwrap().success()
    });
    let script = format!(
        r#"#!/bin/sh
[ "$1" = present ] && action=set || action=clear
exec curl -qsf --noproxy '*' -d "{{\"host\": \"$2\", \"value\": \"$3\"}}" http://127.0.0.1:{dns_control}/$action-txt
"#
    );
    std::fs::set_permissions(environment.write("bin/set-record", &script), std::fs::Permissions::from_mode(0o755))
        .unwrap();
    environment.set("PATH", format!("{}:{}", environment.path("bin").display(), std::env::var("PATH").unwrap()));
    environment.set("NIX_SSL_CERT_FILE", own);

    let starlark = format!(
        r#"def site(name, host, challenge, http = dynamic(), https = dynamic()):
    tls = acme("ops@example.com", challenge = challenge, directory = "https://127.0.0.1:{acme}/dir")
    gateway(name, routes = [route(host, to = "web")], tls = tls, http = http, https = https)
site("by-http", "one.localhost", "http", http = {http})
site("by-tls", "two.localhost", "tls-alpn", https = {https})
site("by-dns", "*.three.test", command(["set-record"]))
site("elsewhere", "four.test", "http")"#
    );
    let cluster = DevCluster::start(&environment, &declare(&environment, &starlark), None);
    let events = || environment.ok(["events", "--kind", "trust"]);
    for (name, host) in [("by-http", "one.localhost"), ("by-tls", "two.localhost"), ("by-dns", "www.three.test")] {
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
