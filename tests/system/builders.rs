//! Nodes of the cluster build for the caller of `icefield`, over a real SSH server and with a store of their own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use icefield_lab::require;

use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT};

/// A configuration of Nix without build users, sandbox and network.
const NIX: &str = "sandbox = false\nbuild-users-group =\nsubstitute = false\n";

/// A remote builder: an SSH server with its own key. For its processes, another directory is mounted over the caller's store.
struct Builder {
    server: Child,
    directory: PathBuf,
    key: PathBuf,
    port: u16,
}

impl Builder {
    /// Starts one on `address`.
    fn start(environment: &TestEnvironment, address: &str) -> Self {
        require::root();
        let directory = environment.path("builder");
        let at = |name: &str| directory.join(name);
        for name in ["store", "state", "log"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        fs::create_dir_all(environment.path("store")).unwrap();
        for key in ["host", "user"] {
            let mut keygen = Command::new("ssh-keygen");
            keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(at(key));
            assert!(keygen.status().unwrap().success());
        }
        let port = icefield_lab::reserve_port().unwrap().port();
        let store = environment.path("store");
        let settings = format!(
            "store = local?store={}&state={}&log={}\n{NIX}",
            store.display(),
            at("state").display(),
            at("log").display()
        );
        environment.write("builder/nix.conf", &settings);
        let config = format!(
            "ListenAddress {address}:{port}\nHostKey {host}\nAuthorizedKeysFile {user}.pub\nStrictModes no\nUsePAM no\n\
             PermitRootLogin yes\nPasswordAuthentication no\nPidFile none\nSetEnv NIX_USER_CONF_FILES={conf}\n",
            host = at("host").display(),
            user = at("user").display(),
            conf = at("nix.conf").display(),
        );
        let config = environment.write("builder/sshd_config", &config);
        let mount = |script: &str| {
            let mut command = Command::new("unshare");
            command.args(["--mount", "--propagation", "private", "sh", "-c", script, "sh"]);
            command.arg(at("store")).arg(&store).arg(&config).stdin(Stdio::null()).stdout(Stdio::null());
            command
        };
        assert!(mount("mount --bind \"$1\" \"$2\"").status().unwrap().success(), "cannot bind-mount");
        // sshd must be called by its absolute path, and needs this directory.
        fs::create_dir_all("/run/sshd").unwrap();
        let log = fs::File::create(at("sshd.log")).unwrap();
        let mut server = mount("mount --bind \"$1\" \"$2\" && exec \"$(command -v sshd)\" -D -e -f \"$3\"");
        let server = server.stderr(log).spawn().unwrap();
        let builder = Self { server, key: at("user"), directory, port };
        let start = std::time::Instant::now();
        while std::net::TcpStream::connect((address, port)).is_err() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no answer: {}", builder.log());
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        builder
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.join("sshd.log")).unwrap_or_default()
    }

    /// Returns the options that `nix` must pass to SSH.
    fn options(&self) -> String {
        let ask = "-oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oBatchMode=yes -oLogLevel=ERROR";
        format!("-p {} -i {} -oIdentitiesOnly=yes {ask}", self.port, self.key.display())
    }

    /// True if its store has the path.
    fn has(&self, path: &str) -> bool {
        self.directory.join("store").join(Path::new(path).file_name().unwrap()).exists()
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

#[test]
fn nodes_with_a_label_build() {
    require::root();
    require::programs(&["nix", "sshd"]);
    let mut environment = TestEnvironment::new();
    let cluster_file = environment.write(
        "cluster.star",
        "cluster(\"shop\")\n\
         node(\"node-a\", cpu = 2, memory = \"1GiB\", labels = {\"role\": \"builder\"})\n\
         node(\"node-b\", cpu = 2, memory = \"1GiB\")\n\
         service(\"idle\", run = exec([\"sleep\", \"1000\"]), cpu = \"10m\", memory = \"8MiB\")\n",
    );
    environment.copy_example("nix", "shop");
    let at = |name: &str| environment.path(name).display().to_string();
    let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
    let shop = at("shop");
    environment.set("ICEFIELD_NIX_STORE", store);
    environment.set("NIX_CONFIG", NIX);

    let cluster = DevCluster::start(&environment, &cluster_file, None);
    let status = cluster.status();
    let node = status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "node-a").unwrap();
    let address = node["address"].as_str().unwrap().to_owned();
    let builder = Builder::start(&environment, &address);
    let build = |label: &str| {
        let mut command = environment.command();
        command.args(["build", &shop, "--json", "--builders", label]).env("NIX_SSHOPTS", builder.options());
        command.output().unwrap()
    };
    let output = build("role=builder");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{printed}\n{}", builder.log());
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let built = report["built"].as_array().unwrap();
    assert_eq!(built.len(), 2);
    for one in built {
        let path = one["path"].as_str().unwrap();
        assert!(builder.has(path), "it was built there: {path}\n{printed}\n{}", builder.log());
        assert!(Path::new(path).join("bin").read_dir().unwrap().next().is_some(), "it was brought here: {path}");
    }
    assert!(builder.directory.join("log").read_dir().unwrap().next().is_some(), "its Nix has the logs");

    // If the login fails, nothing is built, and the error says so.
    fs::remove_file(builder.directory.join("user.pub")).unwrap();
    let web = environment.path("shop/web/bin/web");
    fs::write(&web, fs::read_to_string(&web).unwrap() + "# changed\n").unwrap();
    let output = build("role=builder");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && printed.contains("could not be built"), "{printed}");
    assert!(printed.contains("Permission denied") || printed.contains("cannot connect"), "{printed}");
    let output = build("role=none");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("no ready node has the label role=none"), "{printed}");
    drop(builder);
    cluster.stop();
}
