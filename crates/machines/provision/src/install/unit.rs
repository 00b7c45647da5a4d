use std::net::{IpAddr, SocketAddr};

use icefield_spec::Name;

use super::{AGENT_DATA, GIT_PORT, PROGRAM, SERVER_DATA, SERVER_PORT};

/// The user that the server runs as.
pub(super) const SERVER_USER: &str = "icefield-server";

/// A server needs its directory and its port, and nothing else of the machine.
const SERVER_SETTINGS: &str = "\
# A server that was removed from the cluster exits with 5.
RestartPreventExitStatus=5
StateDirectory=icefield/server
StateDirectoryMode=0700
UMask=0077
# Its memory holds keys.
LimitCORE=0
CapabilityBoundingSet=
LockPersonality=yes
MemoryDenyWriteExecute=yes
NoNewPrivileges=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict
RemoveIPC=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
";

/// An agent cannot be confined like a server: its replicas would inherit that.
const AGENT_SETTINGS: &str = "\
# Service users must traverse it to reach their own directories.
StateDirectory=icefield
StateDirectoryMode=0711
# Its memory holds keys and secrets. Services can raise the limit for themselves.
LimitCORE=0:infinity
# Replicas and wireguard-go keep running while the agent is replaced.
KillMode=process
Delegate=yes
";

/// Unlike a server, the git endpoint must create namespaces. Root lets it give its listener and its builds unprivileged UIDs.
const GIT_SETTINGS: &str = "\
# An OOM-killed build must not stop the endpoint.
OOMPolicy=continue
# Its memory holds keys and secrets.
LimitCORE=0
ProtectHome=yes
ProtectSystem=full
";

const UNITS: &str = "/etc/systemd/system";

const AFTER_NETWORK_ONLINE: &str = "Wants=network-online.target\nAfter=network-online.target time-sync.target";

/// A systemd unit for a server, a git endpoint or an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// The systemd unit's name, without `.service`.
    pub name: &'static str,
    /// The contents of the unit file.
    pub text: String,
    /// The directory of the unit file.
    pub(super) directory: &'static str,
}

impl Unit {
    /// The exit code that tells systemd not to restart the agent's unit on a Kubernetes machine.
    pub const NO_AGENT: u8 = 6;
    /// The name of the server's unit.
    pub const SERVER: &str = "icefield-server";
    /// The name of the agent's unit.
    pub const AGENT: &str = "icefield-agent";
    /// The name of the git endpoint's unit.
    pub const GIT: &str = "icefield-git";

    /// Returns the address in the agent's unit on this machine; `None` if there is no such unit.
    pub fn installed_agent_address() -> Option<IpAddr> {
        let text = [UNITS, super::nixos::UNITS].iter().find_map(|directory| {
            std::fs::read_to_string(format!("{directory}/{}.service", Self::AGENT))
                .ok()
                .filter(|text| text.contains("--address "))
        })?;
        text.split_whitespace().skip_while(|word| *word != "--address").nth(1)?.parse().ok()
    }

    pub(super) fn for_git(program: &str, address: IpAddr) -> Self {
        let [server, ssh, https] = [SERVER_PORT, GIT_PORT, GIT_PORT + 1].map(|port| SocketAddr::new(address, port));
        let command =
            format!("{program} git serve --data {SERVER_DATA} --server https://{server} --ssh {ssh} --https {https}");
        Self::new(Self::GIT, &format!("{AFTER_NETWORK_ONLINE} {}.service", Self::SERVER), &command, GIT_SETTINGS)
    }

    pub(super) fn for_server(program: &str, name: &Name, address: IpAddr) -> Self {
        let listen = SocketAddr::new(address, SERVER_PORT);
        let command = format!("{program} server --name {name} --listen {listen} --data {SERVER_DATA} $FIRST_START");
        Self::new(Self::SERVER, AFTER_NETWORK_ONLINE, &command, &format!("User={SERVER_USER}\n{SERVER_SETTINGS}"))
    }

    /// Creates the unit of an agent. `servers` are URLs without spaces, `%` and `$`.
    pub(super) fn for_agent(program: &str, name: &Name, address: IpAddr, servers: &[String]) -> Self {
        let servers = servers.join(",");
        let command = format!(
            "{program} agent --node {name} --address {address} --data {AGENT_DATA} --manage-host --server {servers}"
        );
        Self::new(Self::AGENT, AFTER_NETWORK_ONLINE, &command, AGENT_SETTINGS)
    }

    /// Creates the unit of an agent that gets its identity at boot. It waits for the network by itself.
    pub(crate) fn for_image() -> Self {
        Self::new(
            Self::AGENT,
            "After=network.target cloud-config.target",
            &format!("{PROGRAM} machine join"),
            &format!(
                "{AGENT_SETTINGS}# A machine of Kubernetes runs no agent.\nSuccessExitStatus={code}\nRestartPreventExitStatus={code}\n",
                code = Self::NO_AGENT
            ),
        )
    }

    fn new(name: &'static str, order: &str, command: &str, settings: &str) -> Self {
        let role = name.trim_start_matches("icefield-");
        let first_start = first_start_file(name);
        let text = format!(
            "\
# Written by Icefield. `systemctl edit {name}` keeps your changes apart from this file.
[Unit]
Description=Icefield {role}
{order}
StartLimitIntervalSec=0

[Service]
EnvironmentFile=-{first_start}
ExecStart={command}
Restart=always
RestartSec=1s
# This keeps its ports from other users while it restarts.
FileDescriptorStoreMax=8
{settings}
[Install]
WantedBy=multi-user.target
"
        );
        Self { name, text, directory: UNITS }
    }

    /// Returns the path of the unit file.
    pub fn path(&self) -> String {
        format!("{}/{}.service", self.directory, self.name)
    }
}

/// Returns the path of the environment file for a unit's first start, with the bootstrap flag or join token. It is never on disk, so a
/// machine that loses its data directory cannot bootstrap a second cluster at its next boot.
pub(super) fn first_start_file(unit: &str) -> String {
    format!("/run/{unit}.first-start")
}
