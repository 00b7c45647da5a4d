use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use icefield_api::{ApplyRequest, NodeState, PoolLimit};
use icefield_client::{Client};
use icefield_provision::image::{Format};
use icefield_provision::local::{Bridge, LocalMachine, MachineSettings, SeedForm, has_kvm};
use icefield_provision::seed::{Network, Seed};
use icefield_spec::{Bytes, Millis, Name, Pool, Spec, Timestamp};

use super::join::{CONSOLE_PREFIX};
use super::seed::{SshKeyArgs, free_names, server_urls};
use super::site::{Site};
use crate::args::{ClusterArgs, SourceArgs};
use crate::command_error::{CommandError};
use crate::commands::image::{summary};
use crate::commands::auth::join_token::{self, TokenHolder};
use crate::paint::{one_line, style};
use crate::pool_image::{ImageOptions, PoolImage, find_pool};
use crate::source::{Source};
use crate::{connect, output, render};

/// The memory in bytes that a machine has for its system, besides that for replicas.
const SYSTEM_MEMORY: u64 = 512 << 20;
/// The time within which new machines must join.
const TOKEN_TTL: Millis = Millis::new(24 * 3_600_000);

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
    image: ImageOptions,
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
            .hint("raise its count"));
    }
    if Command::new("qemu-system-x86_64").arg("--version").output().is_err() {
        return Err(
            CommandError::new("QEMU is not installed").hint("on Debian: apt install qemu-system-x86 qemu-utils")
        );
    }
    let keys = arguments.keys.read()?;
    let lock = Site::lock()?;
    Site::check_cluster(cluster)?;
    let of_pool = |site: &Site| -> Result<Vec<LocalMachine>, CommandError> {
        Ok(site.machines()?.into_iter().filter(|machine| machine.settings.pool == arguments.pool).collect())
    };
    let existing = Site::open()?.as_ref().map(of_pool).transpose()?.map_or(0, |machines| machines.len() as u32);
    let missing = count.saturating_sub(existing);
    let image = (missing > 0)
        .then(|| arguments.image.get(&spec, source.directory(), &arguments.pool, Format::QCOW2))
        .transpose()?;
    if let Some(image) = &image {
        output::line(&summary(&arguments.pool, image))?;
    }
    let site = Site::start(cluster)?;
    let client = site.client()?;
    let runtime = connect::runtime()?;
    let lacks_services = site.has_own_server() && runtime.block_on(declare_machines(&client, &spec))?;
    if let Some(image) = &image {
        runtime.block_on(arguments.add(&site, &client, (pool, image), missing, &keys))?;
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
        site.power_on(machine)?;
    }
    drop(lock);
    if arguments.no_wait {
        return Ok(());
    }
    runtime.block_on(wait(&client, machines, &earlier_agents, arguments.timeout))?;
    if lacks_services { arguments.apply(&site) } else { Ok(()) }
}

/// Applies only the machines of a spec to a cluster without services. Otherwise the first machine to boot would get all replicas.
/// Returns true if the rest of the spec is still to be applied.
async fn declare_machines(client: &Client, spec: &Spec) -> Result<bool, CommandError> {
    let has_work = |spec: &Spec| !spec.services.is_empty() || !spec.jobs.is_empty();
    if client.spec().await?.as_ref().is_some_and(has_work) {
        return Ok(false);
    }
    let machines = Spec {
        lease: spec.lease,
        bases: spec.bases.clone(),
        nodes: spec.nodes.clone(),
        pools: spec.pools.clone(),
        ..Spec::empty(spec.cluster.clone())
    };
    client.apply(&ApplyRequest::unconditional(machines)).await?;
    Ok(has_work(spec))
}

impl CreateArgs {
    /// Creates `count` further machines, which are off.
    async fn add(
        &self,
        site: &Site,
        client: &Client,
        (pool, image): (&Pool, &PoolImage),
        count: u32,
        keys: &[String],
    ) -> Result<(), CommandError> {
        let machines = site.machines()?;
        let servers = server_urls(client).await?;
        let nodes = client.status(None, connect::NO_WAIT).await?.nodes;
        let names =
            free_names(&nodes, &self.pool, Some(count), |name| machines.iter().any(|machine| machine.name == *name))?;
        let slots: Vec<u8> =
            Bridge::SLOTS.filter(|slot| machines.iter().all(|machine| machine.settings.slot != *slot)).collect();
        if slots.len() < names.len() {
            return Err(CommandError::new(format!(
                "the local network supports at most {} machines",
                Bridge::SLOTS.len()
            )));
        }
        let holder = TokenHolder::Pool(PoolLimit { name: self.pool.clone(), limit: count });
        let token = join_token::create(client, holder, TOKEN_TTL).await?;
        let emulated = self.emulate || !has_kvm();
        if emulated && !self.emulate {
            output::line(&format!(
                "{} KVM is unavailable, so the machines are emulated and take minutes to boot; check progress with `icefield \
                 machine console NAME --log`",
                style("!").yellow()
            ))?;
        }
        let bridge = site.bridge();
        let image = site.keep(image)?;
        for (((_, name), slot), form) in names.into_iter().zip(slots).zip(self.seed.iter().cycle()) {
            let interface = "eth1".parse().expect("the name is valid");
            let seed = Seed {
                network: Some(Network {
                    interface,
                    address: bridge.address(slot).into(),
                    gateway: None,
                    dns: Vec::new(),
                }),
                authorized_keys: keys.to_vec(),
                // Only root on this computer can reach the console, and root can read the disk anyway.
                console_shell: true,
                ..Seed::new(Some(name.clone()), servers.clone(), &token)?
            };
            // An interrupted command may have left one.
            site.seeds().remove(name.as_str())?;
            site.seeds().write(name.as_str(), &seed, None)?;
            let settings = MachineSettings {
                pool: self.pool.clone(),
                image: image.clone(),
                bridge,
                slot,
                cores: pool.machine.cpu.millis().div_ceil(1_000),
                memory: Bytes::new(pool.machine.memory.get().saturating_add(SYSTEM_MEMORY)),
                disk: self.disk,
                form: (*form).into(),
                emulated,
                arguments: self.qemu.clone(),
            };
            LocalMachine::create(&site.machine_directory(), name, settings)?;
        }
        Ok(())
    }

    /// Applies the whole file to the machines' own cluster.
    fn apply(&self, site: &Site) -> Result<(), CommandError> {
        let mut command = Command::new(crate::own_binary());
        command.args(["apply", "--yes", "--server", &site.urls().join(",")]).args(self.image.build.arguments());
        command.args(self.source.define.iter().flat_map(|variable| ["-D", variable])).arg("--").arg(&self.source.file);
        match command.status()?.code() {
            Some(0) => Ok(()),
            code => Err(CommandError::silent().code(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
        }
    }
}

/// Waits until the agents of all machines report, and shows what their consoles say meanwhile.
async fn wait(
    client: &Client,
    mut machines: Vec<LocalMachine>,
    earlier_agents: &BTreeMap<Name, Timestamp>,
    limit: Millis,
) -> Result<(), CommandError> {
    let began = Instant::now();
    let mut said: BTreeMap<Name, String> = BTreeMap::new();
    loop {
        let mut nodes = client.status(None, connect::NO_WAIT).await?.nodes;
        nodes.retain(|node| node.started.as_ref() != earlier_agents.get(&node.name));
        let state_of =
            |machine: &LocalMachine| nodes.iter().find(|node| node.name == machine.name).map(|node| node.state);
        let is_up = |machine: &mut LocalMachine| {
            !matches!(state_of(machine), None | Some(NodeState::Joining | NodeState::Lost | NodeState::Suspect))
        };
        for machine in machines.extract_if(.., is_up) {
            let state = state_of(&machine).unwrap_or(NodeState::Ready);
            output::line(&format!(
                "{} {} is {state}, after {} s",
                style("✓").green(),
                machine.name,
                began.elapsed().as_secs()
            ))?;
        }
        for machine in &machines {
            let name = &machine.name;
            if machine.process().pid().is_none() {
                return Err(CommandError::new(format!("{name} is off"))
                    .cause(machine.process().log_tail())
                    .hint(format!("`icefield machine destroy {name}` deletes it")));
            }
            let log = machine.console_log(8 << 10);
            let waits = log
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix(CONSOLE_PREFIX))
                .filter(|line| line.starts_with("cannot"));
            if let Some(line) = waits.filter(|line| said.get(name).is_none_or(|known| known != line)) {
                output::line(&format!("{} {name}: {}", style("…").yellow(), one_line(line.to_owned())))?;
                said.insert(name.clone(), line.to_owned());
            }
        }
        match machines.first() {
            None => return Ok(()),
            Some(late) if began.elapsed() > limit.duration() => {
                return Err(CommandError::new(format!(
                    "{} did not join within {limit}; the machines keep running",
                    late.name
                ))
                .hint(format!("see its boot log with `icefield machine console {} --log`", late.name)));
            }
            Some(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    }
}
