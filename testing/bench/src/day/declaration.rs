use std::fmt;
use std::path::PathBuf;

use super::program::web_answer;

/// The nodes. The first is the only one with the label `disk=large`, which the counter's volume needs; the last has a
/// small disk that can be filled.
pub(super) const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// The present declaration of the cluster. Its `Display` writes it as an `icefield.star` file.
#[derive(Debug, Clone)]
pub(super) struct Declaration {
    /// The program of the services.
    pub(super) program: PathBuf,
    /// The release number of the website.
    pub(super) release: u32,
    /// The number of replicas of the website.
    pub(super) replicas: u32,
    /// True if the release ends as soon as it is started.
    pub(super) broken: bool,
}

impl Declaration {
    /// Returns the answer that each replica of the website must give.
    pub(super) fn answer(&self, key: u32) -> String {
        web_answer(&self.release.to_string(), &key.to_string())
    }
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, release, replicas, broken } = self;
        let program = program.display();
        let argument = if *broken { "--unknown" } else { "--release" };
        writeln!(f, "cluster(\"day\")")?;
        for node in NODES {
            let disk = if node == NODES[0] { "large" } else { "small" };
            writeln!(f, "node(\"{node}\", cpu = 2, memory = \"1GiB\", labels = {{\"disk\": \"{disk}\"}})")?;
        }
        write!(
            f,
            r#"
service("web",
    run = exec(["{program}", "day-program", "web", "{argument}", "{release}"]),
    replicas = {replicas},
    cpu = "50m", memory = "32MiB",
    env = {{"KEY": secret("key")}},
    ports = {{"http": dynamic()}},
    health = http("/", port = "http", every = "500ms"),
    spread = [spread("node")],
    update = rolling(max_unavailable = 0, max_surge = 2, healthy_for = "500ms"))
service("counter",
    run = exec(["{program}", "day-program", "counter"]),
    cpu = "50m", memory = "32MiB",
    volumes = {{"data": volume()}},
    require = {{"disk": "large"}},
    ports = {{"http": dynamic()}},
    health = http("/", port = "http", every = "500ms"),
    update = rolling(healthy_for = "500ms"))
job("tick", run = exec(["true"]), schedule = cron("* * * * *"), cpu = "10m", memory = "8MiB", retries = 3)
"#
        )
    }
}
