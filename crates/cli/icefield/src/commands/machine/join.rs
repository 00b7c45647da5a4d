use std::ffi::OsString;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use clap::Args;
use icefield_backoff::Backoff;
use icefield_client::JoinError;
use icefield_command::CommandError;
use icefield_command::paint::one_line;
use icefield_fleet::local::CONSOLE_PREFIX;
use icefield_process::{Run, SHORT};
use icefield_provision::boot::{Boot, BootError, Booted, ClockCheck, JoinedCluster};
use icefield_provision::install::{AGENT_DATA, AGENT_PORT, Unit};
use rustix::fs::OFlags;

use crate::connect;
use crate::daemon::log_to_stderr;

/// The initial and maximum retry backoff.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The backoff after the cluster rejects the machine. Each rejection adds an audit log entry.
const REJECTION_BACKOFF: Duration = Duration::from_secs(30);

/// Joins this machine using its seed, and runs the agent; images do this at boot
///
/// Looks for the seed in the systemd credential icefield.seed, at a URL on the kernel command line or in the DMI serial number, and in
/// /etc/icefield/seed.json. Sets the hostname, address and SSH keys, and corrects large clock skew. While something is missing, it retries
/// and reports the reason in its log and on the console. With a Kubernetes seed, it runs kubeadm instead of an agent, and then exits with
/// 6.
#[derive(Debug, Args)]
pub(super) struct JoinArgs {
    /// The file with the seed
    #[arg(long, value_name = "FILE")]
    seed: Option<PathBuf>,
    /// The directory for the agent's state
    #[arg(long, value_name = "DIR", default_value = AGENT_DATA)]
    data: PathBuf,
    /// The address for replicas [default: the seed's, else the one that routes to the servers]
    #[arg(long)]
    address: Option<IpAddr>,
    /// The agent API port; the cache uses the next one. 0 picks free ports for both
    #[arg(long, default_value_t = AGENT_PORT, value_parser = clap::value_parser!(u16).range(..65_535))]
    port: u16,
    /// Leave the machine's host name, network, resolver, firewall, SSH keys and clock alone
    #[arg(long)]
    no_setup: bool,
    /// The directory with the machine's DMI data
    #[arg(long, hide = true, value_name = "DIR", default_value = "/sys/class/dmi/id")]
    dmi: PathBuf,
    /// Extra arguments for `icefield agent`
    #[arg(last = true, value_name = "OPTION")]
    agent: Vec<OsString>,
}

pub(super) fn run(arguments: JoinArgs) -> Result<u8, CommandError> {
    log_to_stderr();
    let JoinArgs { seed, data, address, port, no_setup, dmi, agent } = arguments;
    icefield_agent::check_format(&data).map_err(|error| CommandError::caused_by("cannot start the agent", &error))?;
    let boot = Boot { seed, data, address, configures_host: !no_setup, dmi };
    let Booted { node, address, servers, is_new, clock } = match connect::runtime()?.block_on(until_booted(&boot)) {
        JoinedCluster::Icefield(booted) => booted,
        JoinedCluster::Kubernetes(node) => {
            announce(&boot, &format!("this machine is Kubernetes node {node}"));
            return Ok(Unit::NO_AGENT);
        }
    };
    if is_new {
        icefield_agent::accept_any_generation(&boot.data)
            .map_err(|error| CommandError::caused_by("cannot start the agent", &error))?;
    }
    announce(&boot, &format!("this machine {} {node}, at {address}", if is_new { "has joined as" } else { "is" }));
    if let Some(check) = clock {
        announce(&boot, "the clock is wrong, and will be set once a server responds");
        let mut command = Command::new("systemd-run");
        command
            .args(["--quiet", "--collect", "--unit=icefield-clock"])
            .arg(icefield_command::environment::own_binary())
            .args(["machine", "set-clock"]);
        // It fails if it runs already, since an earlier start of the agent.
        let check = serde_json::to_string(&check).expect("strings and numbers always serialize");
        let _ = Run::new(command.arg(check), SHORT).output();
    }
    let mut command = Command::new(icefield_command::environment::own_binary());
    command.args(["agent", "--node", node.as_str(), "--address", &address.to_string(), "--server", &servers.join(",")]);
    if boot.configures_host {
        command.arg("--manage-host");
    }
    if port != 0 {
        let [api, cache] = [port, port + 1].map(|port| SocketAddr::new(address, port).to_string());
        command.args(["--listen", &api]);
        if !agent.iter().any(|option| option == "--no-peers") {
            command.args(["--cache-listen", &cache]);
        }
    }
    // The agent takes this process's place, so that systemd supervises it, and nothing of this command stays in its memory.
    let error = command.arg("--data").arg(&boot.data).args(agent).env_remove("ICEFIELD_JOIN_TOKEN").exec();
    Err(CommandError::caused_by("cannot start the agent", &error))
}

async fn until_booted(boot: &Boot) -> JoinedCluster {
    let mut retries = 0;
    let mut said = String::new();
    loop {
        let error = match boot.attempt().await {
            Ok(booted) => return booted,
            Err(error) => error,
        };
        let reason = reason(&error);
        if reason != said {
            announce(boot, &reason);
            said = reason;
        }
        tokio::time::sleep(if error.is_rejection() { REJECTION_BACKOFF } else { BACKOFF.delay(retries) }).await;
        retries += 1;
    }
}

fn reason(error: &BootError) -> String {
    match error {
        BootError::Join(JoinError::Rejected { source, .. }) => match icefield_pki::explain(&**source) {
            Some(explanation) => format!("cannot join: {explanation}"),
            None => format!("cannot join: {source}"),
        },
        other => other.to_string(),
    }
}

/// Writes a line to the log and the console, which may be the only way to debug a machine that does not join.
fn announce(boot: &Boot, line: &str) {
    let line = one_line(line.to_owned());
    tracing::info!("{line}");
    if boot.configures_host {
        let flags = (OFlags::NOCTTY | OFlags::NONBLOCK).bits().cast_signed();
        let console = std::fs::File::options().write(true).custom_flags(flags).open("/dev/console");
        let _ = console.and_then(|mut console| console.write_all(format!("\r\n{CONSOLE_PREFIX}{line}\r\n").as_bytes()));
    }
}

pub(super) fn set_clock(check: &str) -> Result<(), CommandError> {
    log_to_stderr();
    let check: ClockCheck =
        serde_json::from_str(check).map_err(|error| CommandError::caused_by("no server specified", &error))?;
    connect::runtime()?.block_on(async {
        while check.correct().await.is_err() {
            tokio::time::sleep(BACKOFF.delay(u32::MAX)).await;
        }
    });
    Ok(())
}
