use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use icefield_lab::reserve_port;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ApiClient;

const ADMIN: &str = "admin-token";

/// etcd and an API server on loopback, and any other components started later. All are killed on drop.
#[derive(Debug)]
pub struct ControlPlane {
    processes: Vec<Child>,
    directory: TempDir,
    url: String,
    /// A client with all permissions.
    pub admin: ApiClient,
}

impl ControlPlane {
    /// Starts etcd and the API server, and waits until they answer.
    pub fn start() -> Self {
        let [client, peer, api] = [(); 3].map(|()| reserve_port().unwrap());
        let directory = tempfile::tempdir().unwrap();
        let url = format!("https://{api}");
        fs::write(directory.path().join("tokens"), format!("{ADMIN},admin,1,system:masters\n")).unwrap();
        let mut plane = Self { processes: Vec::new(), directory, admin: ApiClient::new(&url, ADMIN), url };
        plane.run(&format!(
            "etcd --data-dir=etcd --unsafe-no-fsync --listen-client-urls=http://{client} --advertise-client-urls=http://{client} \
             --listen-peer-urls=http://{peer}"
        ));
        // The server generates apiserver.key before it reads it as the token signing key. Simulated nodes send no heartbeats, so nothing
        // may depend on those.
        plane.run(&format!(
            "kube-apiserver --etcd-servers=http://{client} --bind-address=127.0.0.1 --secure-port={} --cert-dir=. \
             --advertise-address=192.0.2.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 \
             --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=lab --service-account-key-file=apiserver.key \
             --service-account-signing-key-file=apiserver.key --disable-admission-plugins=TaintNodesByCondition \
             --kubelet-preferred-address-types=InternalIP",
            api.port()
        ));
        let start = Instant::now();
        while plane.admin.send("GET", "/readyz", &Value::Null).0 != 200 {
            let is_running = plane.processes.iter_mut().all(|process| process.try_wait().unwrap().is_none());
            assert!(
                is_running && start.elapsed() < Duration::from_secs(120),
                "{}\n{}",
                plane.log("etcd"),
                plane.log("kube-apiserver")
            );
            std::thread::sleep(Duration::from_millis(200));
        }
        plane.write_kubeconfig("admin", ADMIN);
        plane
    }

    /// Starts the controller manager.
    pub fn start_controllers(&mut self) {
        self.run(
            "kube-controller-manager --kubeconfig=admin.conf --leader-elect=false --secure-port=0 --root-ca-file=apiserver.crt \
             --controllers=*,-nodelifecycle --kube-api-qps=200 --kube-api-burst=400 --pvclaimbinder-sync-period=1s",
        );
    }

    /// Starts the scheduler, with further options.
    pub fn start_scheduler(&mut self, options: &str) {
        self.run(&format!("kube-scheduler --kubeconfig=admin.conf --leader-elect=false --secure-port=0 {options}"));
    }

    /// Starts a command in the control plane's directory. It is killed on drop, or when the calling thread exits.
    pub fn run(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let log = File::create(self.path(format!("{}.log", words[0]))).unwrap();
        let mut process = Command::new("setpriv");
        process.args(["--pdeathsig", "KILL"]).args(&words).current_dir(self.directory.path());
        let child = process.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.processes.push(child);
    }

    /// Returns the tail of a component's log.
    pub fn log(&self, program: &str) -> String {
        let text = fs::read_to_string(self.path(format!("{program}.log"))).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Returns a path in the control plane's directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the kubeconfig of the administrator.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path("admin.conf")
    }

    /// Returns a token of a ServiceAccount, and a kubeconfig with it.
    pub fn login(&self, namespace: &str, account: &str) -> (String, PathBuf) {
        let answer = self.admin.ok(
            "POST",
            &format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"),
            &json!({ "spec": {} }),
        );
        let token = answer["status"]["token"].as_str().unwrap();
        (token.into(), self.write_kubeconfig(account, token))
    }

    fn write_kubeconfig(&self, user: &str, token: &str) -> PathBuf {
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "lab",
            "clusters": [{ "name": "lab", "cluster": { "server": self.url, "certificate-authority": self.path("apiserver.crt") } }],
            "users": [{ "name": user, "user": { "token": token } }],
            "contexts": [{ "name": "lab", "context": { "cluster": "lab", "user": user } }],
        });
        let path = self.path(format!("{user}.conf"));
        fs::write(&path, config.to_string()).unwrap();
        path
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
