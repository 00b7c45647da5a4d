//! Helpers that the tests of the binary share: a separate home directory, the command as users type it, and real clusters.

pub(crate) mod capture;
pub(crate) mod conformance;
pub(crate) mod connections;
pub(crate) mod git;
pub(crate) mod log_server;
pub(crate) mod secure;

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

/// The timeout for waits in tests. It is generous, for slow machines.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A Nix package with the machine's static `busybox`, under the names of all its programs.
pub(crate) const BUSYBOX_PACKAGE: &str = r#"derivation {
  name = "busybox";
  system = builtins.currentSystem;
  builder = "/bin/sh";
  args = [ "-c" "PATH=/usr/bin:/bin; mkdir -p $out/bin && cp /bin/busybox $out/bin && $out/bin/busybox --install -s $out/bin" ];
}"#;

/// Returns the data directory of the volume of `owner`, such as `db/0`, in an agent's directory; `None` if it has none.
pub(crate) fn volume_data(agent: &Path, owner: &str) -> Option<PathBuf> {
    let owner = serde_json::to_value(owner.parse::<icefield_api::VolumeOwner>().unwrap()).unwrap();
    let mut volumes = fs::read_dir(agent.join("volumes")).ok()?.map(|entry| entry.unwrap().path());
    let metadata = |volume: &PathBuf| serde_json::from_slice::<Value>(&fs::read(volume.join("volume.json")).ok()?).ok();
    volumes
        .find(|volume| metadata(volume).is_some_and(|metadata| metadata["owner"] == owner))
        .map(|volume| volume.join("data"))
}

/// A home and a work directory for one test.
pub(crate) struct TestEnvironment {
    directory: TempDir,
    variables: Vec<(String, String)>,
}

/// The output and the exit code of a command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl TestEnvironment {
    /// Creates the directories.
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        // An agent that runs as root starts services as other users, who must be able to reach their directories.
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o711)).unwrap();
        Self { directory, variables: Vec::new() }
    }

    /// Sets an environment variable for all commands.
    pub(crate) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.variables.push((name.to_owned(), value.into()));
    }

    /// Points all commands at a Nix store in the work directory. A login in that directory needs `--impure`.
    pub(crate) fn use_own_store(&mut self) {
        let at = |name: &str| self.path(name).display().to_string();
        let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
        self.set("ICEFIELD_NIX_STORE", store);
        // The real binary is too large to copy into each store.
        self.set("ICEFIELD_PROGRAM", "/bin/true");
        self.set("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstitute = false\n");
    }

    /// Returns a path in the work directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a file in the work directory.
    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    /// Copies the files of an example to `directory` in the work directory.
    pub(crate) fn copy_example(&self, name: &str, directory: &str) {
        output(Command::new("cp").arg("-rT").arg(example(name)).arg(self.path(directory)));
    }

    /// Returns an `icefield` command that uses this environment's home directory and ignores the developer's settings.
    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_icefield"));
        command
            .env("ICEFIELD_HOME", self.path("home"))
            .env_remove("ICEFIELD_SERVER")
            .env_remove("ICEFIELD_TOKEN")
            .env_remove("ICEFIELD_JOIN_TOKEN")
            .env_remove("AWS_ACCESS_KEY_ID")
            .env("NO_COLOR", "1")
            // This machine's own chrony would change what events and logs show.
            .env("ICEFIELD_CHRONY", "127.0.0.1:9")
            // Each agent would start a container, and a virtual machine.
            .env("ICEFIELD_NO_DRIVER_CHECKS", "true")
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .current_dir(self.directory.path());
        command
    }

    /// Runs `icefield` with these arguments.
    pub(crate) fn run<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Outcome {
        self.command().args(arguments).output().unwrap().into()
    }

    /// Runs `icefield`, expects success and returns its output.
    pub(crate) fn ok<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> String {
        let outcome = self.run(arguments);
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        outcome.stdout
    }

    /// Runs `icefield`, expects success and parses its output as JSON.
    pub(crate) fn json<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Value {
        let text = self.ok(arguments);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }
}

/// Sleeps between two polls of a wait that began at `start`. Most polls start a process, and must leave the CPUs to the cluster.
fn back_off(start: Instant) {
    std::thread::sleep((start.elapsed() / 4).clamp(Duration::from_millis(50), Duration::from_millis(300)));
}

/// Returns the path of a file or directory in `examples`.
pub(crate) fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples").join(name)
}

/// A dev cluster in the background. It is stopped when this value is dropped.
pub(crate) struct DevCluster<'a> {
    pub(crate) environment: &'a TestEnvironment,
    data: Option<PathBuf>,
}

impl<'a> DevCluster<'a> {
    /// Starts the cluster that `file` declares, and waits until all replicas are healthy.
    pub(crate) fn start(environment: &'a TestEnvironment, file: &Path, data: Option<&Path>) -> Self {
        // The default of a minute would be an assertion on speed.
        let mut arguments = vec!["dev".into(), file.as_os_str().to_owned(), "--detach".into(), "--timeout=5m".into()];
        if let Some(data) = data {
            arguments.extend(["--data".into(), data.as_os_str().to_owned()]);
        }
        let cluster = Self { environment, data: data.map(Path::to_path_buf) };
        environment.ok(arguments);
        cluster
    }

    /// Returns a cluster that another command has started or is starting.
    pub(crate) fn running_already(environment: &'a TestEnvironment) -> Self {
        Self { environment, data: None }
    }

    /// Like [`Self::running_already`], for a cluster with `--data`.
    pub(crate) fn with_data(environment: &'a TestEnvironment, data: PathBuf) -> Self {
        Self { environment, data: Some(data) }
    }

    /// Stops the cluster and checks that none of its processes is left.
    pub(crate) fn stop(self) {
        let outcome = self.end();
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
        let left = self.processes();
        assert!(left.is_empty(), "processes are left: {left:?}");
    }

    fn end(&self) -> Outcome {
        let mut arguments = vec!["dev".into(), "--stop".into()];
        if let Some(data) = &self.data {
            arguments.extend(["--data".into(), data.as_os_str().to_owned()]);
        }
        self.environment.run::<std::ffi::OsString>(arguments)
    }

    /// Returns the command lines of all processes that belong to this environment.
    pub(crate) fn processes(&self) -> Vec<String> {
        let directory = self.environment.path("").to_string_lossy().trim_end_matches('/').to_owned();
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let read = |name: &str| fs::read(entry.path().join(name)).unwrap_or_default();
            let environment = String::from_utf8_lossy(&read("environ")).into_owned();
            let command = String::from_utf8_lossy(&read("cmdline")).replace('\0', " ");
            let own = entry.file_name().to_string_lossy() == std::process::id().to_string();
            if !own && !command.is_empty() && (environment.contains(&directory) || command.contains(&directory)) {
                found.push(command);
            }
        }
        found
    }

    pub(crate) fn status(&self) -> Value {
        self.environment.json(["status", "--json"])
    }

    /// Waits until `condition` is true of the status, and returns the status.
    pub(crate) fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        let mut last = Value::Null;
        while start.elapsed() < WAIT_TIMEOUT {
            let outcome = self.environment.run(["status", "--json"]);
            if outcome.code == Some(0) {
                last = serde_json::from_str(&outcome.stdout).unwrap();
                if condition(&last) {
                    return last;
                }
            }
            back_off(start);
        }
        panic!("waited in vain until {what}: {last:#}");
    }

    /// Returns the cluster's data directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.data.clone().unwrap_or_else(|| {
            let dev = fs::read_dir(self.environment.path("home/dev")).unwrap();
            dev.flatten().map(|entry| entry.path()).find(|path| path.join("dev.json").exists()).unwrap()
        })
    }

    /// Reads `dev.json`, which lists the cluster's processes.
    pub(crate) fn running(&self) -> Value {
        serde_json::from_slice(&fs::read(self.directory().join("dev.json")).unwrap()).unwrap()
    }

    /// Returns the authorization header line with the cluster's token.
    pub(crate) fn authorization(&self) -> String {
        let token = fs::read_to_string(self.directory().join("token")).unwrap();
        format!("Authorization: Bearer {}\r\n", token.trim())
    }

    /// Sends a GET request to the first server, and returns the body if the request succeeds.
    pub(crate) fn get(&self, path: &str) -> Option<String> {
        let api = self.running()["servers"][0]["api"].as_str().unwrap().to_owned();
        let (code, body) = request_with(&format!("{api}{path}"), "GET", &self.authorization(), "");
        (code == 200).then_some(body)
    }
}

impl Drop for DevCluster<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.environment.run(["events", "-n", "40"]).stdout);
        }
        self.end();
    }
}

/// True if every service has all its replicas healthy.
pub(crate) fn all_healthy(status: &Value) -> bool {
    let services = status["services"].as_array().unwrap();
    !services.is_empty() && services.iter().all(|service| service["healthy"] == service["desired"])
}

/// Returns the status of one service.
pub(crate) fn service<'a>(status: &'a Value, name: &str) -> &'a Value {
    status["services"].as_array().unwrap().iter().find(|service| service["name"] == name).unwrap()
}

/// Returns the replicas of all services.
pub(crate) fn replicas(status: &Value) -> Vec<&Value> {
    status["services"].as_array().unwrap().iter().flat_map(|service| service["replicas"].as_array().unwrap()).collect()
}

/// Kills a process with SIGKILL.
pub(crate) fn kill(pid: &Value) {
    let pid = pid.as_u64().unwrap_or_else(|| panic!("no process: {pid}")).to_string();
    assert!(Command::new("kill").args(["-9", &pid]).status().unwrap().success());
}

/// Sends a GET request, and returns the body if the request succeeds.
pub(crate) fn get(url: &str) -> Option<String> {
    let (code, body) = request(url, "GET", "");
    (code == 200).then_some(body)
}

/// Sends a request over a new connection, and returns the status and the body of the response.
pub(crate) fn request(url: &str, method: &str, body: &str) -> (u16, String) {
    request_with(url, method, "", body)
}

/// Like [`request`], with additional header lines.
pub(crate) fn request_with(url: &str, method: &str, more: &str, body: &str) -> (u16, String) {
    use std::io::{Read, Write};
    let rest = url.strip_prefix("http://").unwrap();
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    // As in browsers and curl, the subdomains of localhost need no DNS.
    let address =
        host.split_once(".localhost:").map_or_else(|| host.to_owned(), |(_, port)| format!("127.0.0.1:{port}"));
    let Ok(mut stream) = std::net::TcpStream::connect(address) else { return (0, String::new()) };
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let head = format!(
        "{method} /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\n{more}Content-Length: {}\r\n\r\n",
        body.len()
    );
    if stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes())).is_err() {
        return (0, String::new());
    }
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    (code, answer.split_once("\r\n\r\n").map_or(String::new(), |(_, body)| body.to_owned()))
}

/// Runs a command, expects success, and returns its output.
pub(crate) fn output(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{command:?}: {out}{errors}");
    out
}

/// Asserts that `text` contains each of `parts`.
#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

/// Returns a JSON string, or `""` for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
