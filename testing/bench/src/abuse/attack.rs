use serde_json::{Value, json};

use super::legitimate::heartbeat;
use crate::random::Random;
use crate::server_group::authorization;

/// A request that no well-behaved client sends.
#[derive(Debug)]
pub(super) struct Attack {
    /// The kind of error in the request.
    pub(super) family: &'static str,
    pub(super) bytes: Vec<u8>,
    pub(super) delivery: Delivery,
}

/// The way in which a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    /// All bytes at once; then the response is read.
    AtOnce,
    /// A few bytes at a time.
    Slowly,
    /// Some or all of the bytes; then nothing more is sent and nothing is read.
    Silently,
}

/// Generates the bytes of an attack of one family.
type Generator = fn(&mut Random) -> Vec<u8>;

/// All families. Attacks on the TLS handshake are in `certificates.rs`.
const FAMILIES: &[(&str, Generator, Delivery)] = &[
    ("not HTTP", not_http, Delivery::AtOnce),
    ("malformed head", malformed_head, Delivery::AtOnce),
    ("large head", large_head, Delivery::AtOnce),
    ("malformed JSON", malformed_json, Delivery::AtOnce),
    ("deep JSON", deep_json, Delivery::AtOnce),
    ("odd JSON", odd_json, Delivery::AtOnce),
    ("bad UTF-8", bad_utf8, Delivery::AtOnce),
    ("large body", large_body, Delivery::AtOnce),
    ("wrong length", wrong_length, Delivery::AtOnce),
    ("wrong method", wrong_method, Delivery::AtOnce),
    ("wrong path", wrong_path, Delivery::AtOnce),
    ("wrong query", wrong_query, Delivery::AtOnce),
    ("wrong key", wrong_key, Delivery::AtOnce),
    ("between servers", between_servers, Delivery::AtOnce),
    ("cross-origin", cross_origin, Delivery::AtOnce),
    ("growing spec", growing_spec, Delivery::AtOnce),
    ("forged heartbeat", forged_heartbeat, Delivery::AtOnce),
    ("pipelined junk", pipelined, Delivery::AtOnce),
    ("slow sender", slow, Delivery::Slowly),
    ("half-open", half, Delivery::Silently),
    ("no reader", many_reads, Delivery::Silently),
];

/// Generates a random attack.
pub(super) fn attack(random: &mut Random) -> Attack {
    let (family, make, delivery) = FAMILIES[random.below(FAMILIES.len())];
    Attack { family, bytes: make(random), delivery }
}

const WRITES: &[&str] =
    &["/v1/apply", "/v1/plan", "/v1/events", "/v1/nodes/n1", "/v1/nodes/n1/heartbeat", "/v1/rebalance/start"];
const READS: &[&str] = &["/v1/status", "/v1/spec", "/v1/history", "/v1/events", "/v1/services/web/explain"];

fn path_of(random: &mut Random, paths: &[&'static str]) -> &'static str {
    paths[random.below(paths.len())]
}

/// Returns the head of a request. It has the servers' token, since without it each request would be refused right away.
fn head(method: &str, path: &str, more: &str) -> Vec<u8> {
    let token = authorization();
    format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n{token}{more}\r\n").into_bytes()
}

fn post(path: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes =
        head("POST", path, &format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len()));
    bytes.extend_from_slice(body);
    bytes
}

fn not_http(random: &mut Random) -> Vec<u8> {
    let mut bytes = random.bytes(16);
    // Half of them start like a TLS handshake.
    if random.below(2) == 0 {
        bytes.splice(0..3, [0x16, 0x03, 0x01]);
    }
    bytes.extend_from_slice(b"\r\n\r\n");
    bytes
}

fn malformed_head(random: &mut Random) -> Vec<u8> {
    let head = random.one_of(&[
        "GET\r\n\r\n",
        "GET /v1/status\r\n\r\n",
        "GET /v1/status HTTP/9.9\r\nHost: x\r\n\r\n",
        "GET  /v1/status  HTTP/1.1\r\n\r\n",
        "GET /v1/status HTTP/1.1\r\nno colon\r\n\r\n",
        "GET /v1/status HTTP/1.1\r\n: no name\r\n\r\n",
        "GET /v1/status HTTP/1.1\r\nHost: a\0b\r\n\r\n",
        "POST /v1/apply HTTP/1.1\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
        "POST /v1/apply HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        "POST /v1/apply HTTP/1.1\r\nContent-Length: 99999999999999999999999\r\n\r\n",
        "POST /v1/apply HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\nhello",
        "POST /v1/apply HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        "POST /v1/apply HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
    ]);
    head.as_bytes().to_vec()
}

fn large_head(random: &mut Random) -> Vec<u8> {
    match random.below(3) {
        0 => head("GET", &format!("/v1/{}", "x".repeat(100_000)), ""),
        1 => head("GET", "/v1/status", &format!("X-Large: {}\r\n", "x".repeat(200_000))),
        _ => head("GET", "/v1/status", &"X-Many: 1\r\n".repeat(1_000)),
    }
}

fn malformed_json(random: &mut Random) -> Vec<u8> {
    let body = random.one_of(&[
        "",
        "{",
        "}",
        "[]",
        "null",
        "\"",
        "{\"spec\":",
        "{\"spec\": {}}",
        "{'spec': 1}",
        "tru",
        "{\"text\": 1}",
    ]);
    post(path_of(random, WRITES), body.as_bytes())
}

fn deep_json(random: &mut Random) -> Vec<u8> {
    let (open, close) = if random.below(2) == 0 { ("[", "]") } else { ("{\"a\":", "}") };
    let depth = 30_000;
    post(path_of(random, WRITES), format!("{}1{}", open.repeat(depth), close.repeat(depth)).as_bytes())
}

fn odd_json(random: &mut Random) -> Vec<u8> {
    let body = random.one_of(&[
        "{\"text\": \"a\", \"text\": \"b\"}",
        "{\"spec\": {\"schema\": 1, \"schema\": 1}}",
        "{\"version\": 1e999, \"changes\": []}",
        "{\"version\": 99999999999999999999999999, \"changes\": []}",
        "{\"version\": -1, \"changes\": []}",
        "{\"text\": \"\\u0000\"}",
        "{\"text\": \"\\ud800\"}",
        "{\"seconds\": 18446744073709551615}",
        "{\"spec\": {\"schema\": 1, \"cluster\": \"x\", \"services\": {\"a\": {\"replicas\": 4294967296}}}}",
    ]);
    post(path_of(random, WRITES), body.as_bytes())
}

fn bad_utf8(random: &mut Random) -> Vec<u8> {
    let mut body = b"{\"text\": \"".to_vec();
    body.extend(random.bytes(64).into_iter().map(|byte| byte | 0x80));
    body.extend_from_slice(b"\"}");
    post(path_of(random, WRITES), &body)
}

fn large_body(random: &mut Random) -> Vec<u8> {
    // Most only announce a large body; a quarter really send one.
    if random.below(4) > 0 {
        return head(
            "POST",
            path_of(random, WRITES),
            &format!("Content-Length: {}\r\n", 1_u64 << (28 + random.below(30))),
        );
    }
    post("/v1/events", format!("{{\"text\": \"{}\"}}", "x".repeat(1 << 20)).as_bytes())
}

fn wrong_length(random: &mut Random) -> Vec<u8> {
    let announced = random.below(40);
    let mut bytes = head("POST", path_of(random, WRITES), &format!("Content-Length: {announced}\r\n"));
    bytes.extend_from_slice("{\"text\": 7777777777}".as_bytes());
    bytes
}

fn wrong_method(random: &mut Random) -> Vec<u8> {
    let method = random.one_of(&["DELETE", "PUT", "PATCH", "TRACE", "CONNECT", "OPTIONS", "get", "X"]);
    let path = if random.below(2) == 0 { path_of(random, READS) } else { path_of(random, WRITES) };
    head(method, path, "Content-Length: 0\r\n")
}

fn wrong_path(random: &mut Random) -> Vec<u8> {
    let path = random.one_of(&[
        "/",
        "//",
        "/v1",
        "/v2/status",
        "/v1/nodes//config",
        "/v1/nodes/%00/config",
        "/v1/nodes/%ff%fe/config",
        "/v1/nodes/../../etc/passwd",
        "/v1/services/web/replicas/-1/logs",
        "/v1/services/web/replicas/99999999999999999999/logs",
        "/v1/services/%2e%2e/explain",
        "*",
        "http://elsewhere/v1/status",
    ]);
    head("GET", path, "")
}

fn wrong_query(random: &mut Random) -> Vec<u8> {
    let query = random.one_of(&[
        "after=x",
        "after=-1",
        "after=99999999999999999999",
        "wait=1e9&after=1",
        "stale=maybe",
        "x=y",
        "after=%zz",
        "&&&",
        "stale=true&stale=true",
    ]);
    let path = random.one_of(&["/v1/status", "/v1/events", "/v1/nodes/n1/config", "/v1/spec"]);
    head("GET", &format!("{path}?{query}"), "")
}

fn wrong_key(random: &mut Random) -> Vec<u8> {
    let key = random.one_of(&["", " ", "a b", "\u{e4}", &"k".repeat(1_000)]).to_string();
    let body = "{\"text\": \"never written\"}";
    let mut bytes =
        head("POST", "/v1/events", &format!("Idempotency-Key: {key}\r\nContent-Length: {}\r\n", body.len() + 1));
    // One byte too many makes the JSON invalid, so that nothing is written even if the server ignores the bad key.
    bytes.extend_from_slice(body.as_bytes());
    bytes.push(b'}');
    bytes
}

fn between_servers(random: &mut Random) -> Vec<u8> {
    let path = random.one_of(&["/raft/append", "/raft/vote", "/raft/snapshot"]);
    let body = random.bytes(200);
    let mut bytes =
        head("POST", path, &format!("Icefield-Group: junk\r\nIcefield-To: s0\r\nContent-Length: {}\r\n", body.len()));
    bytes.extend_from_slice(&body);
    bytes
}

/// Requests from local users without a token, and from malicious web pages: by DNS rebinding, or cross-origin.
fn cross_origin(random: &mut Random) -> Vec<u8> {
    let token = authorization();
    let lines = match random.below(3) {
        0 => "Host: 127.0.0.1\r\n".to_owned(),
        1 => format!("Host: evil.example\r\n{token}"),
        _ => format!("Host: 127.0.0.1\r\nOrigin: http://evil.example\r\n{token}"),
    };
    format!("GET /v1/spec HTTP/1.1\r\nConnection: close\r\n{lines}\r\n").into_bytes()
}

/// A small spec that makes a server produce much more data: by a template that grows, or by a long list of errors.
fn growing_spec(random: &mut Random) -> Vec<u8> {
    let mut unit = json!({"run": {"kind": "exec", "command": ["true"]}, "cpu": "1m", "memory": "1MiB"});
    let mut tolerate = Vec::new();
    // Servers try out templates in separate processes, whose CPU time the legitimate clients need too. So they are rare
    // here.
    if random.below(8) == 0 {
        let template = "{% set x = ('ΐ' * 12000000) | upper %}";
        unit["files"] = json!({"f": {"mode": "0644", "content": {"kind": "template", "template": template}}});
    } else {
        tolerate = vec!["a"; 1_000_usize << random.below(7)];
    }
    let web = json!({"replicas": 0, "unit": unit, "rules": {"tolerate": tolerate}});
    let spec = json!({"spec": {"schema": 1, "cluster": "c", "services": {"web": web}}});
    post("/v1/plan", spec.to_string().as_bytes())
}

/// A heartbeat of a compromised node. One field tries to inject lines into files on other machines, to make servers
/// send requests to another address, or to push other events out of the history.
fn forged_heartbeat(random: &mut Random) -> Vec<u8> {
    let (field, value) = match random.below(5) {
        0 => ("address", Value::from("127.0.2.66;\n}\nload_module /tmp/evil.so;\n#")),
        1 => ("api", Value::from("http://127.0.0.1:8899/x?")),
        2 => ("drivers", Value::from(vec!["exec"; 10_000])),
        3 => ("message", Value::from("\u{1b}[2J".repeat(1 + random.below(10_000)))),
        _ => {
            let drift: Vec<String> = (0..2_000).map(|line| format!("{line} of {}", random.next())).collect();
            ("system", json!({ "state": "active", "requested_at": 0, "generation": 1, "drift": drift }))
        }
    };
    let Ok(mut announced) = serde_json::to_value(heartbeat()) else { return Vec::new() };
    announced[field] = value;
    post("/v1/nodes/n9/heartbeat", announced.to_string().as_bytes())
}

fn pipelined(random: &mut Random) -> Vec<u8> {
    let mut bytes = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n".repeat(1 + random.below(20));
    bytes.extend_from_slice(&random.bytes(100));
    bytes.extend_from_slice(b"\r\n\r\n");
    bytes
}

fn slow(random: &mut Random) -> Vec<u8> {
    post(path_of(random, WRITES), b"{\"text\": 1}")
}

fn half(random: &mut Random) -> Vec<u8> {
    let mut bytes = post(path_of(random, WRITES), b"{\"spec\": {\"schema\": 1}}");
    bytes.truncate(random.below(bytes.len()));
    bytes
}

fn many_reads(random: &mut Random) -> Vec<u8> {
    let read = format!("GET {} HTTP/1.1\r\nHost: x\r\n\r\n", path_of(random, READS));
    read.repeat(1 + random.below(20)).into_bytes()
}
