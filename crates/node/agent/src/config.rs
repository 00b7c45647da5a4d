use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use icefield_api::Capacity;
use icefield_dns::Forward;
use icefield_nix::{NixConfig, Sources};
use icefield_spec::{Host, Name};
use icefield_worker::TemplateWorker;

use crate::{
    ExchangeConfig, GuestConfig, HostConfig, LogLimits, LogRetention, Security, ServiceUsers, SystemConfig, Timings,
};

/// The configuration of an agent.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// The node that the agent runs on.
    pub node: Name,
    /// The URLs of the cluster's servers; at least one.
    pub servers: Vec<String>,
    /// The credentials by which the agent and the servers authenticate each other.
    pub security: Security,
    /// The data directory. Every agent needs its own.
    pub data: PathBuf,
    /// The address on which this node's replicas listen and are reached.
    pub address: Host,
    /// The address of the agent's own API, which only servers use; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The address of an unauthenticated metrics endpoint; with `None`, metrics are only available through the servers.
    pub metrics: Option<SocketAddr>,
    /// The resources of the machine.
    pub capacity: Capacity,
    /// The working directory of `exec` programs; without one, each replica has its own.
    pub exec_dir: Option<PathBuf>,
    /// The Nix executable and the store that `nix` units run from.
    pub nix: NixConfig,
    /// The binary caches from which missing closures are fetched.
    pub sources: Sources,
    /// The peer-to-peer closure distribution settings; `None` disables it.
    pub exchange: Option<ExchangeConfig>,
    /// The environment variables that every replica gets, such as `PATH`. The agent's own environment is not inherited.
    pub base_env: BTreeMap<String, String>,
    /// The users that services run as.
    pub users: ServiceUsers,
    /// The command that invokes [`crate::shim_main`]: an executable and its hidden subcommand, such as `/proc/self/exe shim`. It must work
    /// from any working directory.
    pub shim_command: Vec<OsString>,
    /// Renders the templates of replicas' files.
    pub templates: TemplateWorker,
    /// True if secrets may be kept on disk when the machine has no in-memory file system. Only for clusters of one machine.
    pub secrets_on_disk: bool,
    /// The agent's timeouts and intervals.
    pub timings: Timings,
    /// The per-replica log rotation limits.
    pub log: LogLimits,
    /// The retention limits for logs of removed replicas.
    pub archived_logs: LogRetention,
    /// The NixOS activation settings; `None` disables activation.
    pub system: Option<SystemConfig>,
    /// True if the agent tries its sandbox drivers before it offers them.
    pub checks_drivers: bool,
    /// The settings for virtual machines.
    pub guests: GuestConfig,
    /// The service discovery DNS settings; `None` disables the DNS server.
    pub dns: Option<DnsConfig>,
    /// The parts of the machine's configuration that the agent manages.
    pub host: HostConfig,
    /// The clock monitor settings; `None` disables it.
    pub clock: Option<icefield_clock::ClockConfig>,
}

/// The settings of an agent's DNS server.
#[derive(Debug, Clone)]
pub struct DnsConfig {
    /// The address to listen on: one of this node's, or a loopback address. Port 0 takes a free one. Replicas get it as
    /// `ICEFIELD_DNS`.
    pub listen: SocketAddr,
    /// The upstream resolvers for external names.
    pub forward: Forward,
}
