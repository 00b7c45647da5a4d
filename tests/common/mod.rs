//! Helpers that the tests of the binary share: a separate home directory, the command as users type it, and real clusters.

pub(crate) mod capture;
pub(crate) mod conformance;
pub(crate) mod connections;
pub(crate) mod git;
pub(crate) mod log_server;
pub(crate) mod secure;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) use icefield_lab::cluster::{DevCluster, Outcome, TestEnvironment, WAIT_TIMEOUT, example, request_with};
use serde_json::Value;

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

/// Returns a copy of examples/shop that can be compiled for nodes without agents, which get no packages.
pub(crate) fn shop_without_packages(environment: &TestEnvironment) -> PathBuf {
    environment.copy_example("shop", "shop-source");
    let library = fs::read_to_string(environment.path("shop-source/lib.star")).unwrap();
    environment.write("shop-source/lib.star", &library.replace(", package = directory(\".\")", ""));
    environment.path("shop-source")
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
