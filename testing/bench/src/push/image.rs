use std::time::{Duration, Instant};

use icefield_acceptance::Hosting;
use serde::Serialize;

use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::statistics::{TimeStatistics, median};
use crate::{Common, Failure};

/// The time that a generated service must be healthy.
const HEALTH_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize)]
pub(crate) struct ImagePushes {
    name: &'static str,
    /// The median times after a change of one line, in milliseconds: of the push, and of `podman build` with its cache.
    push_and_build_ms: [f64; 2],
    /// The time of each push beyond the build after it and the health wait.
    beyond: TimeStatistics,
    machine: Machine,
}

/// Changes a line of the Express generator's application, pushes it to an installed machine, and builds it there with Podman alone.
pub(crate) fn measure(common: &Common, runs: usize) -> Result<ImagePushes, Failure> {
    let program = binary(common)?;
    let hosting = Hosting::install(&["app"], |laptop| laptop.copy_program_from(&program));
    hosting.generate("app", "npx --yes express-generator@4.16.1 --view pug --git app");
    let registry = format!("{}:5000", hosting.laptop.address());
    hosting.run("cd app; icefield init");
    let mut times = Vec::new();
    for version in 0..=runs {
        hosting.run(&format!("echo '// {version}' >>app/routes/index.js"));
        let start = Instant::now();
        hosting.push("app");
        let push = start.elapsed();
        let copy = format!("mkdir -p app; tar -xC app; sed -i 's|^FROM |&{registry}/library/|' app/Dockerfile");
        hosting.run(&format!("git -C app archive HEAD | ssh {} \"{copy}\"", hosting.vps.address()));
        let start = Instant::now();
        // The machine is a container, which may not raise its limits to Podman's defaults.
        let limits = "--ulimit nofile=4096:4096 --ulimit nproc=4096:4096";
        hosting
            .vps
            .shell()
            .try_run(&format!("podman build --layers --isolation chroot --tls-verify=false {limits} app"))?;
        times.push([push, start.elapsed()]);
    }
    // The first round fills the caches.
    times.remove(0);
    let median_ms = |which: usize| median(times.iter().map(|pair| pair[which].as_secs_f64() * 1e3).collect());
    let beyond = times.iter().map(|[push, build]| push.saturating_sub(*build + HEALTH_WAIT)).collect();
    Ok(ImagePushes {
        name: "push-image",
        push_and_build_ms: [0, 1].map(median_ms),
        beyond: TimeStatistics::new(Duration::from_secs(3), beyond),
        machine: Machine::this(),
    })
}
