//! The commands of the Nix binary cache, as users run them.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use icefield_lab::require;

use crate::common::TestEnvironment;
use crate::common::secure::{SecureCluster, wait_for};

/// A cache server in a process of its own.
struct CacheServer {
    process: Child,
    address: String,
}

impl CacheServer {
    fn start(environment: &TestEnvironment, arguments: &[&str]) -> Self {
        let mut command = environment.command();
        command.args(["cache", "serve", "--listen", "127.0.0.1:0"]).args(arguments);
        Self::spawn(command)
    }

    /// Starts a command, and waits until it prints the address that it serves on.
    fn spawn(mut command: Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim().strip_prefix("serving on http://").expect("the cache did not start").to_owned();
        Self { process, address }
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Kills the server with SIGKILL.
    fn kill(mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Sends the beginning of a request, and leaves the connection open.
    fn begin(&self, head: &str, body: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.write_all(format!("{head}\r\n\r\n").as_bytes()).unwrap();
        stream.write_all(body).unwrap();
        stream
    }

    /// Requests a path, and returns the status of the response.
    fn status(&self, path: &str) -> u16 {
        let mut stream = self.begin(&format!("GET /{path} HTTP/1.1\r\nhost: x\r\nconnection: close"), b"");
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        String::from_utf8_lossy(&answer[9..12]).parse().unwrap()
    }
}

impl Drop for CacheServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Adds a file to a store in the test's directory with the real Nix. Returns its store path and the root of the store.
fn added(environment: &TestEnvironment, contents: &[u8]) -> (String, PathBuf) {
    require::program("nix");
    let root = environment.path("root");
    fs::write(environment.path("file"), contents).unwrap();
    let mut add = Command::new("nix-store");
    add.env("NIX_CONFIG", "substituters =\nbuild-users-group =").env("NIX_REMOTE", &root);
    let output = add.arg("--add").arg(environment.path("file")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    (String::from_utf8(output.stdout).unwrap().trim().to_owned(), root)
}

/// Returns bytes that do not compress.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 88_172_645_463_325_252_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..length.div_ceil(8)).flat_map(|_| next()).collect()
}

#[test]
fn a_full_disk_is_reported_and_leaves_no_partial_upload() {
    require::root();
    require::program("unshare");
    let environment = TestEnvironment::new();
    environment.write("tokens", "secret\n");
    fs::create_dir(environment.path("small")).unwrap();
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c"]).current_dir(environment.path("")).arg(format!(
        "mount -t tmpfs -o size=40m tmpfs small && exec {} cache serve --listen 127.0.0.1:0 --dir small --tokens tokens",
        env!("CARGO_BIN_EXE_icefield")
    ));
    let serving = CacheServer::spawn(command);
    let upload = |number: u32, length: usize, how: &str| {
        // The name is not the file's hash either, but the server can only notice that at the end.
        let url = format!("nar/{number:0>52}.nar");
        let body = nar(&noise(length));
        let head = format!("PUT /{url} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer secret\r\nconnection: close\r\n");
        let (head, body) = match how {
            "announced" => (format!("{head}content-length: {}", body.len()), body),
            _ => (format!("{head}transfer-encoding: chunked"), chunked(&body)),
        };
        let mut answer = String::new();
        serving.begin(&head, &body).read_to_string(&mut answer).unwrap();
        (answer[9..12].to_owned(), serving.status(&url))
    };
    assert_eq!(upload(1, 30 << 20, "announced"), ("507".into(), 404));
    // The size was not announced, so the disk fills while the file is written.
    assert_eq!(upload(2, 50 << 20, "in pieces"), ("507".into(), 404));
    // There is space again, so the upload is received completely and then refused because of its wrong name.
    assert_eq!(upload(3, 20 << 20, "announced"), ("422".into(), 404));
}

/// Returns the NAR of a file with these contents.
fn nar(contents: &[u8]) -> Vec<u8> {
    let mut nar = Vec::new();
    for text in [b"nix-archive-1".as_slice(), b"(", b"type", b"regular", b"contents", contents, b")"] {
        nar.extend_from_slice(&(text.len() as u64).to_le_bytes());
        nar.extend_from_slice(text);
        nar.resize(nar.len().next_multiple_of(8), 0);
    }
    nar
}

/// Applies HTTP chunked encoding to a body.
fn chunked(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for piece in body.chunks(100_000) {
        out.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
        out.extend_from_slice(piece);
        out.extend_from_slice(b"\r\n");
    }
    out.extend_from_slice(b"0\r\n\r\n");
    out
}

#[test]
fn a_key_is_generated_once_with_private_permissions() {
    use std::os::unix::fs::PermissionsExt;
    let environment = TestEnvironment::new();
    let public = environment.ok(["cache", "key", "generate", "shop-1", "--out", "key"]);
    assert!(public.starts_with("shop-1:"), "{public}");
    assert_eq!(environment.ok(["cache", "key", "public", "key"]), public);
    let mode = fs::metadata(environment.path("key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let again = environment.run(["cache", "key", "generate", "shop-1", "--out", "key"]);
    assert_eq!(again.code, Some(1));
    assert!(again.stderr.contains("already exists"), "{}", again.stderr);
    let strange = environment.run(["cache", "key", "generate", "a b", "--out", "other"]);
    assert!(strange.stderr.contains("no spaces in the name"), "{}", strange.stderr);
    assert!(!environment.path("other").exists());
}

#[test]
fn a_non_loopback_address_requires_tls() {
    let environment = TestEnvironment::new();
    let outcome = environment.run(["cache", "serve", "--dir", "cache", "--listen", "0.0.0.0:0"]);
    assert_eq!(outcome.code, Some(1));
    assert!(outcome.stderr.contains("needs TLS") && outcome.stderr.contains("--certificate"), "{}", outcome.stderr);
    let outcome = environment.run(["cache", "serve", "--dir", "cache", "--upstream", "http://127.0.0.1:1"]);
    assert!(outcome.stderr.contains("--trusted-key"), "{}", outcome.stderr);
}

#[test]
fn a_directory_is_filled_served_verified_and_cleaned_up() {
    let environment = TestEnvironment::new();
    let (path, root) = added(&environment, &noise(100_000));
    let root = root.to_str().unwrap();
    let public = environment.ok(["cache", "key", "generate", "shop-1", "--out", "key"]);
    let pushed =
        environment.json(["cache", "push", &path, "--to", "cache", "--store-root", root, "--key", "key", "--json"]);
    assert_eq!((pushed["sent"].as_array().unwrap().len(), pushed["already_present"].as_u64()), (1, Some(0)));
    let again = environment.ok(["cache", "push", &path, "--to", "cache", "--store-root", root, "--key", "key"]);
    assert_eq!(again, "0 paths sent (0 B), 1 already present\n");
    let serving = CacheServer::start(&environment, &["--dir", "cache"]);
    let info =
        environment.json(["cache", "info", &path, "--from", &serving.url(), "--trusted-key", public.trim(), "--json"]);
    assert_eq!((info["path"].as_str(), info["trusted"].as_bool()), (Some(path.as_str()), Some(true)));
    assert!(environment.ok(["cache", "info", "--from", "cache"]).starts_with("StoreDir: /nix/store\n"));
    let missing =
        environment.run(["cache", "info", &path.replace("/nix/store/", "/nix/store/0000"), "--from", "cache"]);
    assert_eq!(missing.code, Some(1));
    assert!(environment.ok(["cache", "verify", "--dir", "cache"]).starts_with("1 path ("));
    environment.write("roots", "/nix/store/nonsense\n");
    let wrong = environment.run(["cache", "gc", "--dir", "cache", "--keep-roots", "roots", "--older-than", "0s"]);
    assert!(wrong.code == Some(1) && wrong.stderr.contains("line 1"), "{}", wrong.stderr);
    environment.write("roots", &format!("{path}\n"));
    let kept =
        environment.json(["cache", "gc", "--dir", "cache", "--keep-roots", "roots", "--older-than", "0s", "--json"]);
    assert_eq!((kept["kept"].as_u64(), kept["removed"].as_array().unwrap().len()), (Some(1), 0));
    let nar = environment.path("cache").join(info["url"].as_str().unwrap());
    let mut bytes = fs::read(&nar).unwrap();
    bytes[5_000] ^= 1;
    fs::write(&nar, bytes).unwrap();
    let bad = environment.run(["cache", "verify", "--dir", "cache", "--repair"]);
    assert_eq!(bad.code, Some(1));
    assert!(bad.stdout.contains(info["url"].as_str().unwrap()) && bad.stdout.contains(".quarantine"), "{}", bad.stdout);
    let hash = &path["/nix/store/".len()..][..32];
    assert_eq!(serving.status(&format!("{hash}.narinfo")), 404);
    environment.ok(["cache", "push", &path, "--to", "cache", "--store-root", root, "--key", "key"]);
    assert_eq!(serving.status(&format!("{hash}.narinfo")), 200);
    environment.write("roots", "");
    environment.ok(["cache", "gc", "--dir", "cache", "--keep-roots", "roots", "--older-than", "0s"]);
    assert_eq!(serving.status(&format!("{hash}.narinfo")), 404);
    assert_eq!(fs::read_dir(environment.path("cache/nar")).unwrap().count(), 0);
}

#[test]
fn a_crash_during_an_upload_exposes_no_partial_data() {
    let environment = TestEnvironment::new();
    let (path, root) = added(&environment, &noise(4 << 20));
    let root = root.to_str().unwrap();
    environment.write("tokens", "secret\n");
    // Creates the files to upload.
    environment.ok(["cache", "push", &path, "--to", "ready", "--store-root", root]);
    let hash = &path["/nix/store/".len()..][..32];
    let narinfo = fs::read_to_string(environment.path("ready").join(format!("{hash}.narinfo"))).unwrap();
    let url = narinfo.lines().find_map(|line| line.strip_prefix("URL: ")).unwrap();
    let nar = fs::read(environment.path("ready").join(url)).unwrap();
    let files = |directory: &Path| fs::read_dir(directory).map_or(0, Iterator::count);
    let head = |name: &str, length: usize| {
        format!("PUT /{name} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer secret\r\ncontent-length: {length}")
    };
    let cache = environment.path("cache");
    for kept in [1, nar.len() / 2, nar.len() - 1] {
        let serving = CacheServer::start(&environment, &["--dir", "cache", "--tokens", "tokens"]);
        let _open = serving.begin(&head(url, nar.len()), &nar[..kept]);
        wait_for("the server to begin writing", || files(&cache.join(".incoming")) >= 2);
        serving.kill();
        assert_eq!(files(&cache.join("nar")), 0);
        let serving = CacheServer::start(&environment, &["--dir", "cache", "--tokens", "tokens"]);
        assert_eq!(files(&cache.join(".incoming")), 1, "what was left is swept");
        assert_eq!((serving.status(url), serving.status(&format!("{hash}.narinfo"))), (404, 404));
    }
    // A NAR that was uploaded completely survives a restart, and its narinfo can follow.
    let serving = CacheServer::start(&environment, &["--dir", "cache", "--tokens", "tokens"]);
    let mut answer = [0; 12];
    serving.begin(&head(url, nar.len()), &nar).read_exact(&mut answer).unwrap();
    assert_eq!(&answer[9..], b"200");
    serving.kill();
    let serving = CacheServer::start(&environment, &["--dir", "cache", "--tokens", "tokens"]);
    assert_eq!(serving.status(url), 404);
    let name = format!("{hash}.narinfo");
    serving.begin(&head(&name, narinfo.len()), narinfo.as_bytes()).read_exact(&mut answer).unwrap();
    assert_eq!(&answer[9..], b"200");
    assert_eq!((serving.status(url), serving.status(&name)), (200, 200));
    assert_eq!(environment.run(["cache", "verify", "--dir", "cache"]).code, Some(0));
    let second = environment.run(["cache", "serve", "--listen", "127.0.0.1:0", "--dir", "cache", "--tokens", "tokens"]);
    assert!(
        second.code == Some(1)
            && second.stderr.contains("one `icefield cache serve` can write to a directory at a time"),
        "{}",
        second.stderr
    );
}

#[test]
fn a_cache_with_the_identity_of_a_node_survives_a_ca_rotation() {
    require::program("curl");
    let mut cluster = SecureCluster::start();
    cluster.join(&["n1"]);
    let address = cluster.address("cache");
    let data = cluster.data("n1");
    let directory = cluster.environment.path("cache");
    let arguments = [
        "cache",
        "serve",
        "--listen",
        &address,
        "--dir",
        directory.to_str().unwrap(),
        "--identity",
        data.to_str().unwrap(),
    ];
    cluster.spawn("cache", arguments.map(Into::into).into());
    let accepts_the_node = || {
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--insecure", "--cert"]).arg(data.join("identity.pem"));
        curl.arg(format!("https://{address}/nix-cache-info")).output().unwrap().status.success()
    };
    wait_for("the cache", accepts_the_node);
    cluster.environment.ok(["auth", "ca", "rotate", "--spread", "0s"]);
    wait_for("the rotation", || cluster.environment.json(["auth", "ca", "status", "--json"])["phase"].is_null());
    wait_for("the cache to trust the new CA", accepts_the_node);
}
