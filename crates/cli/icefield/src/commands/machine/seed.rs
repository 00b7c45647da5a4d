use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use icefield_api::PoolLimit;
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::paint::style;
use icefield_fleet::join::{TokenHolder, create_token, free_names, server_urls};
use icefield_fleet::kubernetes::{KubernetesSeeder, infrastructure_directory};
use icefield_fleet::pool_image::find_pool;
use icefield_infra::Role;
use icefield_provision::seed::{Interface, Network, Seed, SeedDirectory, authorized_keys};
use icefield_spec::{MachineFacts, Millis, Name};
use ipnet::IpNet;

use crate::args::{ClusterArgs, SourceArgs};
use crate::render::count;
use crate::source::{Evaluated, Source};
use crate::{connect, output};

/// Writes the seeds of new machines: name, address, host key and join token
///
/// Each seed is a directory in DIR with all forms in which a machine can get it: user-data for a cloud, cidata.img as a volume,
/// seed.json as the credential icefield.seed of systemd, and with --url boot-word for the kernel's command line or the DMI
/// serial number. DIR/known_hosts has the host keys. Seeds are secrets until their machines have joined.
#[derive(Debug, Args)]
pub(super) struct SeedArgs {
    /// A pool; or a single node, whose current machine is then replaced
    #[arg(value_name = "POOL|NODE")]
    name: Name,
    /// The config file, for a pool of Kubernetes machines, which no Icefield cluster knows about
    #[arg(long, conflicts_with_all = ["shared", "ttl"])]
    file: Option<PathBuf>,
    /// Set var("NAME") in --file; may be repeated
    #[arg(short = 'D', long, value_name = "NAME=VALUE", requires = "file")]
    define: Vec<String>,
    /// The number of machines; by default one for each free name of the pool that has no seed in DIR
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    /// Write one seed for all these machines, without a name and a host key: each gets the pool's next free name
    #[arg(long, conflicts_with = "address")]
    shared: bool,
    /// The directory for the seeds
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The lifetime of the join token, at most seven days
    #[arg(long, value_name = "TIME", default_value = "24h")]
    ttl: Millis,
    /// The URL at which machines reach `icefield machine serve`
    #[arg(long, value_parser = plain_url)]
    url: Option<String>,
    /// The machines' zone, if their cloud names none
    #[arg(long, value_parser = zone)]
    zone: Option<String>,
    #[command(flatten)]
    keys: SshKeyArgs,
    /// A static address instead of DHCP: that of the node, or of POOL-1, from which the others count up
    #[arg(long, value_name = "ADDRESS/PREFIX", value_parser = with_prefix, help_heading = "Network")]
    address: Option<IpNet>,
    /// The interface for that address
    #[arg(long, value_name = "NAME", default_value = "eth0", requires = "address", help_heading = "Network")]
    interface: Interface,
    /// The default gateway
    #[arg(long, value_name = "ADDRESS", requires = "address", help_heading = "Network")]
    gateway: Option<IpAddr>,
    /// A DNS resolver; may be repeated
    #[arg(long, value_name = "ADDRESS", requires = "address", help_heading = "Network")]
    dns: Vec<IpAddr>,
}

/// The option for SSH access to new machines.
#[derive(Debug, Args)]
pub(super) struct SshKeyArgs {
    /// Let the public SSH keys in this file log in as root; may be repeated
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<PathBuf>,
}

impl SshKeyArgs {
    pub(super) fn read(&self) -> Result<Vec<String>, CommandError> {
        let mut keys = Vec::new();
        for path in &self.ssh_key {
            let is_small = path.metadata().is_ok_and(|file| file.is_file() && file.len() <= Seed::MAX_SIZE as u64);
            let text = is_small.then(|| std::fs::read_to_string(path).ok()).flatten();
            keys.extend(text.and_then(|text| authorized_keys(&text)).ok_or_else(|| {
                CommandError::new(format!("{} is not an SSH public key file", path.display()))
                    .hint("pass a file such as ~/.ssh/id_ed25519.pub")
            })?);
        }
        Ok(keys)
    }
}

/// A seed that is to be written.
struct SeedRequest {
    node: Option<Name>,
    network: Option<Network>,
}

pub(super) fn run(cluster: &ClusterArgs, arguments: &SeedArgs) -> Result<(), CommandError> {
    let keys = arguments.keys.read()?;
    if let Some(file) = &arguments.file {
        return arguments.write_for_kubernetes(file, &keys);
    }
    let client = connect::require(cluster).map_err(|error| error.hint("a pool of Kubernetes machines needs --file"))?;
    let directory = SeedDirectory::new(&arguments.out);
    let _lock = directory.lock()?;
    let runtime = connect::runtime()?;
    let servers = runtime.block_on(server_urls(&client))?;
    let (holder, wanted) = runtime.block_on(arguments.choose(&client, &directory))?;
    let effect = match &holder {
        TokenHolder::Pool(pool) => format!("admits {}", count(pool.limit.into(), "machine")),
        TokenHolder::Node(_) | TokenHolder::Server => format!("replaces any existing machine named {}", arguments.name),
    };
    let token = runtime.block_on(create_token(&client, holder, arguments.ttl))?;
    let name_of = |seed: &SeedRequest| seed.node.as_ref().unwrap_or(&arguments.name).to_string();
    let ends = Some(connect::now() + arguments.ttl);
    for one in &wanted {
        let seed = Seed {
            ends,
            network: one.network.clone(),
            zone: arguments.zone.clone(),
            authorized_keys: keys.clone(),
            ..Seed::new(one.node.clone(), servers.clone(), &token)?
        };
        directory.write(&name_of(one), &seed, arguments.url.as_deref())?;
    }
    let which = match &wanted[..] {
        [first, .., last] => format!("{} to {}", name_of(first), name_of(last)),
        _ => wanted.iter().map(name_of).collect(),
    };
    let done = style("✓").green();
    let seeds = count(wanted.len() as u64, "seed");
    let out = arguments.out.display();
    output::line(&format!(
        "{done} {seeds} in {out}: {which}; the join token {} {effect}, and expires in {}",
        token.id(),
        arguments.ttl
    ))
}

impl SeedArgs {
    /// Writes a seed for each name of a Kubernetes pool that has none in the directory.
    fn write_for_kubernetes(&self, file: &Path, keys: &[String]) -> Result<(), CommandError> {
        let source = SourceArgs { file: file.into(), define: self.define.clone() };
        let Evaluated { spec, infrastructure, .. } = Source::find(&source)?.load()?;
        let name = &self.name;
        let pool = infrastructure.kubernetes.get(name).ok_or_else(|| {
            CommandError::new(format!("{} has no pool {name} of Kubernetes machines", file.display()))
                .hint("for Icefield nodes, omit --file")
        })?;
        let directory = SeedDirectory::new(&self.out);
        let _lock = directory.lock()?;
        let names = (1..=pool.count).filter_map(|number| Some((number, Name::new(&format!("{name}-{number}")).ok()?)));
        let free =
            names.filter(|(_, node)| !directory.has(node.as_str())).take(self.count.unwrap_or(u32::MAX) as usize);
        let wanted = free.map(|(number, node)| Ok((self.network(&node, number - 1)?, node)));
        let wanted: Vec<(Option<Network>, Name)> = wanted.collect::<Result<_, CommandError>>()?;
        if wanted.len() < self.count.unwrap_or(1) as usize {
            let seeded = pool.count as usize - wanted.len();
            let all = pool.count;
            let out = self.out.display();
            return Err(CommandError::new(format!(
                "{out} already has seeds for {seeded} of the {all} machines of pool {name}"
            ))
            .hint("to regenerate a seed, delete that machine's directory"));
        }
        let endpoint = if infrastructure.role(name) == Role::ControlPlane {
            pool.endpoint().to_string().parse::<SocketAddr>().ok()
        } else {
            None
        };
        if let Some((endpoint, own)) = endpoint.zip(self.address).filter(|(endpoint, own)| endpoint.ip() != own.addr())
        {
            let warning = format!("the endpoint is {endpoint}, so it must route to {}", own.addr());
            output::print_to_stderr(&format!("{} {warning}\n", style("!").yellow()));
        }
        let seeder = KubernetesSeeder::new(&infrastructure_directory(&spec.cluster)?, name, pool, &output::Terminal)?;
        let done = style("✓").green();
        let seeds = count(wanted.len() as u64, "seed");
        for (network, node) in wanted {
            let seed =
                Seed { network, zone: self.zone.clone(), authorized_keys: keys.to_vec(), ..seeder.seed(node.clone())? };
            directory.write(node.as_str(), &seed, self.url.as_deref())?;
        }
        output::line(&format!("{done} {seeds} in {}, for Kubernetes at {}", self.out.display(), pool.endpoint()))
    }

    /// Returns the machines that the token is for, and the seeds.
    async fn choose(
        &self,
        client: &Client,
        directory: &SeedDirectory,
    ) -> Result<(TokenHolder, Vec<SeedRequest>), CommandError> {
        let name = &self.name;
        let spec = client.spec().await?;
        let spec = spec.ok_or_else(|| {
            CommandError::new("the cluster declares no machines yet")
                .hint("run `icefield apply FILE` first; a pool of Kubernetes machines needs --file instead")
        })?;
        let is_node = !spec.pools.contains_key(name) && spec.fleet_node(name.as_str()).is_some();
        if (is_node || self.shared) && directory.has(name.as_str()) {
            return Err(CommandError::new(format!("{} already has a seed for {name}", self.out.display()))
                .hint("delete the existing seed, or choose another --out"));
        }
        if is_node {
            if self.shared || self.count.is_some_and(|count| count > 1) {
                return Err(CommandError::new(format!(
                    "{name} is a single node; --count and --shared only apply to pools"
                )));
            }
            let seed = SeedRequest { node: Some(name.clone()), network: self.network(name, 0)? };
            return Ok((TokenHolder::Node(Some(name.clone())), vec![seed]));
        }
        find_pool(&spec, name)?;
        let holder = |limit| TokenHolder::Pool(PoolLimit { name: name.clone(), limit });
        let nodes = client.status(None, connect::NO_WAIT).await?.nodes;
        if self.shared {
            // With --count, the token may outlast machines that are replaced.
            let limit = self
                .count
                .map_or_else(|| free_names(&nodes, name, None, |_| false).map(|free| free.len() as u32), Ok)?;
            return Ok((holder(limit), vec![SeedRequest { node: None, network: None }]));
        }
        let names = free_names(&nodes, name, self.count, |node| directory.has(node.as_str()))?;
        let wanted = names
            .into_iter()
            .map(|(number, node)| Ok(SeedRequest { network: self.network(&node, number - 1)?, node: Some(node) }));
        let wanted: Vec<SeedRequest> = wanted.collect::<Result<_, CommandError>>()?;
        Ok((holder(wanted.len() as u32), wanted))
    }

    fn network(&self, node: &Name, steps: u32) -> Result<Option<Network>, CommandError> {
        let Some(address) = self.address else { return Ok(None) };
        if self.gateway.is_some_and(|gateway| gateway.is_ipv4() != address.addr().is_ipv4()) {
            return Err(CommandError::new("--address and --gateway must both be IPv4 or both be IPv6"));
        }
        let first =
            Network { interface: self.interface.clone(), address, gateway: self.gateway, dns: self.dns.clone() };
        first.with_address_offset(steps).map(Some).ok_or_else(|| {
            CommandError::new(format!(
                "counting from {address}, {node} would not get a usable host address in the subnet"
            ))
            .hint("start at another address, or use a larger subnet")
        })
    }
}

fn with_prefix(text: &str) -> Result<IpNet, &'static str> {
    text.parse().map_err(|_| "expected CIDR notation, such as 10.0.0.11/24")
}

fn plain_url(text: &str) -> Result<String, &'static str> {
    let is_word = text.bytes().all(|letter| letter.is_ascii_alphanumeric() || b":/.-_[]".contains(&letter));
    (text.len() > 7 && text.starts_with("http://") && is_word)
        .then(|| text.to_owned())
        .ok_or("expected a URL such as http://10.0.0.1:7780")
}

fn zone(text: &str) -> Result<String, &'static str> {
    MachineFacts::is_zone(text)
        .then(|| text.to_owned())
        .ok_or("a zone must be 1 to 63 characters: letters, digits, '.', '_', '/' and '-'")
}
