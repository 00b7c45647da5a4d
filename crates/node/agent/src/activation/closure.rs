use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use icefield_process::Run;
use icefield_spec::StorePath;

use super::host::SystemConfig;

/// The timeout for a Nix store query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns all store paths that `system` consists of, with their sizes in bytes; `None` if it is not in the store.
pub(crate) async fn closure(config: &SystemConfig, system: &StorePath) -> Option<BTreeMap<String, u64>> {
    let listed = query(config, &["--query", "--requisites", system.as_str()]).await?;
    let paths: Vec<&str> = listed.lines().collect();
    let sizes = query(config, &[&["--query", "--size"], paths.as_slice()].concat()).await?;
    let sizes = sizes.lines().map(|line| line.trim().parse().ok()).collect::<Option<Vec<u64>>>()?;
    (sizes.len() == paths.len()).then(|| paths.into_iter().map(str::to_owned).zip(sizes).collect())
}

async fn query(config: &SystemConfig, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("nix-store");
    command.args(arguments).env_clear().envs(&config.environment);
    Run::new(&mut command, QUERY_TIMEOUT).stdout_text_async().await.ok()
}
