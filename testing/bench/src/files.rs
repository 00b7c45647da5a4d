use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, FilePart, Status};
use icefield_cache::{Packages, StoreDir, StorePath};
use icefield_spec::{Bytes, Cpu, Machine, Name, Node, Package, Run, Service, Spec, Unit};
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::dev_cluster::all_healthy;
use crate::machine::Machine as ThisMachine;
use crate::processes::die_with_parent;
use crate::random::Random;
use crate::server_group::ServerGroup;
use crate::{Common, Failure};

/// The number of files in the package.
const FILES: usize = 50;
const GOAL_TIMES: f64 = 2.0;
/// The timeout for all nodes to run the package.
const WAIT_TIMEOUT: Duration = Duration::from_secs(900);

/// The amount of data that the servers send until every node runs a package.
#[derive(Debug, Serialize)]
pub(crate) struct PackageDistribution {
    name: &'static str,
    measures: &'static str,
    nodes: usize,
    package_bytes: u64,
    /// All bytes sent to agents: the package, node configs and heartbeat responses.
    sent_bytes: u64,
    /// The amount of data that the servers sent, as a multiple of `package_bytes`.
    times: f64,
    goal_times: f64,
    /// The time from the apply until the program runs everywhere.
    seconds: f64,
    met: bool,
    machine: ThisMachine,
}

/// Lets `nodes` real agents run a program with files of `mib` MiB. Their directories are created in `directory`.
pub(crate) async fn measure(
    common: &Common,
    nodes: usize,
    mib: usize,
    directory: &Path,
) -> Result<PackageDistribution, Failure> {
    let home = tempfile::tempdir_in(directory)?;
    let files = home.path().join("files");
    fs::create_dir(&files)?;
    for number in 0..FILES {
        fs::write(files.join(format!("{number}")), contents(number as u64 + 1, (mib << 20) / FILES, 1))?;
    }
    let packages = Packages::open(home.path().join("packages"))?;
    let path = packages.pack(&files, &mut |_| true)?;
    let mut servers = ServerGroup::start(common).await?;
    let package_bytes = send(&servers, &packages, &path).await?;
    let mut proxies = Vec::new();
    for address in &servers.addresses {
        proxies.push(counted(address.clone()).await?);
    }
    let urls: Vec<&str> = proxies.iter().map(|(url, _)| url.as_str()).collect();
    let request = ApplyRequest::unconditional(spec(nodes, &path)?);
    servers.client.apply(&ApplyRequest::unconditional(without_service(&request.spec))).await?;
    for number in 0..nodes {
        let address = format!("127.78.{}.{}", number / 250, number % 250 + 1);
        servers.local.agent(
            &format!("n{number}"),
            &[],
            &["--address", &address, "--plain=token", "--server", &urls.join(","), &die_with_parent()],
        );
    }
    until(&servers, |status| status.nodes.iter().all(|node| node.state == icefield_api::NodeState::Ready)).await?;
    let sent = || proxies.iter().map(|(_, sent)| sent.load(Ordering::SeqCst)).sum::<u64>();
    let before = sent();
    let began = Instant::now();
    // All agents and servers share the CPUs of one machine, so a response may take long.
    servers.client.clone().retry_for(WAIT_TIMEOUT).apply(&request).await?;
    until(&servers, |status| !status.services.is_empty() && all_healthy(status)).await?;
    let sent_bytes = sent() - before;
    let seconds = began.elapsed().as_secs_f64();
    // Replicas outlive their agents, so they must be stopped first.
    servers.client.apply(&ApplyRequest::unconditional(without_service(&request.spec))).await?;
    until(&servers, |status| status.services.is_empty()).await?;
    let times = sent_bytes as f64 / package_bytes as f64;
    Ok(PackageDistribution {
        name: "files",
        measures: "bytes sent by the servers until every node runs a package; each node is a separate agent process",
        nodes,
        package_bytes,
        sent_bytes,
        times,
        goal_times: GOAL_TIMES,
        seconds,
        met: times <= GOAL_TIMES,
        machine: ThisMachine::this(),
    })
}

/// Sends the package to the servers, and returns its size in bytes.
async fn send(servers: &ServerGroup, packages: &Packages, path: &StorePath) -> Result<u64, Failure> {
    let (file, size) = packages.open_nar(path)?.ok_or("package not found")?;
    let mut at = 0;
    loop {
        let mut part = vec![0; usize::try_from(size - at)?.min(FilePart::MAX_BYTES)];
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut part, at)?;
        let progress = servers.client.send_package(path.as_str(), size, at, part.into()).await?;
        if progress.stored {
            return Ok(size);
        }
        at = progress.received;
    }
}

/// Returns a spec with a replica on each node.
fn spec(nodes: usize, path: &StorePath) -> Result<Spec, Failure> {
    let mut spec = Spec::empty(Name::new("files")?);
    for number in 0..nodes {
        let machine = Machine::new(Cpu::from_millis(1_000), Bytes::new(1 << 30));
        spec.nodes.insert(Name::new(&format!("n{number}"))?, Node { address: None, machine });
    }
    let package = Package::Stored { path: StoreDir::packages().join(path).parse()? };
    let run = Run::Package { package, command: vec!["sleep".into(), "100000".into()] };
    let unit = Unit::new(run, Cpu::from_millis(10), Bytes::new(16 << 20));
    spec.services.insert("files".parse()?, Service { daemon: true, ..Service::new(0, unit) });
    Ok(spec)
}

fn without_service(spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    spec.services.clear();
    spec
}

async fn until(servers: &ServerGroup, condition: impl Fn(&Status) -> bool) -> Result<(), Failure> {
    let began = Instant::now();
    while began.elapsed() < WAIT_TIMEOUT {
        if servers.client.status(None, Duration::ZERO).await.is_ok_and(|status| condition(&status)) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err("timed out waiting for the nodes to run the package".into())
}

/// Starts a proxy in front of the address `to`. Returns the proxy's URL and a counter of the bytes that it sent to
/// clients.
async fn counted(to: String) -> Result<(String, Arc<AtomicU64>), Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let sent = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&sent);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let to = to.clone();
            let counted = Arc::clone(&counted);
            tokio::spawn(async move {
                let Ok(server) = TcpStream::connect(to).await else { return };
                let (mut from_client, mut to_client) = client.into_split();
                let (mut from_server, mut to_server) = server.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
                let mut piece = vec![0; 64 << 10];
                while let Ok(read @ 1..) = from_server.read(&mut piece).await {
                    counted.fetch_add(read as u64, Ordering::SeqCst);
                    if to_client.write_all(&piece[..read]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    Ok((url, sent))
}

/// Returns random data in which every piece occurs `ratio` times in a row.
fn contents(seed: u64, size: usize, ratio: usize) -> Vec<u8> {
    const CHUNK_SIZE: usize = 4096;
    let mut random = Random::new(seed);
    let mut contents = Vec::with_capacity(size + CHUNK_SIZE * ratio);
    while contents.len() < size {
        let piece: Vec<u8> = (0..CHUNK_SIZE / 8).flat_map(|_| random.next().to_le_bytes()).collect();
        for _ in 0..ratio {
            contents.extend_from_slice(&piece);
        }
    }
    contents.truncate(size);
    contents
}
