use std::fs;
use std::process::Command;
use std::time::Instant;

use serde::Serialize;

use crate::dev_cluster::binary;
use crate::{Common, Failure};

/// The number of hosts that are evaluated one by one.
const SAMPLE: u32 = 6;

/// The times of `icefield build --dry-run` with the real nixpkgs, in seconds.
#[derive(Debug, Serialize)]
pub(crate) struct NixpkgsEvals {
    /// Three pools of one node.
    three_nodes: f64,
    /// Three pools of 1,000 nodes together.
    thousand_nodes: f64,
    /// True if that takes at most twice as long.
    met: bool,
    /// 1,000 nodes with a system each, extrapolated from [`SAMPLE`].
    thousand_hosts: f64,
}

pub(crate) fn measure(common: &Common, nixpkgs: &str) -> Result<NixpkgsEvals, Failure> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("icefield.star");
    let time = |pools: &[u32]| -> Result<f64, Failure> {
        let starlark = format!(
            r#"cluster("fleet")
for at, count in enumerate({pools:?}):
    name = "pool%d" % at
    base(name, image = "qcow2", nixos = {{"networking.domain": name}})
    pool(name, count = count, base = name, cpu = 4, memory = "8GiB")
"#
        );
        fs::write(&file, starlark)?;
        let began = Instant::now();
        let output =
            Command::new(binary(common)?).args(["build", "--dry-run", "--nixpkgs", nixpkgs]).arg(&file).output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
        }
        Ok(began.elapsed().as_secs_f64())
    };
    // The first run copies nixpkgs into the store.
    time(&[1])?;
    let three_nodes = time(&[1, 1, 1])?;
    let thousand_nodes = time(&[333, 333, 334])?;
    let thousand_hosts = time(&[1; SAMPLE as usize])? / f64::from(SAMPLE) * 1_000.0;
    Ok(NixpkgsEvals { three_nodes, thousand_nodes, met: thousand_nodes <= 2.0 * three_nodes, thousand_hosts })
}
