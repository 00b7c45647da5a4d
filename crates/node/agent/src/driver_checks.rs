//! Finds out what the node offers: its tools, and whether its sandbox drivers work.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{DriverCheck, NodeInfo};
use icefield_cgroup::Cgroups;
use icefield_process::Run;
use icefield_runtime::data::record::{self, Durability};
use icefield_runtime::driver::{Driver, DriverHost, Drivers};
use icefield_runtime::time::Uptime;
use icefield_spec::{Bytes, Cpu};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::outbox::Outbox;

/// The programs that operators compare between nodes.
const TOOLS: [&str; 10] = [
    "podman",
    "crun",
    "runc",
    "nix",
    "restic",
    "nft",
    "wg",
    "qemu-system-x86_64",
    "qemu-system-aarch64",
    "firecracker",
];
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for noticing that the file with the results was deleted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delays before a failed driver is tried again. The last one repeats.
const RETRY_DELAYS: [Duration; 3] = [Duration::from_secs(2), Duration::from_secs(8), Duration::from_secs(60)];

/// The result of one round of checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverResults {
    /// The node's information, with the results.
    pub info: NodeInfo,
    /// The time when the round began; [`Uptime::START`] before the first.
    pub began: Uptime,
    /// True if the failures have lasted through the quick retries.
    pub is_final: bool,
}

impl DriverResults {
    /// Returns what is known without running a program. `will_check` is true if [`check_drivers`] follows.
    pub(crate) fn initial(drivers: &Drivers, will_check: bool) -> Self {
        // With the previous agent's results, a restart neither changes the cluster's state again nor keeps replicas away.
        let previous: NodeInfo = record::read_or_warn(&results_file(drivers)).unwrap_or_default();
        let checked = drivers.with_check().filter(|_| will_check).filter_map(|driver| {
            let name = driver.name().parse().ok()?;
            let result = previous.driver_checks.get(&name).cloned().unwrap_or(DriverCheck::Pending);
            Some((name, result))
        });
        let tools = installed_tools(&drivers.host).map(|name| {
            let known = previous.tools.iter().find(|tool| tool.split(' ').next() == Some(name));
            known.cloned().unwrap_or_else(|| name.into())
        });
        let info = NodeInfo {
            version: env!("CARGO_PKG_VERSION").into(),
            supports: icefield_api::ClusterVersion::SUPPORTED,
            system: format!("{}-linux", std::env::consts::ARCH).into(),
            tools: tools.collect(),
            has_snapshots: [drivers.host.dirs.volumes(), drivers.host.dirs.root().to_owned()]
                .iter()
                .find(|directory| directory.exists())
                .is_some_and(|directory| crate::volumes::btrfs::is_on_btrfs(directory)),
            driver_checks: checked.collect(),
        };
        Self { info, began: Uptime::START, is_final: false }
    }
}

fn results_file(drivers: &Drivers) -> PathBuf {
    drivers.host.dirs.root().join(NodeInfo::FILE_NAME)
}

fn installed_tools(host: &DriverHost) -> impl Iterator<Item = &'static str> {
    TOOLS.into_iter().filter(|name| host.tool(name).is_ok())
}

/// Tries the drivers now, whenever `requests` is notified or [`NodeInfo::FILE_NAME`] is deleted, and while any of them fails.
pub(crate) async fn check_drivers(
    drivers: Arc<Drivers>,
    groups: Cgroups,
    requests: Arc<Notify>,
    events: Outbox<DriverResults>,
) {
    let mut info = DriverResults::initial(&drivers, true).info;
    let file = results_file(&drivers);
    let mut retries = 0;
    loop {
        let began = Uptime::now();
        for driver in drivers.with_check() {
            let Some((_, state)) = info.driver_checks.iter_mut().find(|(name, _)| name.as_str() == driver.name())
            else {
                continue;
            };
            if retries > 0 && *state == DriverCheck::Passed {
                continue;
            }
            let was_pending = *state == DriverCheck::Pending;
            match check(driver, &drivers, &groups).await {
                Ok(()) => *state = DriverCheck::Passed,
                // Causes contain random IDs, and each new one would be a write to the cluster's state.
                Err(_) if retries > 0 => {}
                Err(error) => {
                    tracing::warn!(driver = driver.name(), %error, "the driver fails its check");
                    *state = DriverCheck::Failed(error.to_string().into());
                }
            }
            // Containers must not wait for a slow check of virtual machines.
            if was_pending {
                let partial = DriverResults { info: info.clone(), began: Uptime::START, is_final: false };
                events.send(partial);
            }
        }
        info.tools.clear();
        for name in installed_tools(&drivers.host) {
            info.tools.push(with_version(&drivers.host, name).await.into());
        }
        let recorded = record::write(&file, &info, Durability::ThisBoot)
            .inspect_err(|error| tracing::warn!(%error, "cannot record the driver checks"));
        let last = RETRY_DELAYS.len() - 1;
        let results = DriverResults { info: info.clone(), began, is_final: retries >= last };
        events.send(results);
        let deleted = async {
            while file.exists() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = requests.notified() => retries = 0,
            () = deleted, if recorded.is_ok() => retries = 0,
            () = sleep(RETRY_DELAYS[retries.min(last)]), if info.failed_drivers().next().is_some() => retries += 1,
        }
    }
}

/// Runs a driver's check on a detached thread, which does not delay the agent's exit.
async fn check(driver: &'static dyn Driver, drivers: &Arc<Drivers>, groups: &Cgroups) -> std::io::Result<()> {
    if !driver.is_available(&drivers.host) {
        return Err(std::io::Error::other(Drivers::lack_of(driver.name())));
    }
    // A replica runs without limits if they cannot be set, too.
    let groups =
        groups.create("driver.check", Cpu::from_millis(1_000), Some(Bytes::new(512 << 20))).unwrap_or_default();
    let drivers = Arc::clone(drivers);
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        let checked = driver.check(&drivers.host, &groups);
        Cgroups::remove(&groups);
        sender.send(checked)
    })?;
    result.await.map_err(std::io::Error::other)?
}

/// Returns the name of a tool, followed by its version if it tells that.
async fn with_version(host: &DriverHost, name: &str) -> String {
    let mut command = std::process::Command::new(name);
    command.arg(if name == "restic" { "version" } else { "--version" });
    command.env_clear().env("PATH", &host.tool_path);
    // The version is only for display.
    let output = Run::new(&mut command, VERSION_TIMEOUT).output_async().await.ok();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches('v'));
    match words.find(|word| word.starts_with(|first: char| first.is_ascii_digit())) {
        Some(version) => format!("{name} {version:.20}"),
        None => name.to_owned(),
    }
}
