use std::net::IpAddr;
use std::{fmt, io};

use icefield_api::NodeInfo;
use icefield_pki::JoinToken;
use icefield_spec::Name;

use super::unit::{SERVER_USER, first_start_file};
use super::{
    AGENT_DATA, BackupSource, HostFacts, PACKAGED_BINARY, PROGRAM, Program, SERVER_DATA, Shell, Unit, nixos, packages,
};

/// The timeout for a server or agent to join, in seconds.
const JOIN_TIMEOUT_SECS: u32 = 120;

/// The desired installation on one machine.
#[derive(Debug, Clone)]
pub struct Installation {
    /// The name of its server and of its node.
    pub name: Name,
    /// The IP address of its server and node.
    pub address: IpAddr,
    /// True if the host is to run a server.
    pub server: bool,
    /// True if its server has a git endpoint.
    pub git: bool,
    /// True if the machine runs NixOS.
    pub is_nixos: bool,
    /// True if the host is to run an agent.
    pub agent: bool,
    /// True if its node must join again, because the cluster no longer accepts its certificate.
    pub rejoins: bool,
    /// True if it has a server that is no member of the cluster, and must never start with its current data again.
    pub retires_server: bool,
    /// The URLs of the cluster's servers, without spaces, `%` and `$`.
    pub servers: Vec<String>,
    /// The packages to install with APT.
    pub packages: Vec<String>,
    /// The binary to install.
    pub program: Program,
    /// The backup from which its server gets its state.
    pub restore: Option<BackupSource>,
}

/// One idempotent installation step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Installs packages with APT.
    InstallPackages(Vec<String>),
    /// Stops and disables the server and its git endpoint, and renames the server's data directory.
    RetireServer,
    /// Copies the binary.
    CopyBinary,
    /// Creates the server's user.
    CreateUser,
    /// Writes the server's data directory from a backup.
    Restore(BackupSource),
    /// Writes a systemd unit file.
    WriteUnit(Unit),
    /// Enables and starts the server.
    StartServer,
    /// Enables and starts the git endpoint.
    StartGit,
    /// Leaves the git endpoint's arguments to the NixOS module, which brings its tools.
    PrepareGit,
    /// Enables and starts the agent.
    StartAgent,
}

/// The bootstrap mode of a server or agent, used only for its first start.
#[derive(Debug)]
pub enum FirstStart {
    /// Bootstrap a new cluster.
    NewCluster,
    /// Create a CA for the restored state.
    Restored,
    /// Join with this token.
    Join(JoinToken),
}

impl Installation {
    /// Plans the steps for a machine with these `facts`; none if it is up to date.
    pub fn steps(&self, facts: &HostFacts) -> Vec<Step> {
        let is_same = |hash: &Option<String>| hash.as_ref() == Some(&self.program.sha256);
        // Use a binary from a package manager in place, so that package upgrades take effect.
        let path = if is_same(&facts.packaged) && facts.installed.is_none() { PACKAGED_BINARY } else { PROGRAM };
        let mut steps = Vec::new();
        if path == PROGRAM && !is_same(&facts.installed) {
            steps.push(Step::CopyBinary);
        }
        if !self.packages.is_empty() {
            // This restarts the units, too: an agent looks for its tools when it starts.
            steps.insert(0, Step::InstallPackages(self.packages.clone()));
        }
        let keeps_program = steps.is_empty();
        if self.retires_server {
            steps.insert(0, Step::RetireServer);
        }
        let keeps_server = keeps_program && !self.retires_server;
        let adapt = |unit| if self.is_nixos { nixos::adapt(unit) } else { unit };
        let server = adapt(Unit::for_server(path, &self.name, self.address));
        if self.server && !(keeps_server && facts.server.is_some() && facts.runs(&server)) {
            steps.extend((!self.is_nixos).then_some(Step::CreateUser));
            steps.extend(self.restore.clone().filter(|_| !facts.server_was_restored).map(Step::Restore));
            steps.extend([Step::WriteUnit(server), Step::StartServer]);
        }
        let git = adapt(Unit::for_git(path, self.address));
        if self.git && !(keeps_server && facts.runs(&git)) {
            let needs_base = self.is_nixos && (facts.lacks("git") || facts.lacks("bubblewrap"));
            steps.extend([Step::WriteUnit(git), if needs_base { Step::PrepareGit } else { Step::StartGit }]);
        }
        let agent = adapt(Unit::for_agent(path, &self.name, self.address, &self.servers));
        if self.agent && (self.rejoins || !(keeps_program && facts.node.is_some() && facts.runs(&agent))) {
            steps.extend([Step::WriteUnit(agent), Step::StartAgent]);
        }
        steps
    }

    /// Executes a step, and returns its report for the user, if it has one. `first` is required for the first start of a unit.
    ///
    /// # Errors
    /// The machine is unreachable, or the step fails there.
    pub fn take(&self, step: &Step, shell: &Shell, first: Option<FirstStart>) -> io::Result<Option<String>> {
        if self.is_nixos && *step == Step::CopyBinary {
            nixos::copy_closure(&self.program, shell)?;
        }
        match step {
            Step::InstallPackages(missing) => shell.run(&packages::install(missing)),
            Step::RetireServer => shell.run(&format!(
                "{} 2>/dev/null || true
                {}
                mv {SERVER_DATA} {SERVER_DATA}.$(date +%s)",
                self.disable(Unit::GIT),
                self.disable(Unit::SERVER)
            )),
            Step::CopyBinary => self.program.stage(shell, None).and_then(|()| shell.run(&format!("mv {PROGRAM}.new {PROGRAM}"))),
            Step::CreateUser => shell.run(&format!(
                "id {SERVER_USER} >/dev/null 2>&1 || useradd --system --user-group --home-dir {SERVER_DATA} --shell /bin/false {SERVER_USER}
                install -d -m 711 /var/lib/icefield"
            )),
            Step::Restore(source) => return source.restore(self, shell).map(Some),
            Step::WriteUnit(unit) => shell.run_with_stdin(&format!("mkdir -p {1}; cat > {0}.new; sync {0}.new; mv {0}.new {0}", unit.path(), unit.directory), &unit.text),
            Step::StartServer => {
                let (settings, proof) = match first {
                    // An interrupted start may have obtained a certificate without becoming a Raft member.
                    None => (format!("FIRST_START=--join {}", self.servers.join(",")), "identity.pem"),
                    Some(FirstStart::NewCluster) => ("FIRST_START=--new-cluster".into(), "admin-token"),
                    Some(FirstStart::Restored) => (String::new(), "admin-token"),
                    Some(FirstStart::Join(token)) => {
                        (format!("FIRST_START=--join {}\n{}", self.servers.join(","), variable(&token)), "identity.pem")
                    }
                };
                shell.run_with_stdin(&self.start(Unit::SERVER, &format!("{SERVER_DATA}/{proof}"), false), &settings)
            }
            Step::StartGit => shell.run_with_stdin(&self.start(Unit::GIT, &format!("{SERVER_DATA}-git"), false), ""),
            Step::PrepareGit => shell.run(&nixos::write_arguments(Unit::GIT)),
            Step::StartAgent => {
                let settings = if let Some(FirstStart::Join(token)) = &first { variable(token) } else { String::new() };
                shell.run_with_stdin(&self.start(Unit::AGENT, &format!("{AGENT_DATA}/identity.pem"), self.rejoins), &settings)
            }
        }
        .map(|_| None)
    }

    /// Makes the machine's agent try its sandbox drivers, and returns the results.
    ///
    /// # Errors
    /// The machine is unreachable, or the agent has no results after five minutes.
    pub fn check_drivers(shell: &Shell) -> io::Result<NodeInfo> {
        let file = format!("{AGENT_DATA}/{}", NodeInfo::FILE_NAME);
        let text = shell.run(&format!(
            "rm -f {file}
            for _ in $(seq 1500); do [ ! -e {file} ] || exec cat {file}; sleep 0.2; done
            echo 'the agent has not tried them; see `journalctl -u icefield-agent`' >&2; exit 1"
        ))?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Returns the command that stops and disables a unit.
    fn disable(&self, unit: &str) -> String {
        if self.is_nixos { nixos::disable(unit) } else { format!("systemctl -q disable --now {unit}") }
    }

    /// Returns a script that starts a unit with first-start settings from stdin. It waits until the file `proof` exists (or is rewritten,
    /// with `is_replaced`) and the unit has stayed up briefly. If the unit exits first, the script prints its log, and disables it unless
    /// the file exists.
    fn start(&self, unit: &str, proof: &str, is_replaced: bool) -> String {
        let file = first_start_file(unit);
        let enable = if self.is_nixos { nixos::enable(unit) } else { format!("systemctl -q enable {unit}") };
        let disable = self.disable(unit);
        let test = if is_replaced { format!("{proof} -nt {file}") } else { format!("-e {proof}") };
        format!(
            r#"trap 'rm -f {file}' EXIT
        (umask 077; cat > {file})
        {enable}
        systemctl daemon-reload
        since=$(date +%s)
        systemctl restart {unit}
        first=$(systemctl show -P MainPID {unit})
        while [ "$first" != 0 ] && [ $(($(date +%s) - since)) -lt {JOIN_TIMEOUT_SECS} ]; do
          [ {test} ] && found=1
          sleep 1
          [ "$(systemctl show -P MainPID {unit})" = "$first" ] || break
          [ -z "${{found:-}}" ] || exit 0
        done
        [ -e {proof} ] || {disable}
        echo "{unit} failed to start:" >&2
        journalctl -q -o cat -n 8 --since "@$since" _SYSTEMD_UNIT={unit}.service >&2
        exit 1"#
        )
    }
}

fn variable(token: &JoinToken) -> String {
    format!("ICEFIELD_JOIN_TOKEN={}", token.reveal())
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InstallPackages(packages) => write!(f, "install the packages {}", packages.join(", ")),
            Self::RetireServer => write!(f, "stop the old server, and rename {SERVER_DATA}"),
            Self::CopyBinary => write!(f, "copy the binary to {PROGRAM}"),
            Self::CreateUser => write!(f, "create the user {SERVER_USER}"),
            Self::Restore(source) => write!(f, "restore the control plane from {}, as a standby", source.target),
            Self::WriteUnit(unit) => write!(f, "write {}", unit.path()),
            Self::StartServer => write!(f, "enable and start {}", Unit::SERVER),
            Self::StartGit => write!(f, "enable and start {}", Unit::GIT),
            Self::PrepareGit => write!(f, "set up {}; it starts with this machine's base", Unit::GIT),
            Self::StartAgent => {
                write!(f, "enable and start {}; it registers as a name server", Unit::AGENT)
            }
        }
    }
}
