//! Packages: their distribution from a directory or a URL to every node that runs them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use icefield_lab::require;
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, TestEnvironment, all_healthy, get};

/// A service on every node. Its program is in a directory beside the file.
const FILE: &str = r#"
cluster("shop")
for number in range(1, int(var("nodes")) + 1):
    node("n%d" % number, cpu = 2, memory = "1GiB")
service("notes", daemon = True, cpu = "10m", memory = "16MiB",
    run = exec(["./run.sh", "$PACKAGE"], package = directory("app", exclude = ["*.tmp"])),
    update = rolling(healthy_for = "100ms", deadline = "60s"))
"#;

const PROGRAM: &str = "#!/bin/sh
[ \"$PWD\" = \"$1\" ] || echo it starts in $PWD
echo x 2> /dev/null > new && echo it can write
ls -A | tr '\\n' ' '
cat text
exec sleep 1000
";

fn write_program(environment: &TestEnvironment) {
    let program = environment.write("app/run.sh", PROGRAM);
    fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns the names of the packages in a directory.
fn packages(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter_map(|name| Some(name.strip_suffix(".narinfo")?.to_owned())).collect();
    names.sort();
    names
}

/// Adds a server to the cluster, and waits until it is a voter.
fn add_server(cluster: &mut LocalCluster, name: &str) {
    let url = cluster.url("s1");
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    cluster.server(name, &["--join", &url, "--token", &token]);
    cluster.until("it votes", &["cluster", "member", "list", "--json"], |answer| {
        let servers = answer["servers"].as_array().into_iter().flatten();
        servers.into_iter().any(|one| one["name"] == name && one["voter"] == true && one["reachable"] == true)
    });
}

#[test]
fn a_changed_file_reaches_every_node_and_can_be_undone() {
    let mut cluster = LocalCluster::start();
    add_server(&mut cluster, "s2");
    let file = cluster.environment.write("icefield.star", FILE);
    write_program(&cluster.environment);
    cluster.environment.write("app/text", "first\n");
    cluster.environment.write("app/old.tmp", "");
    cluster.environment.write("app/.git/HEAD", "");
    cluster.join(&["n1", "n2", "n3"]);
    let apply = |cluster: &LocalCluster, nodes: &str| {
        cluster.environment.ok(["apply", "--yes", file.to_str().unwrap(), "-D", nodes]);
    };
    let expect = |cluster: &LocalCluster, nodes: u32, text: &str| {
        for replica in 0..nodes {
            // The log of a replica that is being replaced cannot be read for a moment.
            let log = || cluster.environment.run(["logs", &format!("notes/{replica}"), "--tail", "1"]).stdout;
            wait_for(&format!("notes/{replica} with the text {text}"), || log() == format!("run.sh text {text}\n"));
        }
    };
    apply(&cluster, "nodes=3");
    expect(&cluster, 3, "first");

    // Nothing has changed, though the files were written again.
    write_program(&cluster.environment);
    cluster.environment.write("app/more.tmp", "");
    let plan = cluster.environment.run(["plan", file.to_str().unwrap(), "-D", "nodes=3"]);
    assert_eq!(plan.code, Some(0), "{plan:#?}");

    cluster.environment.write("app/text", "second\n");
    apply(&cluster, "nodes=3");
    expect(&cluster, 3, "second");
    cluster.environment.ok(["rollout", "undo", "notes"]);
    expect(&cluster, 3, "first");

    // Both servers have both packages, and so does one that joins later.
    let both = packages(&cluster.data("s1").join("packages"));
    assert_eq!(both.len(), 2);
    assert_eq!(packages(&cluster.data("s2").join("packages")), both);
    add_server(&mut cluster, "s3");
    let later = cluster.data("s3").join("packages");
    wait_for("the packages on the new server", || packages(&later) == both);

    // Uploads and downloads both tolerate one server being down.
    let token = cluster.token(&["auth", "join-token", "create", "--node", "n4"]);
    cluster.kill("s1");
    cluster.environment.write("app/text", "third\n");
    cluster.environment.ok([
        "apply",
        "--yes",
        file.to_str().unwrap(),
        "-D",
        "nodes=4",
        "--no-wait",
        "--allow-unplaced",
    ]);
    cluster.agent("n4", &["s2", "s3"], &["--join", &token, "--no-peers"]);
    expect(&cluster, 4, "third");
}

/// The example of docs/processes.md.
const NOTES: &str = r#"
cluster("notes")
node("n1", cpu = 2, memory = "1GiB")
service("notes",
    run = exec(["python3", "app.py"], package = directory("app")),
    ports = {"http": dynamic()}, memory = "64MiB", health = http("/", port = "http"))
"#;

const APP: &str = "\
import http.server, os, socketserver

class Notes(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(open(\"notes.txt\", \"rb\").read())

address = os.environ[\"ICEFIELD_ADDRESS\"], int(os.environ[\"PORT_HTTP\"])
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(address, Notes).serve_forever()
";

#[test]
fn a_dev_cluster_watches_package_files() {
    require::program("python3");
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", NOTES);
    environment.write("app/app.py", APP);
    environment.write("app/notes.txt", "buy milk\n");
    let cluster = DevCluster::start(&environment, &file, None);
    let page = |status: &Value| {
        let replica = &status["services"][0]["replicas"][0];
        get(&format!("http://{}:{}/", status["nodes"][0]["address"].as_str()?, replica["ports"]["http"]))
    };
    assert_eq!(page(&cluster.status()).as_deref(), Some("buy milk\n"));
    environment.write("app/notes.txt", "buy tea\n");
    cluster.until("the new file is served", |status| page(status).as_deref() == Some("buy tea\n"));
    let revision = cluster.status()["services"][0]["revision"].clone();
    environment.write("app/more.txt", "");
    cluster.until("a new file makes a revision", |status| {
        all_healthy(status) && status["services"][0]["revision"] != revision
    });
    cluster.stop();
}

/// Serves `body` at every path until the process ends. Returns the URL.
fn serve(body: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut lines = BufReader::new(&stream).lines();
            while lines.next().is_some_and(|line| line.is_ok_and(|line| !line.is_empty())) {}
            let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = (&stream).write_all(&[head.as_bytes(), &body].concat());
        }
    });
    url
}

#[test]
fn a_download_must_have_the_declared_hash() {
    let environment = TestEnvironment::new();
    let url = serve(b"#!/bin/sh\necho tool\n".to_vec());
    let declare = |hash: &str| {
        let text = format!(
            "cluster(\"c\")\nnode(\"n\", cpu = 1, memory = \"1GiB\")\n\
             service(\"tool\", run = exec([\"tool\"], package = fetch(\"{url}/tool\"{hash})))\n"
        );
        environment.write("icefield.star", &text)
    };
    let build = |file: &Path| environment.run(["build", file.to_str().unwrap(), "--out", "spec.json"]);
    let without = build(&declare(""));
    assert_eq!(without.code, Some(1), "{without:#?}");
    let (_, hash) = without.stderr.split_once("add sha256 = \"").unwrap_or_else(|| panic!("{without:#?}"));
    let hash = &hash[..64];
    let wrong = build(&declare(&format!(", sha256 = \"{}\"", "0".repeat(64))));
    assert!(wrong.code == Some(1) && wrong.stderr.contains(hash), "{wrong:#?}");
    let right = declare(&format!(", sha256 = \"{hash}\""));
    assert_eq!(build(&right).code, Some(0));
    let spec: Value = serde_json::from_slice(&fs::read(environment.path("spec.json")).unwrap()).unwrap();
    let package = &spec["services"]["tool"]["unit"]["run"]["package"];
    assert_eq!(package["kind"], "stored", "{spec:#}");
    assert!(package["path"].as_str().unwrap().starts_with("/icefield/packages/"), "{package}");
}
