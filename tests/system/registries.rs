//! The registry client's memory limit, and its handling of credentials.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;

use icefield_lab::{TestImage, TestRegistry, require, write_script};
use icefield_registry::{Endpoint, RegistryError, Repository};
use serde_json::json;

use crate::common::TestEnvironment;

/// Starts an HTTP server that passes the head of each request to `respond`.
fn serve(respond: impl Fn(&str, TcpStream) -> io::Result<()> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
            let _ = respond(&head, stream);
        }
    });
    address
}

fn serve_endlessly() -> SocketAddr {
    serve(|_, mut stream| {
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;
        loop {
            stream.write_all(&[b' '; 64 << 10])?;
        }
    })
}

/// Starts a registry that refers every client to the token server at `realm`.
fn serve_challenge(realm: String) -> SocketAddr {
    serve(move |_, mut stream| {
        let challenge = format!("WWW-Authenticate: Bearer realm=\"http://{realm}/token\"");
        write!(stream, "HTTP/1.1 401 Unauthorized\r\n{challenge}\r\nConnection: close\r\n\r\n")
    })
}

fn repository(registry: SocketAddr) -> Repository {
    Repository {
        endpoint: Endpoint::of_registry(&registry.to_string()),
        name: "web".to_owned(),
        login: Some(serde_json::from_value(json!({"schema": 1, "auth": "YTpi"})).unwrap()),
        // A local registry must work on a machine without CAs.
        ca_bundle: "/nonexistent".into(),
        worker: env!("CARGO_BIN_EXE_icefield").into(),
    }
}

#[test]
fn an_endless_manifest_token_or_blob_hits_a_limit() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let endless = serve_endlessly();
    for registry in [endless, serve_challenge(endless.to_string())] {
        let result = repository(registry).manifest(&digest, 1_000);
        assert!(matches!(result, Err(RegistryError::OutOfMemory)), "{result:?}");
    }
    let result = repository(endless).download(&digest, 1_000, &TestEnvironment::new().path("blob"));
    assert!(matches!(result, Err(RegistryError::TooLarge(1_000))), "{result:?}");
}

#[test]
fn a_password_is_not_sent_to_a_remote_realm_without_tls() {
    let (sender, requests) = mpsc::channel();
    let port = serve(move |head, _stream| sender.send(head.to_owned()).map_err(io::Error::other)).port();
    // 0.0.0.0 reaches this machine, but is no loopback address.
    for (host, is_sent) in [("127.0.0.1", true), ("0.0.0.0", false)] {
        repository(serve_challenge(format!("{host}:{port}"))).resolve("1").unwrap_err();
        assert_eq!(requests.try_iter().collect::<String>().contains("Basic YTpi"), is_sent, "{host}");
    }
}

#[test]
fn a_credential_helper_provides_the_login() {
    require::programs(&["docker-registry", "/bin/busybox"]);
    let registry = TestRegistry::start_with_login();
    registry.push("web", "1", &TestImage::busybox());
    let address = registry.address();
    let mut environment = TestEnvironment::new();
    let fleet = "cluster(\"c\")\nnode(\"n\", cpu = 1, memory = \"1GiB\")";
    environment.write("icefield.star", &format!("{fleet}\nservice(\"web\", run = container(\"{address}/web:1\"))\n"));
    environment.write("config.json", &json!({"credHelpers": {&address: "test"}}).to_string());
    let directory = environment.path("").display().to_string();
    environment.set("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
    environment.set("DOCKER_CONFIG", directory);
    assert_eq!(environment.run(["build"]).code, Some(1));

    let login = json!({"Username": "ada", "Secret": "secret"});
    let helper = format!("#!/bin/sh\n[ \"$(cat)\" = {address} ] && echo '{login}'\n");
    write_script(&environment.path("docker-credential-test"), &helper);
    environment.ok(["build"]);
}
