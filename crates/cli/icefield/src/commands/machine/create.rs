use std::collections::BTreeMap;
use std::process::Command;
use std::process::Stdio;

use clap::{Args, ValueEnum};
use icefield_command::CommandError;
use icefield_fleet::local::{Site, VmTemplate, declare_machines, wait};
use icefield_fleet::pool_image::{ImageOptions, find_pool};
use icefield_process::{Run, SHORT};
use icefield_provision::image::Format;
use icefield_provision::local::{LocalMachine, SeedForm};
use icefield_spec::{Bytes, Millis, Name};

use super::image::summary;
use super::seed::SshKeyArgs;
use super::site;
use crate::args::build::BuildArgs;
use crate::args::{ClusterArgs, SourceArgs};
use crate::build_view::BuildView;
use crate::source::Source;
use crate::{connect, output, render};

/// Boots local VMs for a pool, and waits for them to join
///
/// Builds the pool's image, and gives each machine a seed and a copy-on-write disk. Existing machines count towards the total, and are
/// started if they are off. They keep running after the command exits.
///
/// Each machine has the pool's CPUs, and its memory with 512 MiB more for the system.
///
/// Without --server, the machines get a cluster of their own: its server runs on this computer, you are logged in to it, and
/// FILE is applied once the first machines are ready. This needs root, for the machines' network.
#[derive(Debug, Args)]
pub(super) struct CreateArgs {
    /// The pool
    pool: Name,
    #[command(flatten)]
    source: SourceArgs,
    /// The number of the pool's machines on this computer; by default all that it declares
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    /// The hypervisor
    #[arg(long, value_enum, default_value = "qemu")]
    on: Hypervisor,
    /// The seed delivery method; several are assigned round-robin
    #[arg(long, value_enum, value_name = "FORM", value_delimiter = ',', default_value = "volume")]
    seed: Vec<SeedChoice>,
    /// The size of each disk
    #[arg(long, value_name = "SIZE", default_value = "20GiB")]
    disk: Bytes,
    #[command(flatten)]
    keys: SshKeyArgs,
    /// Emulate the machines even where KVM exists
    #[arg(long)]
    emulate: bool,
    /// Return once the machines are powered on
    #[arg(long)]
    no_wait: bool,
    /// The timeout for the machines to join
    #[arg(long, value_name = "TIME", default_value = "15m")]
    timeout: Millis,
    /// Extra QEMU arguments, saved with the new machines
    #[arg(last = true, value_name = "OPTION")]
    qemu: Vec<String>,
    #[command(flatten)]
    build: BuildArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Hypervisor {
    /// QEMU on this computer
    Qemu,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SeedChoice {
    /// A volume with the label CIDATA, for cloud-init
    Volume,
    /// A URL on the kernel's command line
    Kernel,
    /// A URL as the DMI serial number. Other users of this computer can see it, and fetch the seed until the machine has joined
    Serial,
    /// A systemd credential in an SMBIOS string
    Smbios,
    /// A systemd credential in QEMU's firmware configuration
    FwCfg,
}

impl From<SeedChoice> for SeedForm {
    fn from(choice: SeedChoice) -> Self {
        match choice {
            SeedChoice::Volume => Self::Volume,
            SeedChoice::Kernel => Self::Kernel,
            SeedChoice::Serial => Self::Serial,
            SeedChoice::Smbios => Self::Smbios,
            SeedChoice::FwCfg => Self::FwCfg,
        }
    }
}

pub(super) fn run(cluster: &ClusterArgs, arguments: &CreateArgs) -> Result<(), CommandError> {
    let Hypervisor::Qemu = arguments.on;
    let source = Source::find(&arguments.source)?;
    let spec = source.load()?.spec;
    let pool = find_pool(&spec, &arguments.pool)?;
    let count = arguments.count.unwrap_or(pool.count);
    if count > pool.count {
        return Err(CommandError::new(format!("pool {} declares {} machines", arguments.pool, pool.count))
            .hint("raise the pool's `count` in the file"));
    }
    if Run::new(Command::new("qemu-system-x86_64").arg("--version"), SHORT).output().is_err() {
        return Err(
            CommandError::new("QEMU is not installed").hint("on Debian: apt install qemu-system-x86 qemu-utils")
        );
    }
    let keys = arguments.keys.read()?;
    let lock = Site::lock()?;
    site::check_cluster(cluster)?;
    let of_pool = |site: &Site| -> Result<Vec<LocalMachine>, CommandError> {
        Ok(site.machines()?.into_iter().filter(|machine| machine.settings.pool == arguments.pool).collect())
    };
    let existing = Site::open()?.as_ref().map(of_pool).transpose()?.map_or(0, |machines| machines.len() as u32);
    let missing = count.saturating_sub(existing);
    let image = (missing > 0)
        .then(|| {
            ImageOptions { build: arguments.build.options(), share: None }.get(
                &spec,
                source.directory(),
                &arguments.pool,
                Format::QCOW2,
                &BuildView::new(arguments.build.logs),
            )
        })
        .transpose()?;
    if let Some(image) = &image {
        output::line(&summary(&arguments.pool, image))?;
    }
    let site = site::start(cluster)?;
    let client = site::client(&site)?;
    let runtime = connect::runtime()?;
    let lacks_services = site.has_own_server() && runtime.block_on(declare_machines(&client, &spec))?;
    if let Some(image) = &image {
        runtime.block_on(arguments.template().add(&site, &client, (pool, image), missing, &keys, &output::Terminal))?;
    }
    let machines = of_pool(&site)?;
    if existing > 0 {
        let keep = if keys.is_empty() { "" } else { "; only new ones get --ssh-key" };
        output::line(&format!(
            "{} of {} already created{keep}",
            render::count(existing.into(), "machine"),
            arguments.pool
        ))?;
    }
    // The cluster may not have noticed yet that a machine is off, so only a new agent shows that it is back.
    let mut earlier_agents = BTreeMap::new();
    let nodes = runtime.block_on(client.status(None, connect::NO_WAIT))?.nodes;
    for machine in machines.iter().filter(|machine| machine.process().pid().is_none()) {
        earlier_agents.extend(
            nodes
                .iter()
                .find(|node| node.name == machine.name)
                .and_then(|node| Some((node.name.clone(), node.started?))),
        );
        site.power_on(machine, &output::Terminal)?;
    }
    drop(lock);
    if arguments.no_wait {
        return Ok(());
    }
    runtime.block_on(wait(&client, machines, &earlier_agents, arguments.timeout, &output::Terminal))?;
    if lacks_services { arguments.apply(&site) } else { Ok(()) }
}

impl CreateArgs {
    fn template(&self) -> VmTemplate {
        VmTemplate {
            pool: self.pool.clone(),
            seed: self.seed.iter().map(|&choice| choice.into()).collect(),
            disk: self.disk,
            emulate: self.emulate,
            qemu: self.qemu.clone(),
        }
    }

    /// Applies the whole file to the machines' own cluster.
    fn apply(&self, site: &Site) -> Result<(), CommandError> {
        let mut command = Command::new(icefield_command::environment::own_binary());
        command.args(["apply", "--yes", "--server", &site.urls().join(",")]).args(self.build.options().arguments());
        command.args(self.source.define.iter().flat_map(|variable| ["-D", variable])).arg("--").arg(&self.source.file);
        let run = Run::new(&mut command, icefield_process::UNLIMITED).foreground();
        match run.stdin(Stdio::inherit()).stdout(Stdio::inherit()).stderr(Stdio::inherit()).output()?.status.code() {
            Some(0) => Ok(()),
            code => Err(CommandError::silent().code(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
        }
    }
}
