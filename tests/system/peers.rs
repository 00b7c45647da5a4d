//! Nodes that fetch closures from each other, with real servers and agents, certificates, and the real Nix with a store
//! for each node.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use icefield_client::{HttpOptions, IdentityDirectory, Keyring, KeyringContent};
use icefield_lab::{SmallDisk, require};
use icefield_pki::ExpectedPeer;
use icefield_spec::Name;
use serde_json::Value;

use crate::common::all_healthy;
use crate::common::secure::{LocalCluster, fetch, wait_for};

/// A service on every node. Its program needs another path of the store.
const FILE: &str = r#"
cluster("shop")
for number in range(1, int(var("nodes")) + 1):
    node("n%d" % number, cpu = 2, memory = "1GiB", labels = {"zone": "a" if number < 3 else "b"})
TEXT = """
let
  make = name: script: derivation {
    inherit name; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" script ]; PATH = "/bin:/usr/bin";
  };
  data = make "data" "mkdir $out; i=0; while [ $i -lt 20000 ]; do echo line $i; i=$((i+1)); done > $out/data";
in make "web" "mkdir -p $out/bin; printf '#!/bin/sh\n# ${data}\nexec sleep 1000\n' > $out/bin/web; chmod +x $out/bin/web"
"""
service("web", daemon = True, cpu = "10m", memory = "16MiB",
    run = nix(nix_text("web", TEXT), ["web"]),
    update = rolling(healthy_for = "100ms", deadline = "60s"))
"#;

const CONFIG: &str = "sandbox = false\nbuild-users-group =\nsubstituters =\n";

/// A binary cache in a process of its own.
struct Origin {
    process: Child,
    url: String,
}

impl Origin {
    fn start(directory: &Path) -> Self {
        let port = icefield_lab::reserve_port().unwrap();
        let mut command = Command::new(require::program("python3"));
        command.args(["-m", "http.server", "--bind", "127.0.0.1", &port.port().to_string()]).current_dir(directory);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_for("the cache", || std::net::TcpStream::connect(port).is_ok());
        let url = format!("http://{port}");
        Self { process, url }
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

struct Shop {
    cluster: LocalCluster,
    trusted: String,
    file: PathBuf,
}

impl Shop {
    /// Starts a cluster.
    fn new() -> Self {
        require::program("nix");
        let mut cluster = LocalCluster::start();
        let at = |name: &str| cluster.environment.path(name).display().to_string();
        let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
        cluster.environment.set("ICEFIELD_NIX_STORE", store);
        cluster.environment.set("NIX_CONFIG", CONFIG);
        let script = "nix key generate-secret --key-name shop-1 | tee key | nix key convert-secret-to-public";
        let mut generate = Command::new("sh");
        generate.args(["-c", script]).env("NIX_CONFIG", "experimental-features = nix-command");
        let trusted =
            String::from_utf8(generate.current_dir(cluster.environment.path("")).output().unwrap().stdout).unwrap();
        let file = cluster.environment.write("shop/icefield.star", FILE);
        Self { cluster, trusted, file }
    }

    /// Starts the binary cache, and returns it with its URL for agents.
    fn start_origin(&self) -> (Origin, String) {
        // Agents need the cache's address before the cache has any paths.
        let directory = self.cluster.environment.path("origin");
        fs::create_dir(&directory).unwrap();
        let info = format!("StoreDir: {}\n", self.cluster.environment.path("store").display());
        fs::write(directory.join("nix-cache-info"), info).unwrap();
        let origin = Origin::start(&directory);
        let url = format!("{}?store={}", origin.url, self.cluster.environment.path("store").display());
        (origin, url)
    }

    /// Applies the service for this many nodes, and copies its closure to the cache's directory.
    fn apply(&self, nodes: u32) {
        let at = |name: &str| self.cluster.environment.path(name).display().to_string();
        let cache = format!("file://{}?store={}", at("origin"), at("store"));
        let nodes = format!("nodes={nodes}");
        let file = self.file.to_str().unwrap();
        self.cluster.environment.ok([
            "apply",
            file,
            "--yes",
            "--cache",
            &cache,
            "--key",
            "key",
            "-D",
            &nodes,
            "--no-wait",
        ]);
    }

    fn agent(&mut self, node: u32, origin: &str, more: &[&str]) {
        let name = format!("n{node}");
        let token = self.cluster.token(&["auth", "join-token", "create", "--node", &name]);
        let at = |part: &str| self.cluster.environment.path(part).display().to_string();
        let store = at("store");
        let real = at(&format!("{name}-store"));
        let store = format!("local?store={store}&real={real}&state={real}/../{name}-state&log={real}/../{name}-log");
        let variables = BTreeMap::from([
            ("ICEFIELD_NIX_STORE".to_owned(), store),
            ("XDG_CACHE_HOME".to_owned(), at(&format!("{name}-xdg"))),
        ]);
        let trusted = self.trusted.clone();
        let arguments = [&["--join", &token, "--substituter", origin, "--trusted-key", &trusted], more].concat();
        self.cluster.agent_in(&name, &["s1"], &arguments, &variables);
    }

    fn until_healthy(&self, nodes: usize) -> Value {
        self.cluster.until("all is healthy", &["status", "--json"], |status| {
            all_healthy(status) && status["services"][0]["replicas"].as_array().is_some_and(|all| all.len() == nodes)
        })
    }

    /// Returns the files with the name `data` in a node's store.
    fn data(&self, node: u32) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.cluster.environment.path(&format!("n{node}-store"))).into_iter().flatten();
        entries.map(|entry| entry.unwrap().path().join("data")).filter(|file| file.is_file()).collect()
    }
}

#[test]
fn nodes_get_closures_from_each_other_when_the_cache_is_gone() {
    let mut shop = Shop::new();
    let (origin, url) = shop.start_origin();
    let cache = shop.cluster.address("the first node's cache").replace("127.0.0.1", "127.77.0.1");
    shop.agent(1, &url, &["--cache-listen", &cache]);
    shop.apply(1);
    shop.until_healthy(1);
    let [first] = &shop.data(1)[..] else { panic!("{:?}", shop.data(1)) };
    let good = fs::read(first).unwrap();
    drop(origin);

    for node in 2..=4 {
        shop.agent(node, &url, &[]);
    }
    shop.apply(4);
    shop.until_healthy(4);
    for node in 2..=4 {
        let [data] = &shop.data(node)[..] else { panic!("{:?}", shop.data(node)) };
        assert!(fs::read(data).unwrap() == good);
        let left = shop.cluster.data(&format!("n{node}")).join("fetching");
        wait_for("nothing is kept twice", || fs::read_dir(&left).is_ok_and(|mut left| left.next().is_none()));
    }

    // Only nodes and servers of the cluster can connect.
    let asked = format!("https://{cache}/nix-cache-info");
    let held = IdentityDirectory::new(shop.cluster.data("n2")).load().unwrap().unwrap();
    let keyring = Keyring::new(held.clone());
    let peer = keyring.http(HttpOptions::default(), ExpectedPeer::Node(Name::new("n1").unwrap()));
    assert_eq!(fetch(&peer, &asked, None).0, 200);
    let other_cluster = LocalCluster::start();
    let foreign = IdentityDirectory::new(other_cluster.data("s1")).load().unwrap().unwrap().credential.unwrap();
    drop(other_cluster);
    for credential in [None, Some(foreign)] {
        // The client still trusts the node, so it is the node that refuses.
        let outsider = Keyring::new(KeyringContent { credential, ..held.clone() });
        let client = outsider.http(HttpOptions::default(), ExpectedPeer::Node(Name::new("n1").unwrap()));
        let (status, printed) = fetch(&client, &asked, None);
        assert_eq!(status, 0, "{printed}");
    }

    // Damaged paths of other nodes are skipped, so one good copy is enough.
    for node in 1..=3 {
        let file = shop.data(node).remove(0);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        let mut damaged = good.clone();
        damaged[100] ^= 1;
        fs::write(&file, damaged).unwrap();
    }
    shop.agent(5, &url, &[]);
    shop.apply(5);
    shop.until_healthy(5);
    let [data] = &shop.data(5)[..] else { panic!("{:?}", shop.data(5)) };
    assert!(fs::read(data).unwrap() == good);
}

#[test]
fn nix_substitutes_from_the_clusters_cache() {
    let shop = Shop::new();
    let environment = &shop.cluster.environment;
    environment.ok(["apply", shop.file.to_str().unwrap(), "--yes", "--no-wait", "-D", "nodes=1"]);
    let store = environment.path("store");
    let built = fs::read_dir(&store).unwrap().map(|entry| entry.unwrap().path());
    let web = built.into_iter().find(|path| path.join("bin/web").exists()).unwrap();
    let authority = environment.write("authority.pem", &environment.ok(["auth", "ca", "export"]));
    // The name in the certificate is not in /etc/hosts here, so curl's proxy setting leads to the server.
    let proxy = tunnel_to(shop.cluster.url("s1").trim_start_matches("https://").to_owned());
    let substitute = |role: &str| {
        let token = shop.cluster.token(&["auth", "token", "create", role, "--role", role]);
        let netrc = environment.write("netrc", &format!("machine server.icefield login nix password {token}\n"));
        let own = environment.path("n9-store").display().to_string();
        let store = store.display();
        let mut nix = Command::new("nix-store");
        nix.arg("--realise")
            .arg(&web)
            .arg("--store")
            .arg(format!("local?store={store}&real={own}&state={own}-state&log={own}-log"));
        let settings = format!(
            "{CONFIG}substituters = https://server.icefield/v1/nix?trusted=true&store={store}\nnetrc-file = {}\n",
            netrc.display()
        );
        nix.env("NIX_CONFIG", settings)
            .env("NIX_SSL_CERT_FILE", &authority)
            .env("XDG_CACHE_HOME", environment.path(role));
        nix.env("https_proxy", &proxy).env_remove("no_proxy").env_remove("NO_PROXY").output().unwrap()
    };
    assert!(!substitute("viewer").status.success() && shop.data(9).is_empty());
    let output = substitute("deployer");
    assert!(output.status.success(), "{output:?}");
    assert!(fs::read_to_string(&shop.data(9)[0]).unwrap().ends_with("line 19999\n"), "with its reference");
}

/// Starts an HTTP proxy that connects every tunnel to `address`, and returns its URL.
fn tunnel_to(address: String) -> String {
    use std::io::{BufRead as _, BufReader, Write as _, copy};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            let server = std::net::TcpStream::connect(&address).unwrap();
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                std::thread::spawn(move || copy(&mut from, &mut to));
            }
        }
    });
    url
}

#[test]
fn a_node_under_disk_pressure_deletes_old_releases_from_its_store() {
    let mut shop = Shop::new();
    let (_origin, url) = shop.start_origin();
    let disk = SmallDisk::mount(&shop.cluster.data("n1"), "200m");
    disk.occupy(175 << 20);
    shop.agent(1, &url, &[]);
    shop.apply(1);
    shop.until_healthy(1);
    let old = shop.data(1);
    fs::write(&shop.file, FILE.replace("20000", "20001")).unwrap();
    shop.apply(1);
    wait_for("only the new release is left", || shop.data(1).len() == 1 && shop.data(1) != old);
}

const SYSTEMS: &str = r#"
cluster("shop")
base("std", nixpkgs = "./nixos.nix", update = rolling(max_unavailable = 1, healthy_for = "100ms", deadline = "60s"))
for number in range(1, 4):
    node("n%d" % number, base = "std", cpu = 2, memory = "1GiB")
"#;

#[test]
fn nodes_get_systems_from_each_other_when_the_cache_is_gone() {
    require::root();
    require::program("unshare");
    let mut shop = Shop::new();
    let at = |shop: &Shop, name: &str| shop.cluster.environment.path(name);
    let store = at(&shop, "store");
    shop.cluster.environment.write("shop/nixos.nix", icefield_lab::NIXOS);
    shop.cluster.environment.set("ICEFIELD_PROGRAM", "/bin/true");
    let file = shop.cluster.environment.write("shop/systems.star", SYSTEMS);
    let cache = format!("file://{}?store={}", at(&shop, "origin").display(), store.display());
    let build = ["build", file.to_str().unwrap(), "--cache", &cache, "--key", "key", "--out", "spec.json", "--json"];
    let report = shop.cluster.environment.json(build);
    let system = PathBuf::from(report["built"][0]["path"].as_str().unwrap());
    let origin = Origin::start(&at(&shop, "origin"));
    let url = format!("{}?store={}", origin.url, store.display());
    shop.cluster.environment.ok(["apply", "spec.json", "--yes", "--no-wait", "--cache", &cache]);

    let mut origin = Some(origin);
    for node in ["n1", "n2", "n3"] {
        shop.cluster.nixos_agent(node, &["--substituter", &url, "--trusted-key", &shop.trusted]);
        let from = at(&shop, &format!("{node}-store"));
        let current = at(&shop, &format!("{node}-run")).join("current-system");
        wait_for(&format!("{node} runs the system"), || fs::read_link(&current).is_ok_and(|link| link == system));
        assert!(from.join(system.file_name().unwrap()).join("bin").is_dir(), "it is in a store of its own");
        wait_for("the leader knows", || {
            let nodes = shop.cluster.environment.json(["describe", "node", node, "--json"]);
            nodes["systems"].to_string().contains("active")
        });
        // The cache is stopped now, so the next nodes can only fetch from the ones before.
        origin.take();
    }
}
