//! Seeds that are written and served, on one core.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::task::JoinSet;

use super::succeed;
use crate::Failure;
use crate::connection::Connection;
use crate::secured::SecureCluster;
use crate::server_group::reserve_addresses;

const ONE_CORE: [&str; 3] = ["taskset", "-c", "0"];
const GOAL: f64 = 1_000.0;
/// The files that cloud-init asks for at a boot.
const FILES: [&str; 4] = ["meta-data", "user-data", "vendor-data", "network-config"];
/// The number of machines that boot at a time.
const CONCURRENCY: usize = 4;
/// The number of machines that the slow peers are measured with.
const SAMPLE: usize = 100;
const ROUNDS: usize = 3;

/// A number of machines each second.
#[derive(Debug, Serialize)]
pub(super) struct Throughput {
    per_second: f64,
    /// The same for the peer; absent if it is not installed.
    peer_per_second: Option<f64>,
    goal: f64,
    met: bool,
}

impl Throughput {
    fn new(per_second: f64, peer_per_second: Option<f64>) -> Self {
        Self { per_second, peer_per_second, goal: GOAL, met: per_second >= GOAL }
    }
}

/// A process that is killed when this value is dropped.
struct SeedProcess(Child);

impl Drop for SeedProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Writes the seeds of the whole pool into `out`. The time includes the join token, and lasts until they are on the disk.
pub(super) fn write(cluster: &SecureCluster, out: &Path, count: u32) -> Result<Throughput, Failure> {
    let began = Instant::now();
    let arguments = ["machine", "seed", "web", "--url", "http://127.0.0.1", "--out"];
    succeed(cluster.command(&ONE_CORE).args(arguments).arg(out))?;
    rustix::fs::syncfs(fs::File::open(out)?)?;
    let own = f64::from(count) / began.elapsed().as_secs_f64();

    let scratch = tempfile::tempdir()?;
    let script = format!(
        "for n in $(seq {SAMPLE}); do mkdir $n; cp \"$0\" $n/user-data; ssh-keygen -q -t ed25519 -N '' -f $n/key
         mformat -C -f 360 -v CIDATA -i $n/cidata.img ::; mcopy -i $n/cidata.img $n/user-data $n/key ::; done"
    );
    let began = Instant::now();
    let mut peer = Command::new("env");
    let peer = succeed(
        peer.args(ONE_CORE).args(["sh", "-ec", &script]).arg(out.join("web-1/user-data")).current_dir(&scratch),
    );
    Ok(Throughput::new(own, peer.ok().map(|()| SAMPLE as f64 / began.elapsed().as_secs_f64())))
}

/// Requests the files of every seed in `out`, alternating with the peer, and returns the medians.
pub(super) async fn serve(cluster: &SecureCluster, out: &Path, count: u32) -> Result<Throughput, Failure> {
    let mut ids = Vec::new();
    for number in 1..=count {
        let word = fs::read_to_string(out.join(format!("web-{number}/boot-word")))?;
        ids.push(word.split('/').nth(3).ok_or("a seed has no URL")?.to_owned());
    }
    let [own, peer]: [String; 2] = reserve_addresses(2)?.try_into().map_err(|_| "there are no free ports")?;
    let start = |command: &mut Command| command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(SeedProcess);
    let _own = start(cluster.command(&ONE_CORE).args(["machine", "serve", "--listen", &own]).arg(out))?;
    let files = tempfile::tempdir()?;
    fs::create_dir(files.path().join("seed"))?;
    for file in FILES {
        fs::copy(out.join("web-1/user-data"), files.path().join("seed").join(file))?;
    }
    let (host, port) = peer.split_once(':').ok_or("an address has no port")?;
    let _peer = start(
        Command::new("env")
            .args(ONE_CORE)
            .args(["python3", "-m", "http.server", "--bind", host, port])
            .current_dir(&files),
    )?;

    let ids: Arc<[String]> = ids.into();
    let sample: Arc<[String]> = vec!["seed".to_owned(); SAMPLE].into();
    let mut owns = Vec::new();
    let mut peers = Vec::new();
    for _ in 0..ROUNDS {
        owns.push(boot_all(&own, &ids).await?);
        peers.extend(boot_all(&peer, &sample).await.ok());
    }
    let median = |mut rates: Vec<f64>| {
        rates.sort_by(f64::total_cmp);
        rates.get(rates.len() / 2).copied()
    };
    Ok(Throughput::new(median(owns).unwrap_or_default(), median(peers)))
}

/// Returns the number of boots each second, once the server answers.
async fn boot_all(address: &str, ids: &Arc<[String]>) -> Result<f64, Failure> {
    let began = Instant::now();
    while boot(address, &ids[0]).await.is_err() && began.elapsed() < Duration::from_secs(10) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let began = Instant::now();
    let mut machines = JoinSet::new();
    for first in 0..CONCURRENCY {
        let address = address.to_owned();
        let ids = Arc::clone(ids);
        machines.spawn(async move {
            for id in ids.iter().skip(first).step_by(CONCURRENCY) {
                boot(&address, id).await?;
            }
            std::io::Result::Ok(())
        });
    }
    machines.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(ids.len() as f64 / began.elapsed().as_secs_f64())
}

async fn boot(address: &str, id: &str) -> std::io::Result<()> {
    for file in FILES {
        let mut connection = Connection::open(address.to_owned()).await?;
        let status = connection.ask("GET", &format!("/{id}/{file}"), "connection: close\r\n", b"").await?.status;
        if status != 200 {
            return Err(std::io::Error::other(format!("request for {file} returned {status}")));
        }
    }
    Ok(())
}
