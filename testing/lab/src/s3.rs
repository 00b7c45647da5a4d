use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::{require, reserve_port};

const BUCKET: &str = "backups";
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// A `SeaweedFS` with one bucket. Dropping it deletes the data. All methods panic on failure.
#[derive(Debug)]
pub struct S3Server {
    namespace: Option<PathBuf>,
    address: Ipv4Addr,
    master: ComponentPorts,
    volume: ComponentPorts,
    filer: ComponentPorts,
    s3: ComponentPorts,
    directory: TempDir,
    process: Option<Child>,
}

#[derive(Debug, Clone, Copy)]
struct ComponentPorts {
    http: u16,
    grpc: u16,
}

impl S3Server {
    /// The access key ID of the only user.
    pub const ACCESS_KEY: &str = "test-access-key";
    /// The secret access key of the only user.
    pub const SECRET_KEY: &str = "test-secret-key";

    /// Starts a server on the loopback interface.
    pub fn start() -> Self {
        Self::create(None, Ipv4Addr::LOCALHOST, || reserve_port().unwrap().port())
    }

    /// Starts the only server of a network namespace. Needs root.
    pub fn start_in(namespace: impl Into<PathBuf>, address: Ipv4Addr) -> Self {
        // A reservation would not hold there, so these are below the ephemeral range.
        let mut ports = 8330..;
        Self::create(Some(namespace.into()), address, || ports.next().unwrap())
    }

    fn create(namespace: Option<PathBuf>, address: Ipv4Addr, mut next_port: impl FnMut() -> u16) -> Self {
        require::root();
        require::programs(&["weed", "curl"]);
        let [master, volume, filer, s3] = [(); 4].map(|()| ComponentPorts { http: next_port(), grpc: next_port() });
        let directory = TempDir::new().unwrap();
        let mut server = Self { namespace, address, master, volume, filer, s3, directory, process: None };
        server.restart();
        server
    }

    /// Returns the address of the S3 API.
    pub fn endpoint(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, self.s3.http)
    }

    /// Returns `http://ADDRESS:PORT/backups`.
    pub fn bucket_url(&self) -> String {
        format!("http://{}/{BUCKET}", self.endpoint())
    }

    /// Kills the server, and keeps its data.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Starts the server again, and waits until it accepts writes.
    pub fn restart(&mut self) {
        self.stop();
        let log = self.directory.path().join("log");
        // Its components talk through sockets in /tmp that are named by their ports, which other network namespaces use too.
        let mut weed = self.command("unshare");
        weed.args(["--mount", "sh", "-ec", r#"mount --bind . /tmp; cd /tmp; exec weed "$@""#, "sh"]);
        weed.args(["server", "-s3", "-dir=.", "-master.peers=none", "-volume.max=100", "-s3.port.iceberg=0"]);
        // By default it takes no writes below 1 % of free space, which is gigabytes on a large disk.
        weed.arg("-volume.minFreeSpace=0");
        weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", &format!("-ip={}", self.address)]);
        let components = [("master", self.master), ("volume", self.volume), ("filer", self.filer), ("s3", self.s3)];
        for (name, ComponentPorts { http, grpc }) in components {
            weed.args([format!("-{name}.port={http}"), format!("-{name}.port.grpc={grpc}")]);
        }
        weed.env("AWS_ACCESS_KEY_ID", Self::ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", Self::SECRET_KEY);
        self.process = Some(weed.stdout(Stdio::null()).stderr(File::create(&log).unwrap()).spawn().unwrap());

        let start = Instant::now();
        // Smaller objects are stored without the volume server, which starts last.
        while let Err(error) = self.request("PUT", "ready", &vec![0; 1 << 20]) {
            assert!(start.elapsed() < START_TIMEOUT, "{error}\n{}", fs::read_to_string(&log).unwrap());
            let _ = self.request("PUT", "", &[]);
            sleep(Duration::from_millis(250));
        }
    }

    /// Makes the bucket reject writes as it does when its quota is exceeded, or accept them again.
    pub fn set_full(&self, full: bool) {
        let mut shell = self.command("weed");
        shell.args(["shell", &format!("-master={}:{}.{}", self.address, self.master.http, self.master.grpc)]);
        let megabytes = if full { 1 } else { 1 << 20 };
        let script =
            format!("s3.bucket.quota -name {BUCKET} -op set -sizeMB {megabytes}\ns3.bucket.quota.enforce -apply\n");
        run(&mut shell, script.as_bytes()).unwrap();
    }

    /// Returns the content of an object.
    pub fn get(&self, key: &str) -> Vec<u8> {
        self.request("GET", key, &[]).unwrap()
    }

    /// Creates or replaces an object.
    pub fn put(&self, key: &str, content: &[u8]) {
        self.request("PUT", key, content).unwrap();
    }

    fn request(&self, method: &str, key: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        let mut curl = self.command("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "30"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(["--user", &format!("{}:{}", Self::ACCESS_KEY, Self::SECRET_KEY), "--request", method]);
        curl.args(["--header", "content-type: application/octet-stream", "--data-binary", "@-"]);
        run(curl.arg(format!("{}/{key}", self.bucket_url())), body)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).current_dir(&self.directory);
        if let Some(namespace) = &self.namespace {
            command.arg("nsenter").arg(format!("--net={}", namespace.display()));
        }
        command.arg(program);
        command
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs a command with `input` on its stdin. Returns its stdout, or its stderr if it fails.
fn run(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    if output.status.success() { Ok(output.stdout) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}
