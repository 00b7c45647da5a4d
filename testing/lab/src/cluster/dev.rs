use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Outcome, TestEnvironment};

/// A dev cluster in the background. It is stopped when this value is dropped.
pub struct DevCluster {
    /// The environment of its commands.
    pub environment: TestEnvironment,
    data: Option<PathBuf>,
}

impl DevCluster {
    /// Starts the cluster that `file` declares, and waits until all replicas are healthy.
    pub fn start(environment: &TestEnvironment, file: &Path, data: Option<&Path>) -> Self {
        // The default of a minute would be an assertion on speed.
        let mut arguments = vec!["dev".into(), file.as_os_str().to_owned(), "--detach".into(), "--timeout=5m".into()];
        if let Some(data) = data {
            arguments.extend(["--data".into(), data.as_os_str().to_owned()]);
        }
        let cluster = Self { environment: environment.clone(), data: data.map(Path::to_path_buf) };
        environment.ok(arguments);
        cluster
    }

    /// Returns a cluster that another command has started or is starting.
    pub fn running_already(environment: &TestEnvironment) -> Self {
        Self { environment: environment.clone(), data: None }
    }

    /// Like [`Self::running_already`], for a cluster with `--data`.
    pub fn with_data(environment: &TestEnvironment, data: PathBuf) -> Self {
        Self { environment: environment.clone(), data: Some(data) }
    }

    /// Stops the cluster and checks that none of its processes is left.
    pub fn stop(self) {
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
    pub fn processes(&self) -> Vec<String> {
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

    /// Returns the output of `status --json`.
    pub fn status(&self) -> Value {
        self.environment.json(["status", "--json"])
    }

    /// Waits until `condition` is true of the status, and returns the status.
    pub fn until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.environment.until(what, &["status", "--json"], condition)
    }

    /// Returns the cluster's data directory.
    pub fn directory(&self) -> PathBuf {
        self.data.clone().unwrap_or_else(|| {
            let dev = fs::read_dir(self.environment.path("home/dev")).unwrap();
            dev.flatten().map(|entry| entry.path()).find(|path| path.join("dev.json").exists()).unwrap()
        })
    }

    /// Reads `dev.json`, which lists the cluster's processes.
    pub fn running(&self) -> Value {
        serde_json::from_slice(&fs::read(self.directory().join("dev.json")).unwrap()).unwrap()
    }

    /// Returns the authorization header line with the cluster's token.
    pub fn authorization(&self) -> String {
        let token = fs::read_to_string(self.directory().join("token")).unwrap();
        format!("Authorization: Bearer {}\r\n", token.trim())
    }

    /// Sends a GET request to the first server, and returns the body if the request succeeds.
    pub fn get(&self, path: &str) -> Option<String> {
        let api = self.running()["servers"][0]["api"].as_str().unwrap().to_owned();
        let (code, body) = super::request_with(&format!("{api}{path}"), "GET", &self.authorization(), "");
        (code == 200).then_some(body)
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.environment.run(["events", "-n", "40"]).stdout);
        }
        self.end();
    }
}
