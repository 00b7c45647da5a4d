use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use icefield_api::{ApplyRequest, NodeState, PoolLimit};
use icefield_client::Client;
use icefield_command::client::NO_WAIT;
use icefield_command::paint::one_line;
use icefield_command::{CommandError, MessageKind, Reporter};
use icefield_provision::local::{Bridge, LocalMachine, MachineSettings, SeedForm, has_kvm};
use icefield_provision::seed::{Network, Seed};
use icefield_spec::{Bytes, Millis, Name, Pool, Spec, Timestamp};

use super::Site;
use crate::join::{TokenHolder, create_token, free_names, server_urls};
use crate::pool_image::PoolImage;

/// The memory reserved for a VM's operating system, in bytes.
const SYSTEM_MEMORY: u64 = 512 << 20;
/// The TTL of new machines' join tokens.
const TOKEN_TTL: Millis = Millis::new(24 * 3_600_000);
/// The prefix of Icefield's messages on the serial console.
pub const CONSOLE_PREFIX: &str = "icefield: ";

/// The settings that new VMs share.
#[derive(Debug)]
pub struct VmTemplate {
    /// The pool that the VMs join.
    pub pool: Name,
    /// The seed formats, used round-robin.
    pub seed: Vec<SeedForm>,
    /// The size of each disk.
    pub disk: Bytes,
    /// True to emulate even if KVM is available.
    pub emulate: bool,
    /// Extra arguments for QEMU.
    pub qemu: Vec<String>,
}

impl VmTemplate {
    /// Creates `count` additional VMs, powered off.
    pub async fn add(
        &self,
        site: &Site,
        client: &Client,
        (pool, image): (&Pool, &PoolImage),
        count: u32,
        keys: &[String],
        reporter: &dyn Reporter,
    ) -> Result<(), CommandError> {
        let machines = site.machines()?;
        let servers = server_urls(client).await?;
        let nodes = client.status(None, NO_WAIT).await?.nodes;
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
        let token = create_token(client, holder, TOKEN_TTL).await?;
        let emulated = self.emulate || !has_kvm();
        if emulated && !self.emulate {
            reporter.report(
                MessageKind::Warning,
                "KVM is unavailable, so the machines are emulated and take minutes to boot; \
                 check progress with `icefield machine console NAME --log`",
            );
        }
        let bridge = site.bridge();
        let image = site.pin_image(image)?;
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
                form: *form,
                emulated,
                arguments: self.qemu.clone(),
            };
            LocalMachine::create(&site.machine_directory(), name, settings)?;
        }
        Ok(())
    }
}

/// Applies only the machines of a spec to a cluster without services. Otherwise the first machine to boot would get all replicas.
/// Returns true if the rest of the spec is still to be applied.
pub async fn declare_machines(client: &Client, spec: &Spec) -> Result<bool, CommandError> {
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

/// Waits until all agents have reported, relaying console messages meanwhile.
pub async fn wait(
    client: &Client,
    mut machines: Vec<LocalMachine>,
    earlier_agents: &BTreeMap<Name, Timestamp>,
    limit: Millis,
    reporter: &dyn Reporter,
) -> Result<(), CommandError> {
    let began = Instant::now();
    let mut said: BTreeMap<Name, String> = BTreeMap::new();
    loop {
        let mut nodes = client.status(None, NO_WAIT).await?.nodes;
        nodes.retain(|node| node.started.as_ref() != earlier_agents.get(&node.name));
        let state_of =
            |machine: &LocalMachine| nodes.iter().find(|node| node.name == machine.name).map(|node| node.state);
        let is_up = |machine: &mut LocalMachine| {
            !matches!(state_of(machine), None | Some(NodeState::Joining | NodeState::Lost | NodeState::Suspect))
        };
        for machine in machines.extract_if(.., is_up) {
            let state = state_of(&machine).unwrap_or(NodeState::Ready);
            reporter.report(
                MessageKind::Success,
                &format!("{} is {state}, after {} s", machine.name, began.elapsed().as_secs()),
            );
        }
        for machine in &machines {
            let name = &machine.name;
            if machine.process().pid().is_none() {
                return Err(CommandError::new(format!("{name} is off"))
                    .cause(machine.process().log_tail())
                    .hint(format!("`icefield machine destroy {name}` deletes the machine")));
            }
            let log = machine.console_log(8 << 10);
            let waits = log
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix(CONSOLE_PREFIX))
                .filter(|line| line.starts_with("cannot"));
            if let Some(line) = waits.filter(|line| said.get(name).is_none_or(|known| known != line)) {
                reporter.report(MessageKind::Progress, &format!("{name}: {}", one_line(line.to_owned())));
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
