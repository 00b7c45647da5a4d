//! Container images that are made on the spot, and a real registry for them. Needs a static `/bin/busybox` and the
//! program `docker-registry`. Every function panics if it fails.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};
use tar::{Builder, EntryType, Header};
use tempfile::TempDir;

use crate::busybox::{BUSYBOX, applets};
use crate::reserve_port;

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const PASSWD: &str =
    "root:x:0:0:root:/:/bin/sh\nweb:x:33:33:web:/tmp:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n";
const GROUP: &str = "root:x:0:\nweb:x:33:\nnobody:x:65534:\n";
/// The user `ada` with the bcrypt hash of `secret`.
const HTPASSWD: &str = "ada:$2b$04$MWoBeSm22EPlyLRxydbEtOpSFhQ5kMx2MK3pFf4zttOkAZgr2F13C\n";
/// `ada:secret` in Base64.
const LOGIN: &str = "YWRhOnNlY3JldA==";

/// An OCI image for linux/amd64. The same calls give the same bytes.
#[derive(Clone)]
pub struct TestImage {
    /// Path, content and mode of each file of the second layer.
    files: Vec<(String, String, u32)>,
    further_layers: Vec<Vec<u8>>,
    settings: Map<String, Value>,
}

impl TestImage {
    /// Starts an image with BusyBox in `/bin`, `/tmp`, and the users and groups `root`, `web` (33) and `nobody` (65534).
    pub fn busybox() -> Self {
        Self { files: Vec::new(), further_layers: Vec::new(), settings: Map::new() }
    }

    /// Adds a file to the second layer.
    pub fn file(mut self, path: &str, content: &str, mode: u32) -> Self {
        self.files.push((path.trim_start_matches('/').to_owned(), content.to_owned(), mode));
        self
    }

    /// Adds a layer with a program of this machine and its shared libraries, under the same paths.
    pub fn program(self, name: &str) -> Self {
        let program = crate::require::program(name);
        let libraries = Command::new("ldd").arg(&program).output().expect("cannot run ldd");
        let libraries = String::from_utf8_lossy(&libraries.stdout);
        let mut tar = Builder::new(Vec::new());
        for path in libraries.split_whitespace().chain(program.to_str()).filter(|word| word.starts_with('/')) {
            append(&mut tar, EntryType::Regular, &path[1..], &fs::read(path).expect("cannot read a program"), 0o755);
        }
        self.layer(tar.into_inner().expect("a tar in memory"))
    }

    /// Adds a plain tar as the topmost layer, without checking it.
    pub fn layer(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.further_layers.push(bytes.into());
        self
    }

    /// Sets a field of the configuration's `config` object, such as `Cmd`.
    pub fn set(mut self, key: &str, value: Value) -> Self {
        self.settings.insert(key.to_owned(), value);
        self
    }

    /// Returns the image's configuration as JSON.
    pub fn config(&self) -> Vec<u8> {
        self.parts().config
    }

    /// Returns the layers as plain tars, the lowest first.
    pub fn layers(&self) -> Vec<Vec<u8>> {
        let mut layers = vec![busybox_layer()];
        if !self.files.is_empty() {
            let mut tar = Builder::new(Vec::new());
            for (path, content, mode) in &self.files {
                append(&mut tar, EntryType::Regular, path, content.as_bytes(), *mode);
            }
            layers.push(tar.into_inner().expect("a tar in memory"));
        }
        layers.extend(self.further_layers.iter().cloned());
        layers
    }

    /// Returns the image's manifest as JSON.
    pub fn manifest(&self) -> Vec<u8> {
        self.parts().manifest
    }

    /// Writes the image as an OCI archive.
    pub fn write_archive(&self, path: &Path) {
        let parts = self.parts();
        let index = json!({"schemaVersion": 2, "manifests": [descriptor(MANIFEST_TYPE, &parts.manifest)]});
        let mut tar = Builder::new(Vec::new());
        append(&mut tar, EntryType::Regular, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#, 0o644);
        append(&mut tar, EntryType::Regular, "index.json", index.to_string().as_bytes(), 0o644);
        for directory in ["blobs/", "blobs/sha256/"] {
            append(&mut tar, EntryType::Directory, directory, b"", 0o755);
        }
        for blob in parts.layers.iter().chain([&parts.config, &parts.manifest]) {
            append(&mut tar, EntryType::Regular, &format!("blobs/{}", digest(blob).replace(':', "/")), blob, 0o644);
        }
        fs::write(path, tar.into_inner().expect("a tar in memory")).expect("cannot write the image's archive");
    }

    fn parts(&self) -> Parts {
        let layers = self.layers();
        let descriptors: Vec<_> =
            layers.iter().map(|layer| descriptor("application/vnd.oci.image.layer.v1.tar", layer)).collect();
        let diff_ids: Vec<_> = descriptors.iter().map(|descriptor| &descriptor["digest"]).collect();
        let config = json!({
            "created": "1970-01-01T00:00:00Z",
            "architecture": "amd64",
            "os": "linux",
            "config": self.settings,
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
            // Podman builds only on images with an entry for each layer.
            "history": vec![json!({"created": "1970-01-01T00:00:00Z", "created_by": "a test"}); layers.len()],
        });
        let config = config.to_string().into_bytes();
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
            "layers": descriptors,
        });
        Parts { layers, config, manifest: manifest.to_string().into_bytes() }
    }
}

/// The blobs of an image.
struct Parts {
    layers: Vec<Vec<u8>>,
    config: Vec<u8>,
    manifest: Vec<u8>,
}

fn busybox_layer() -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for (directory, mode) in [("bin/", 0o755), ("etc/", 0o755), ("tmp/", 0o1777)] {
        append(&mut tar, EntryType::Directory, directory, b"", mode);
    }
    append(&mut tar, EntryType::Regular, "bin/busybox", &fs::read(BUSYBOX).expect("install busybox-static"), 0o755);
    for applet in applets() {
        let mut link = header(EntryType::Symlink, 0, 0o777);
        tar.append_link(&mut link, format!("bin/{applet}"), "busybox").expect("a tar in memory");
    }
    append(&mut tar, EntryType::Regular, "etc/passwd", PASSWD.as_bytes(), 0o644);
    append(&mut tar, EntryType::Regular, "etc/group", GROUP.as_bytes(), 0o644);
    tar.into_inner().expect("a tar in memory")
}

fn header(kind: EntryType, size: usize, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size as u64);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn append(tar: &mut Builder<Vec<u8>>, kind: EntryType, path: &str, content: &[u8], mode: u32) {
    tar.append_data(&mut header(kind, content.len(), mode), path, content)
        .unwrap_or_else(|error| panic!("cannot put {path} into a tar: {error}"));
}

fn digest(blob: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, blob);
    let hex: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

fn descriptor(media_type: &str, blob: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": digest(blob), "size": blob.len()})
}

/// A registry that serves plain HTTP on a loopback port until it is dropped.
pub struct TestRegistry {
    process: Child,
    address: SocketAddr,
    directory: TempDir,
}

impl TestRegistry {
    /// Starts an empty registry that is open to everybody.
    pub fn start() -> Self {
        Self::start_with(false)
    }

    /// Starts an empty registry that serves only the user `ada` with the password `secret`. [`Self::push`] logs in.
    pub fn start_with_login() -> Self {
        Self::start_with(true)
    }

    fn start_with(needs_login: bool) -> Self {
        let directory = TempDir::new().expect("cannot make a temporary directory");
        let path = |name: &str| directory.path().join(name);
        let address = reserve_port().expect("no port is free");
        let mut config = json!({
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": path("data")}, "delete": {"enabled": true}},
            "http": {"addr": address.to_string(), "relativeurls": true},
        });
        if needs_login {
            fs::write(path("htpasswd"), HTPASSWD).expect("cannot write the registry's users");
            config["auth"] = json!({"htpasswd": {"realm": "test", "path": path("htpasswd")}});
        }
        fs::write(path("config.yml"), config.to_string()).expect("cannot write the registry's configuration");
        let log = fs::File::create(path("log")).expect("cannot create the registry's log");
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(path("config.yml"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("no file descriptor is left"))
            .stderr(log)
            .spawn()
            .expect("install docker-registry");
        let mut registry = Self { process, address, directory };
        let deadline = Instant::now() + Duration::from_secs(60);
        while TcpStream::connect(address).is_err() {
            if Instant::now() > deadline || !matches!(registry.process.try_wait(), Ok(None)) {
                let log = fs::read_to_string(registry.directory().join("log")).unwrap_or_default();
                panic!("the registry does not listen:\n{log}");
            }
            sleep(Duration::from_millis(10));
        }
        registry
    }

    /// Returns `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns the directory with the registry's storage (`data`) and its log of requests (`log`).
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Stores an image and returns its manifest's digest. Podman looks for `busybox` in the repository `library/busybox`.
    pub fn push(&self, repository: &str, tag: &str, image: &TestImage) -> String {
        let parts = image.parts();
        for blob in parts.layers.iter().chain([&parts.config]) {
            let answer = self.request("POST", &format!("/v2/{repository}/blobs/uploads/"), "text/plain", b"");
            let upload = answer.lines().find_map(|line| line.strip_prefix("Location: ")).expect("an upload's address");
            self.request("PUT", &format!("{upload}&digest={}", digest(blob)), "application/octet-stream", blob);
        }
        self.request("PUT", &format!("/v2/{repository}/manifests/{tag}"), MANIFEST_TYPE, &parts.manifest);
        digest(&parts.manifest)
    }

    /// Returns variables that give Podman a storage in [`Self::directory`], and this registry in the place of `docker.io`.
    pub fn podman_environment(&self) -> Vec<(String, String)> {
        let address = self.address;
        let directory = self.directory().display();
        let registries = format!(
            "unqualified-search-registries = ['docker.io']\n\
             [[registry]]\nprefix = 'docker.io'\nlocation = '{address}'\ninsecure = true\n\
             [[registry]]\nlocation = '{address}'\ninsecure = true\n"
        );
        // The driver `vfs` leaves no mounts behind.
        let storage =
            format!("[storage]\ndriver = 'vfs'\ngraphroot = '{directory}/graph'\nrunroot = '{directory}/run'\n");
        let variable = |name: &str, file: &str, content: String| {
            let path = format!("{directory}/{file}");
            fs::write(&path, content).expect("cannot write Podman's configuration");
            (name.to_owned(), path)
        };
        vec![
            variable("CONTAINERS_REGISTRIES_CONF", "registries.conf", registries),
            variable("CONTAINERS_STORAGE_CONF", "storage.conf", storage),
        ]
    }

    /// Returns the whole response, which must report success.
    fn request(&self, method: &str, path: &str, content_type: &str, body: &[u8]) -> String {
        let exchange = || -> io::Result<String> {
            let mut stream = TcpStream::connect(self.address)?;
            let head = format!(
                "{method} {path} HTTP/1.1\r\nHost: {}\r\nAuthorization: Basic {LOGIN}\r\nConnection: close\r\n\
                 Content-Type: {content_type}\r\nContent-Length: {}\r\n\r\n",
                self.address,
                body.len()
            );
            stream.write_all(&[head.as_bytes(), body].concat())?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Ok(answer)
        };
        let answer = exchange().unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        assert!(answer.starts_with("HTTP/1.1 20"), "{method} {path}: {answer}");
        answer
    }
}

impl Drop for TestRegistry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
