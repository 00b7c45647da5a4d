//! The processes of a measurement, each on one CPU of one host.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_lab::Hosts;
use icefield_plan::Endpoint;
use icefield_spec::{ProxyConfig, ReplicaIndex};
use tempfile::TempDir;

use crate::dev_cluster::binary;
use crate::processes::Processes;
use crate::{Common, Failure};

/// The port of the service, on the host [`SERVICE`].
pub(super) const SERVICE_PORT: u16 = 9_000;
/// The hosts of the clients and of the service.
pub(super) const CLIENT: u16 = 1;
pub(super) const SERVICE: u16 = 2;

/// Two hosts with a service that responds with 1 kB.
pub(super) struct Testbed {
    processes: Processes,
    pub(super) hosts: Hosts,
    directory: TempDir,
    icefield: PathBuf,
}

/// Returns a configuration of nginx with one process, and with `inside` in its part for HTTP.
pub(super) fn nginx(inside: &str) -> String {
    format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{ worker_connections 8192; }}
        http {{ access_log off; keepalive_requests 100000000; {inside} }}"
    )
}

/// Returns the server of nginx that responds with 1 kB.
pub(super) fn kilobyte(listen: &str) -> String {
    nginx(&format!("server {{ listen {listen} backlog=4096; return 200 {}; }}", "x".repeat(1_000)))
}

/// Returns a configuration of HAProxy with one thread.
pub(super) fn haproxy(sections: &str) -> String {
    // With a wait of two seconds for a connection, it gives up on most of 1,000 handshakes that begin at once.
    let timeouts = "timeout connect 60s\ntimeout client 60s\ntimeout server 60s";
    format!("global\nnbthread 1\nmaxconn 4096\ndefaults\nmode http\nhttp-reuse always\n{timeouts}\n{sections}\n")
}

impl Testbed {
    /// Creates the hosts and starts the service.
    pub(super) fn new(common: &Common) -> Result<Self, Failure> {
        let hosts = Hosts::new(SERVICE)?;
        let directory = tempfile::tempdir()?;
        let mut testbed = Self { processes: Processes::default(), hosts, directory, icefield: binary(common)? };
        let config = testbed.write("service.conf", &kilobyte(&SERVICE_PORT.to_string()))?;
        testbed.start((SERVICE, 1), &["nginx", "-e", "stderr", "-p", ".", "-c", &config], SERVICE_PORT)?;
        Ok(testbed)
    }

    /// Returns the only endpoint of the service.
    pub(super) fn endpoint() -> Result<Endpoint, Failure> {
        Ok(Endpoint {
            index: ReplicaIndex::new(0),
            node: "n".parse()?,
            address: Hosts::address(SERVICE).to_string(),
            ports: [("http".parse()?, SERVICE_PORT)].into(),
            protocols: Default::default(),
            zone: None,
            weight: None,
        })
    }

    /// Writes a file, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<String, Failure> {
        let path = self.directory.path().join(name);
        path.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&path, text)?;
        Ok(path.to_string_lossy().into_owned())
    }

    /// Returns the command for a program on a host and a CPU.
    pub(super) fn command(&self, (host, processor): (u16, u8), words: &[&str]) -> Command {
        let mut command = self.hosts.command(host);
        command.args(["taskset", "-c", &processor.to_string()]).args(words).current_dir(self.directory.path());
        command.stdin(Stdio::null());
        command
    }

    /// Starts a program, and waits until its host answers at `port`. Returns its PID.
    pub(super) fn start(&mut self, place: (u16, u8), words: &[&str], port: u16) -> Result<u32, Failure> {
        let log = self.directory.path().join("errors");
        let child = self.command(place, words).stdout(Stdio::null()).stderr(File::create(&log)?).spawn()?;
        let pid = child.id();
        let began = Instant::now();
        let address = SocketAddr::from((Hosts::address(place.0), port));
        self.processes.push(child);
        while self.within(place.0, || TcpStream::connect(address)).is_err() {
            if began.elapsed() > Duration::from_secs(20) {
                return Err(format!("{} does not listen: {}", words[0], fs::read_to_string(log)?).into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(pid)
    }

    /// Starts Icefield's proxy as an agent would. The service is called `api`.
    pub(super) fn start_proxy(
        &mut self,
        host: u16,
        config: &ProxyConfig,
        ports: &[(&str, u16)],
    ) -> Result<u32, Failure> {
        let config = self.write(&format!("proxy-{host}/{}", ProxyConfig::FILE), &serde_json::to_string(config)?)?;
        self.write("endpoints/api.json", &serde_json::to_string(&[Self::endpoint()?])?)?;
        let program = fs::canonicalize(&self.icefield)?.display().to_string();
        let address = Hosts::address(host).to_string();
        let listed: Vec<String> = ports.iter().map(|(name, number)| format!("{name}={number}/tcp")).collect();
        let words =
            [&program, "proxy", &config, "endpoints", &address].into_iter().chain(listed.iter().map(String::as_str));
        let pid = self.start((host, 0), &Vec::from_iter(words), ports[0].1)?;
        // The supervisor listens before its worker runs.
        std::thread::sleep(Duration::from_millis(500));
        Ok(pid)
    }

    /// Does something in the network of a host, on the second CPU.
    pub(super) fn within<T: Send>(
        &self,
        host: u16,
        work: impl FnOnce() -> std::io::Result<T> + Send,
    ) -> std::io::Result<T> {
        let mut second = rustix::thread::CpuSet::new();
        second.set(1);
        let enter = || {
            Hosts::enter(&self.hosts.namespace(host))
                .and(rustix::thread::sched_setaffinity(None, &second).map_err(Into::into))
        };
        let joined = std::thread::scope(|scope| scope.spawn(|| enter().and_then(|()| work())).join());
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Returns these processes and their children.
fn with_children(processes: &[u32]) -> Vec<u32> {
    let all =
        fs::read_dir("/proc").into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    all.filter(|pid| processes.contains(pid) || status(*pid, "PPid:").is_some_and(|parent| processes.contains(&parent)))
        .collect()
}

fn status(process: u32, field: &str) -> Option<u32> {
    fs::read_to_string(format!("/proc/{process}/status"))
        .ok()?
        .split(field)
        .nth(1)?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Returns the CPU time that these processes and their children have used, in seconds.
pub(super) fn cpu_seconds(processes: &[u32]) -> f64 {
    let threads = with_children(processes).into_iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
    let nanoseconds = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<f64>().ok()
    };
    threads.flatten().flatten().filter_map(nanoseconds).sum::<f64>() / 1e9
}

/// Returns the memory of a process and its children in MiB, without the pages of files.
pub(super) fn memory_mib(process: u32) -> f64 {
    with_children(&[process]).into_iter().filter_map(|pid| status(pid, "RssAnon:")).sum::<u32>() as f64 / 1_024.0
}
