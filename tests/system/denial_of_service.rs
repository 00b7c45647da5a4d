//! Denial-of-service attacks on a TLS server, by unauthenticated clients and by clients that do not read their responses.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use icefield_client::{Http, HttpOptions, IdentityDirectory};
use icefield_pki::{CertificateAuthority, Credential, ExpectedPeer, Identity, KeyPair, client_config};
use icefield_spec::{Millis, Name, Timestamp};

use crate::common::secure::{LocalCluster, fetch};

/// The maximum number of computed responses that a server has in flight.
const COMPUTED: usize = 8;

const FILE: &str = r#"
cluster("shop")
node("n1", cpu = 2, memory = "1GiB")
service("web", run = exec(["sleep", "1000"]), cpu = "10m", memory = "16MiB")
"#;

/// Sends hundreds of broken handshakes and invalid certificates.
#[test]
fn bad_handshakes_do_not_affect_other_clients() {
    let mut cluster = LocalCluster::start();
    let url = cluster.url("s1");
    let address = url.strip_prefix("https://").unwrap().to_owned();
    let bundle = IdentityDirectory::new(cluster.data("s1")).load().unwrap().unwrap().bundle;
    let now = Timestamp::EPOCH + SystemTime::now().duration_since(UNIX_EPOCH).unwrap().into();
    let name = |text| Name::new(text).unwrap();
    // Certificates of other CAs with the same name, one of which has expired.
    let issue = |authority: &CertificateAuthority, identity, at| {
        let key = KeyPair::generate().unwrap();
        let chain = authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(60), at).unwrap();
        Credential::new(chain, key).unwrap()
    };
    let foreign = CertificateAuthority::create(&name("s1"), now).unwrap();
    let old = CertificateAuthority::create(&name("s1"), now - Millis::new(10_000_000)).unwrap();
    let credentials = [
        issue(&foreign, Identity::Server(name("s1")), now),
        issue(&foreign, Identity::Node(name("n1")), now),
        issue(&old, Identity::Server(name("s1")), now - Millis::new(5_000_000)),
    ];
    let healthz = || cluster.environment.run(["cluster", "member", "list"]).code == Some(0);
    let mut half_open = Vec::new();
    for turn in 0..300 {
        let Ok(mut stream) = TcpStream::connect(&address) else { panic!("not connected at {turn}") };
        // A server that waited for the two half-open handshakes before this one would take twenty seconds.
        stream.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
        match turn % 6 {
            0 => {
                let _ = stream.write_all(&[0; 64]);
            }
            // The length in this TLS record is larger than the data that follows.
            1 => {
                drop(stream.write_all(&[22, 3, 1, 255, 255, 1, 0, 0]));
                half_open.push(stream);
            }
            2 => half_open.push(stream),
            3 => {
                drop(stream.write_all(b"GET / HTTP/1.1\r\n\r\n"));
                let mut answer = String::new();
                drop(stream.read_to_string(&mut answer));
                assert!(answer.starts_with("HTTP/1.1 400 "), "{answer:?}");
            }
            _ => {
                let config = client_config(&bundle, Some(&credentials[turn % 3]), ExpectedPeer::Server);
                let (status, body) =
                    fetch(&Http::new(HttpOptions::default(), Some(config)), &format!("{url}/v1/status"), None);
                assert_eq!(status, 0, "{body}");
            }
        }
        if turn % 50 == 0 {
            assert!(healthz(), "{turn}");
        }
    }
    assert!(healthz());
    assert!(cluster.is_running("s1"));
    assert!(!cluster.read_log("s1").contains("panicked"));
}

/// An HTTP/2 client controls its flow-control window. This one accepts no data.
#[test]
fn unread_responses_do_not_block_other_clients() {
    let mut cluster = LocalCluster::start();
    let file = cluster.environment.write("icefield.star", FILE);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);
    let url = format!("{}/v1/services/web/explain", cluster.url("s1"));
    let viewer = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let bundle = IdentityDirectory::new(cluster.data("s1")).load().unwrap().unwrap().bundle;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(client_config(&bundle, None, ExpectedPeer::Server))
            .http2_initial_stream_window_size(0)
            .no_proxy()
            .build()
            .unwrap();
        let mut held = Vec::new();
        for _ in 0..COMPUTED + 2 {
            let answer = client.get(&url).bearer_auth(&viewer).send().await.unwrap();
            assert_eq!((answer.status().as_u16(), answer.version()), (200, reqwest::Version::HTTP_2));
            held.push(answer);
        }
        let first = tokio::time::timeout(Duration::from_millis(200), held[0].chunk()).await;
        assert!(first.is_err(), "some of it was taken: {first:?}");
        // The command gives up long before the server drops the unread responses.
        assert_eq!(cluster.run_as(&viewer, &["explain", "web"]).code, Some(0));
    });
    assert!(cluster.is_running("s1"));
}

/// Sends specs that are small as text, but would need all memory when they are processed.
#[test]
fn specs_that_would_exhaust_memory() {
    let mut cluster = LocalCluster::start();
    let deployer = cluster.token(&["auth", "token", "create", "sam", "--role", "deployer"]);
    let bundle = IdentityDirectory::new(cluster.data("s1")).load().unwrap().unwrap().bundle;
    let client =
        reqwest::Client::builder().tls_backend_preconfigured(client_config(&bundle, None, ExpectedPeer::Server));
    let client = client.no_proxy().build().unwrap();
    let url = format!("{}/v1/plan", cluster.url("s1"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let plan = |service: String| {
        let spec =
            format!(r#"{{"spec":{{"schema":1,"cluster":"c","services":{{"web":{{"replicas":0,{service}}}}}}}}}"#);
        runtime.block_on(async {
            let request =
                client.post(&url).bearer_auth(&deployer).header("content-type", "application/json").body(spec);
            let answer = request.send().await.unwrap();
            (answer.status().as_u16(), answer.text().await.unwrap())
        })
    };
    let unit = |more: &str| {
        format!(r#""unit":{{"run":{{"kind":"exec","command":["true"]}},"cpu":"1m","memory":"1MiB"{more}}}"#)
    };
    let template = |text: &str| {
        let text = serde_json::to_string(text).unwrap();
        unit(&format!(r#","files":{{"f":{{"mode":"0644","content":{{"kind":"template","template":{text}}}}}}}"#))
    };
    let set = "{% set n=namespace(x='aaaaaaaa') %}{% for i in range(40) %}{% set n.x=n.x~n.x %}{% endfor %}";
    let tolerate =
        |entries: usize| format!(r#"{},"rules":{{"tolerate":["a"{}]}}"#, unit(""), r#","a""#.repeat(entries));
    for (service, status, expected) in [
        (unit(""), 200, "changes"),
        (template(set), 422, "more than 1000000 steps"),
        (template(&format!("{{{{ 1{} }}}}", "+1".repeat(400_000))), 422, "more than 2000 tokens"),
        (tolerate(14_000_000), 413, "the limit is 768 MiB"),
        (tolerate(7_000_000), 422, "7000001 entries; the limit is 1000"),
    ] {
        let (found, body) = plan(service);
        assert!(found == status && body.contains(expected), "{found}: {}", &body[..body.len().min(1_000)]);
    }
    assert!(cluster.is_running("s1"));
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid("s1"))).unwrap();
    let most = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")).unwrap();
    assert!(most.trim().parse::<u64>().unwrap() < 1_000_000, "{most} kB");
}
