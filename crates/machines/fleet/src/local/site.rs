//! This user's local VMs and their shared resources.

use std::fs;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use icefield_client::Client;
use icefield_command::environment::{own_binary, runtime, user_state_dir};
use icefield_command::{CommandError, Reporter};
use icefield_fs::write_private;
use icefield_provision::install::SERVER_PORT;
use icefield_provision::local::{Bridge, Detached, LocalMachine};
use icefield_provision::seed::SeedDirectory;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};

use crate::pool_image::PoolImage;

/// The seed server's port.
const SEED_PORT: u16 = 7780;
/// The startup timeout of the local server.
const SERVER_START_TIMEOUT: Duration = Duration::from_secs(60);

/// The local VM environment, stored under `machines` in the user's state directory.
///
/// ```text
/// site.json    the network, and the cluster
/// vms/NAME     the machines
/// images/NAME  links to the files of their images, which a newer build may delete
/// seeds/       their seeds
/// server/      the state of the cluster's server, if it runs here
/// ```
#[derive(Debug)]
pub struct Site {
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
    pub fn lock() -> Result<File, CommandError> {
        fs::create_dir_all(user_state_dir()?)?;
        let file = File::create(user_state_dir()?.join("machines.lock"))?;
        file.lock()?;
        Ok(file)
    }

    /// Opens the site; `None` if there is none.
    pub fn open() -> Result<Option<Self>, CommandError> {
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
    pub fn require() -> Result<Self, CommandError> {
        Self::open()?.ok_or_else(|| {
            CommandError::new("no local machines").hint("create some with `icefield machine create POOL --on qemu`")
        })
    }

    /// Opens or creates the site, and starts its network and its own server.
    pub fn start(
        servers: Vec<String>,
        connect: impl Fn(&Self) -> Result<Client, CommandError>,
    ) -> Result<Self, CommandError> {
        let no_network = |error: std::io::Error| {
            CommandError::caused_by("cannot create the machines' network", &error)
                .hint("creating the bridge requires root and `ip` from iproute2")
        };
        let site = match Self::open()? {
            Some(site) => site,
            None => {
                let directory = Self::path()?;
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
            site.start_server(connect)?;
        }
        Ok(site)
    }

    fn start_server(&self, connect: impl Fn(&Self) -> Result<Client, CommandError>) -> Result<(), CommandError> {
        let server = Detached::new(&self.directory, "server");
        let mut command = Command::new(own_binary());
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
        let runtime = runtime()?;
        // A new server writes the token a moment before it accepts it.
        while !connect(self).is_ok_and(|client| runtime.block_on(client.members()).is_ok()) {
            if server.pid().is_none() || began.elapsed() > SERVER_START_TIMEOUT {
                return Err(CommandError::new("the machines' server failed to start").cause(server.log_tail()));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Powers a machine on, unless it is running.
    pub fn power_on(&self, machine: &LocalMachine, reporter: &dyn Reporter) -> Result<(), CommandError> {
        if machine.settings.form.is_fetched() {
            self.serve_seeds()?;
        }
        machine.start(&self.seeds(), &self.seed_url())?;
        let name = &machine.name;
        let address = self.bridge().address(machine.settings.slot).addr();
        reporter.progress(&format!("{name} is booting at {address}"));
        Ok(())
    }

    /// Starts the seed server, unless it is running.
    fn serve_seeds(&self) -> Result<(), CommandError> {
        let mut command = Command::new(own_binary());
        command
            .args(["machine", "serve", "--listen", &format!("{}:{SEED_PORT}", self.bridge().host())])
            .arg(self.seeds().path());
        Ok(Detached::new(&self.directory, "seeds").start(&mut command)?)
    }

    /// Pins an image's files for as long as a VM uses them, and returns their directory.
    pub fn pin_image(&self, image: &PoolImage) -> Result<PathBuf, CommandError> {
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

    /// Lists the machines.
    pub fn machines(&self) -> Result<Vec<LocalMachine>, CommandError> {
        Ok(LocalMachine::all(&self.machine_directory())?)
    }

    /// Finds a machine by name.
    pub fn machine(&self, name: &Name) -> Result<LocalMachine, CommandError> {
        let found = self.machines()?.into_iter().find(|machine| machine.name == *name);
        found.ok_or_else(|| {
            CommandError::new(format!("local machine {name} not found"))
                .hint("`icefield machine list` shows the machines")
        })
    }

    /// Deletes a machine with its seed, and its image if no other machine uses that.
    pub fn destroy(&self, machine: &LocalMachine) -> Result<(), CommandError> {
        machine.destroy()?;
        self.seeds().remove(machine.name.as_str())?;
        if !self.machines()?.iter().any(|other| other.settings.image == machine.settings.image) {
            remove(&machine.settings.image)?;
        }
        Ok(())
    }

    /// Deletes a site without machines: its network and its own cluster.
    pub fn delete(self) -> Result<(), CommandError> {
        for name in ["server", "seeds"] {
            Detached::new(&self.directory, name).kill()?;
        }
        self.bridge().delete()?;
        remove(&self.directory)
    }

    /// Returns the machines' network.
    pub const fn bridge(&self) -> Bridge {
        self.record.bridge
    }

    /// Returns true if the cluster's server runs on this host.
    pub const fn has_own_server(&self) -> bool {
        self.record.servers.is_empty()
    }

    /// Returns the URLs of the cluster's servers.
    pub fn urls(&self) -> Vec<String> {
        match self.has_own_server() {
            true => vec![format!("https://{}:{SERVER_PORT}", self.bridge().host())],
            false => self.record.servers.clone(),
        }
    }

    fn seed_url(&self) -> String {
        format!("http://{}:{SEED_PORT}", self.bridge().host())
    }

    /// Returns the seed directory.
    pub fn seeds(&self) -> SeedDirectory {
        SeedDirectory::new(self.directory.join("seeds"))
    }

    /// Returns the directory that holds the machines.
    pub fn machine_directory(&self) -> PathBuf {
        self.directory.join("vms")
    }

    /// Returns the path of the local server's admin token.
    pub fn admin_token(&self) -> PathBuf {
        self.directory.join("server/admin-token")
    }

    fn path() -> Result<PathBuf, CommandError> {
        Ok(std::path::absolute(user_state_dir()?.join("machines"))?)
    }
}

fn remove(directory: &Path) -> Result<(), CommandError> {
    fs::remove_dir_all(directory)
        .map_err(|error| CommandError::caused_by(format!("cannot delete {}", directory.display()), &error))
}
