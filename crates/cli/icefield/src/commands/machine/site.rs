//! This user's local VMs and their shared resources.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use icefield_client::Client;
use icefield_fs::write_private;
use icefield_provision::install::SERVER_PORT;
use icefield_provision::local::{Bridge, Detached, LocalMachine};
use icefield_provision::seed::SeedDirectory;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use crate::args::ClusterArgs;
use crate::command_error::CommandError;
use crate::commands::login::log_in;
use crate::home::home;
use crate::login_file::LoginFile;
use crate::paint::style;
use crate::pool_image::PoolImage;
use crate::{connect, output};

/// The port at which machines get their seeds.
const SEED_PORT: u16 = 7780;
/// The startup timeout of the local server.
const SERVER_START: Duration = Duration::from_secs(60);

/// The directory `machines` in the user's state.
///
/// ```text
/// site.json    the network, and the cluster
/// vms/NAME     the machines
/// images/NAME  links to the files of their images, which a newer build may delete
/// seeds/       their seeds
/// server/      the state of the cluster's server, if it runs here
/// ```
#[derive(Debug)]
pub(super) struct Site {
    directory: PathBuf,
    record: SiteRecord,
}

#[derive(Debug, Serialize, Deserialize)]
struct SiteRecord {
    bridge: Bridge,
    /// The URLs of the cluster that the machines join; empty if they have a server of their own.
    servers: Vec<String>,
}

impl Site {
    /// Locks the site until the returned file is closed.
    pub(super) fn lock() -> Result<File, CommandError> {
        fs::create_dir_all(home()?)?;
        let file = File::create(home()?.join("machines.lock"))?;
        file.lock()?;
        Ok(file)
    }

    /// Opens the site; `None` if there is none.
    pub(super) fn open() -> Result<Option<Self>, CommandError> {
        let directory = Self::path()?;
        let file = directory.join("site.json");
        if !file.exists() {
            return Ok(None);
        }
        let record = serde_json::from_slice(&fs::read(&file)?);
        let record =
            record.map_err(|error| CommandError::caused_by(format!("{} is corrupt", file.display()), &error))?;
        Ok(Some(Self { directory, record }))
    }

    /// Opens the site, or fails if there is none.
    pub(super) fn require() -> Result<Self, CommandError> {
        Self::open()?.ok_or_else(|| {
            CommandError::new("no local machines").hint("create some with `icefield machine create POOL --on qemu`")
        })
    }

    /// Refuses to begin if it is unclear which cluster new machines are for.
    pub(super) fn check_cluster(cluster: &ClusterArgs) -> Result<(), CommandError> {
        match Self::open()? {
            Some(site) if cluster.server.is_empty() || cluster.server.iter().any(|url| site.urls().contains(url)) => {
                Ok(())
            }
            Some(site) => {
                Err(CommandError::new(format!("the local machines belong to the cluster at {}", site.urls().join(", ")))
                    .hint(
                        "delete them with `icefield machine destroy --all`, or set another ICEFIELD_HOME for a separate set",
                    ))
            }
            None => match LoginFile::load()? {
                Some(login) if cluster.server.is_empty() => {
                    let url = login.servers.first().cloned().unwrap_or_default();
                    Err(CommandError::new(format!("you are logged in to the cluster at {url}"))
                        .hint(format!("--server {url} lets the machines join it"))
                        .hint("with another ICEFIELD_HOME, they get a cluster of their own"))
                }
                _ => Ok(()),
            },
        }
    }

    /// Opens or creates the site, and starts its network and its own server.
    pub(super) fn start(cluster: &ClusterArgs) -> Result<Self, CommandError> {
        let no_network = |error: std::io::Error| {
            CommandError::caused_by("cannot create the machines' network", &error)
                .hint("this requires root and `ip` from iproute2")
        };
        let site = match Self::open()? {
            Some(site) => site,
            None => {
                let directory = Self::path()?;
                let servers = connect::server_urls(&cluster.server)?;
                let record = SiteRecord { bridge: Bridge::create().map_err(no_network)?, servers };
                DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                write_private(
                    &directory.join("site.json"),
                    &serde_json::to_vec_pretty(&record).map_err(std::io::Error::from)?,
                )?;
                Self { directory, record }
            }
        };
        site.bridge().bring_up().map_err(no_network)?;
        if site.has_own_server() {
            site.start_server()?;
        }
        Ok(site)
    }

    fn start_server(&self) -> Result<(), CommandError> {
        let server = Detached::new(&self.directory, "server");
        let mut command = Command::new(crate::own_binary());
        command.args([
            "server",
            "--name",
            "this-computer",
            "--new-cluster",
            "--listen",
            &format!("{}:{SERVER_PORT}", self.bridge().host()),
        ]);
        server.start(command.arg("--data").arg(self.directory.join("server")).env_remove("ICEFIELD_JOIN_TOKEN"))?;
        let began = Instant::now();
        let runtime = connect::runtime()?;
        // A new server writes the token a moment before it accepts it.
        while !self.client().is_ok_and(|client| runtime.block_on(client.members()).is_ok()) {
            if server.pid().is_none() || began.elapsed() > SERVER_START {
                return Err(CommandError::new("the machines' server failed to start").cause(server.log_tail()));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        if LoginFile::load()?.is_none() {
            log_in(self.urls(), &fs::read_to_string(self.admin_token())?)
        } else {
            Ok(())
        }
    }

    /// Starts a machine unless it is running.
    pub(super) fn power_on(&self, machine: &LocalMachine) -> Result<(), CommandError> {
        if machine.settings.form.is_fetched() {
            self.serve_seeds()?;
        }
        machine.start(&self.seeds(), &self.seed_url())?;
        let name = &machine.name;
        let address = self.bridge().address(machine.settings.slot).addr();
        output::line(&format!("{} {name} is booting at {address}", style("…").yellow()))
    }

    /// Starts the server for seeds, unless it runs.
    fn serve_seeds(&self) -> Result<(), CommandError> {
        let mut command = Command::new(crate::own_binary());
        command
            .args(["machine", "serve", "--listen", &format!("{}:{SEED_PORT}", self.bridge().host())])
            .arg(self.seeds().path());
        Ok(Detached::new(&self.directory, "seeds").start(&mut command)?)
    }

    /// Returns a client of the machines' cluster.
    pub(super) fn client(&self) -> Result<Client, CommandError> {
        let is_logged_in = LoginFile::load()?.is_some_and(|login| login.has(&self.urls()));
        match fs::read_to_string(self.admin_token()) {
            Ok(token) if !is_logged_in => Ok(connect::pinned(self.urls(), &connect::read_token(&token)?)),
            _ => connect::require(&ClusterArgs { server: self.urls() }),
        }
    }

    /// Returns a directory with the files of an image that stays as long as a machine uses it.
    pub(super) fn keep(&self, image: &PoolImage) -> Result<PathBuf, CommandError> {
        let directory = self.directory.join("images").join(&image.name);
        fs::create_dir_all(&directory)?;
        for name in
            ["disk.qcow2", "kernel", "initrd", "cmdline"].into_iter().filter(|name| !directory.join(name).exists())
        {
            let from = fs::canonicalize(image.directory.join(name))?;
            let draft = directory.join("draft");
            let _ = fs::remove_file(&draft);
            fs::hard_link(&from, &draft).or_else(|_| fs::copy(&from, &draft).map(drop))?;
            fs::rename(draft, directory.join(name))?;
        }
        Ok(directory)
    }

    pub(super) fn machines(&self) -> Result<Vec<LocalMachine>, CommandError> {
        Ok(LocalMachine::all(&self.machine_directory())?)
    }

    pub(super) fn machine(&self, name: &Name) -> Result<LocalMachine, CommandError> {
        let found = self.machines()?.into_iter().find(|machine| machine.name == *name);
        found.ok_or_else(|| {
            CommandError::new(format!("local machine {name} not found"))
                .hint("`icefield machine list` shows the machines")
        })
    }

    /// Deletes a machine with its seed, and its image if no other machine uses that.
    pub(super) fn destroy(&self, machine: &LocalMachine) -> Result<(), CommandError> {
        machine.destroy()?;
        self.seeds().remove(machine.name.as_str())?;
        if !self.machines()?.iter().any(|other| other.settings.image == machine.settings.image) {
            remove(&machine.settings.image)?;
        }
        Ok(())
    }

    /// Deletes a site without machines: its network, its own cluster, and the login to that.
    pub(super) fn delete(self) -> Result<(), CommandError> {
        for name in ["server", "seeds"] {
            Detached::new(&self.directory, name).kill()?;
        }
        self.bridge().delete()?;
        if self.has_own_server() && LoginFile::load()?.is_some_and(|login| login.has(&self.urls())) {
            fs::remove_file(LoginFile::path()?)?;
        }
        remove(&self.directory)
    }

    pub(super) const fn bridge(&self) -> Bridge {
        self.record.bridge
    }

    pub(super) const fn has_own_server(&self) -> bool {
        self.record.servers.is_empty()
    }

    pub(super) fn urls(&self) -> Vec<String> {
        match self.has_own_server() {
            true => vec![format!("https://{}:{SERVER_PORT}", self.bridge().host())],
            false => self.record.servers.clone(),
        }
    }

    fn seed_url(&self) -> String {
        format!("http://{}:{SEED_PORT}", self.bridge().host())
    }

    pub(super) fn seeds(&self) -> SeedDirectory {
        SeedDirectory::new(self.directory.join("seeds"))
    }

    pub(super) fn machine_directory(&self) -> PathBuf {
        self.directory.join("vms")
    }

    fn admin_token(&self) -> PathBuf {
        self.directory.join("server/admin-token")
    }

    fn path() -> Result<PathBuf, CommandError> {
        Ok(std::path::absolute(home()?.join("machines"))?)
    }
}

fn remove(directory: &Path) -> Result<(), CommandError> {
    fs::remove_dir_all(directory)
        .map_err(|error| CommandError::caused_by(format!("cannot delete {}", directory.display()), &error))
}
