use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_cache::SecretKey;
use serde::Serialize;

use super::client::Client;
use super::process::ServerProcess;
use super::sample_path::contents;
use crate::machine::Machine;
use crate::statistics::median;
use crate::{Common, Failure};

/// The number of small paths in the store. It also has `LARGE` paths of `LARGE_SIZE` bytes each, whose NARs are
/// downloaded.
const SMALL: u64 = 200;
const LARGE: u64 = 8;
const LARGE_SIZE: usize = 16 << 20;
/// The numbers of connections to measure with.
const CONNECTIONS: [usize; 2] = [1, 16];

#[derive(Debug, Clone, Args)]
pub(crate) struct ServeArguments {
    /// The harmonia-cache program to compare with; without it, nginx serves the same paths as files
    #[arg(long, value_name = "PATH")]
    harmonia: Option<PathBuf>,
    /// Number of rounds; each measures both servers in turn
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Length of each measurement, in seconds
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

/// The rates at which Icefield and another server serve the same paths.
#[derive(Debug, Serialize)]
pub(crate) struct Served {
    name: &'static str,
    measures: &'static str,
    /// The name of the other server.
    peer: &'static str,
    rows: Vec<ConnectionCount>,
    goal_ratio: f64,
    met: bool,
    machine: Machine,
}

/// The results for one number of connections: the medians of all rounds.
#[derive(Debug, Serialize)]
struct ConnectionCount {
    connections: usize,
    icefield_per_second: f64,
    peer_per_second: f64,
    ratio: f64,
}

/// Measures the number of narinfos served per second.
pub(crate) fn measure_narinfos(common: &Common, arguments: &ServeArguments) -> Result<Served, Failure> {
    let servers = ServerPair::make(common, arguments)?;
    let measures = "signed narinfos served per second, sequentially on each connection";
    servers.measure("cache-narinfo", measures, arguments, |_| 1.0, false)
}

/// Measures the number of bytes of NARs served per second.
pub(crate) fn measure_nars(common: &Common, arguments: &ServeArguments) -> Result<Served, Failure> {
    let servers = ServerPair::make(common, arguments)?;
    let measures = "bytes of 16 MiB NARs served per second, sequentially on each connection";
    servers.measure("cache-nar", measures, arguments, |bytes| bytes as f64, true)
}

/// Two servers of the same paths.
struct ServerPair {
    icefield: ServerProcess,
    peer: ServerProcess,
    peer_name: &'static str,
    narinfos: Vec<String>,
    _home: tempfile::TempDir,
}

impl ServerPair {
    /// Starts both servers. With harmonia, both serve a store that the real Nix created; with nginx, both serve a
    /// directory that was filled from that store.
    fn make(common: &Common, arguments: &ServeArguments) -> Result<Self, Failure> {
        let home = tempfile::tempdir()?;
        let at = |name: &str| home.path().join(name);
        fs::create_dir(at("in"))?;
        let mut files = Vec::new();
        for number in 0..SMALL + LARGE {
            let size = if number < SMALL { 2_000 } else { LARGE_SIZE };
            let file = at("in").join(format!("file-{number}"));
            fs::write(&file, contents(number + 1, size, 1))?;
            files.push(file);
        }
        let root = at("root");
        let mut add = Command::new("nix-store");
        add.env("NIX_CONFIG", "substituters =\nbuild-users-group =").env("NIX_REMOTE", &root).arg("--add").args(&files);
        let added = add.output().map_err(|error| format!("cannot start nix-store: {error}"))?;
        if !added.status.success() {
            return Err(String::from_utf8_lossy(&added.stderr).into());
        }
        let paths = String::from_utf8(added.stdout)?;
        let narinfos = paths.lines().filter_map(|path| Some(format!("{}.narinfo", path.get(11..43)?))).collect();
        let key = at("key");
        fs::write(&key, SecretKey::generate("bench-1")?.reveal())?;
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let root = text(&root);
        let key = text(&key);
        let (icefield, peer, peer_name) = match &arguments.harmonia {
            Some(harmonia) => {
                let ours = ["--from-store", "--store-root", &root, "--key", &key];
                (
                    ServerProcess::icefield(common, &ours)?,
                    self::harmonia(harmonia, home.path(), &root, &key)?,
                    "harmonia",
                )
            }
            None => {
                let directory = text(&at("directory"));
                let mut push = Command::new(crate::dev_cluster::binary(common)?);
                push.args(["cache", "push", "--to", &directory, "--key", &key, "--store-root", &root])
                    .args(paths.lines());
                if !push.output()?.status.success() {
                    return Err("cannot populate the cache directory".into());
                }
                (ServerProcess::icefield(common, &["--dir", &directory])?, nginx(home.path(), &directory)?, "nginx")
            }
        };
        Ok(Self { icefield, peer, peer_name, narinfos, _home: home })
    }

    fn measure(
        &self,
        name: &'static str,
        measures: &'static str,
        arguments: &ServeArguments,
        worth: fn(u64) -> f64,
        nars: bool,
    ) -> Result<Served, Failure> {
        let each = Duration::from_secs(arguments.seconds.max(1));
        let both = [&self.icefield.address, &self.peer.address];
        // Each server has its own URLs for NARs.
        let names = both.map(|address| if nars { self.nars(address) } else { Ok(self.narinfos.clone()) });
        let [ours, theirs] = names;
        let names = [ours?, theirs?];
        let mut rows = Vec::new();
        for connections in CONNECTIONS {
            let mut rates = [Vec::new(), Vec::new()];
            // The first round does not count, because caches are cold.
            for round in 0..=arguments.rounds.max(1) {
                for (which, address) in both.iter().enumerate() {
                    let rate = load(address, &names[which], connections, each, worth)?;
                    if round > 0 {
                        rates[which].push(rate);
                    }
                }
            }
            let [ours, theirs] = rates.map(median);
            rows.push(ConnectionCount {
                connections,
                icefield_per_second: ours,
                peer_per_second: theirs,
                ratio: ours / theirs,
            });
        }
        let met = rows.iter().all(|row| row.ratio >= 1.0);
        Ok(Served { name, measures, peer: self.peer_name, rows, goal_ratio: 1.0, met, machine: Machine::this() })
    }

    /// Returns the paths of the large NARs on a server.
    fn nars(&self, address: &str) -> Result<Vec<String>, Failure> {
        let large = &self.narinfos[usize::try_from(SMALL)?..];
        large.iter().map(|name| url_of(address, name)).collect()
    }
}

/// Returns the URL of the NAR that a narinfo describes.
fn url_of(address: &str, narinfo: &str) -> Result<String, Failure> {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(address)?;
    write!(stream, "GET /{narinfo} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let url = text.lines().find_map(|line| line.strip_prefix("URL: "));
    Ok(url.ok_or("a narinfo has no URL")?.to_owned())
}

fn harmonia(program: &Path, home: &Path, root: &str, key: &str) -> Result<ServerProcess, Failure> {
    let config = home.join("harmonia.toml");
    ServerProcess::other(|address| {
        let text = format!(
            "bind = \"{address}\"\nworkers = 2\nreal_nix_store = \"{root}/nix/store\"\n\
             nix_db_path = \"{root}/nix/var/nix/db/db.sqlite\"\nenable_compression = false\nsign_key_paths = [\"{key}\"]\n"
        );
        fs::write(&config, text)?;
        let mut command = Command::new(program);
        command.env("CONFIG_FILE", &config).env("RUST_LOG", "error");
        Ok(command)
    })
}

fn nginx(home: &Path, directory: &str) -> Result<ServerProcess, Failure> {
    let config = home.join("nginx.conf");
    ServerProcess::other(|address| {
        let home = home.display();
        let text = format!(
            "worker_processes 2; daemon off; pid {home}/pid; error_log {home}/error.log; events {{}}\n\
             http {{ access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000;\n\
             server {{ listen {address}; root {directory}; }} }}\n"
        );
        fs::write(&config, text)?;
        let mut command = Command::new("nginx");
        command.arg("-c").arg(&config);
        Ok(command)
    })
}

/// Returns the rate at which this many connections together download, per second.
fn load(
    address: &str,
    names: &[String],
    connections: usize,
    length: Duration,
    worth: fn(u64) -> f64,
) -> Result<f64, Failure> {
    let began = Instant::now();
    let threads: Vec<_> = (0..connections)
        .map(|number| {
            let address = address.to_owned();
            let names = names.to_vec();
            std::thread::spawn(move || -> std::io::Result<f64> {
                let mut client = Client::open(&address)?;
                let mut got = 0.0;
                for name in names.iter().cycle().skip(number * 7) {
                    if began.elapsed() >= length {
                        break;
                    }
                    got += worth(client.get(name)?);
                }
                Ok(got)
            })
        })
        .collect();
    let mut got = 0.0;
    for thread in threads {
        got += thread.join().map_err(|_| "a client failed")??;
    }
    Ok(got / began.elapsed().as_secs_f64())
}
