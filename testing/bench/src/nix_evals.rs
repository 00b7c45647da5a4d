use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use icefield_api::{NodeState, Status};
use serde::Serialize;

use crate::dev_cluster::{DevCluster, all_healthy, binary};
use crate::{Common, Failure};

/// The number of evaluations that Nix was asked for, counted by a wrapper around the real program.
#[derive(Debug, Serialize)]
pub(crate) struct NixEvals {
    nix: String,
    nodes: u32,
    services: u32,
    pools: u32,
    /// The number of calls that evaluate something (and build it): goal one for each service and pool.
    evaluations: usize,
    goal: u32,
    met: bool,
    seconds: f64,
    /// The number of evaluations when the same command runs again.
    evaluations_again: usize,
    seconds_again: f64,
    /// The number of evaluations after a change of one service.
    evaluations_of_a_change: usize,
    /// The number of nodes that were evaluated one by one for comparison, as tools do that evaluate each node's
    /// configuration. `one_by_one_seconds` is the time that this would take for all nodes.
    one_by_one_sample: u32,
    one_by_one_seconds: f64,
    /// The ratio of that time to `seconds`, and of the numbers of evaluations.
    times_as_long: f64,
    times_as_many: f64,
    /// The number of evaluations while all replicas of a lost node were started on others.
    evaluations_of_a_failover: usize,
}

const SERVICES: u32 = 20;
const POOLS: u32 = 3;
/// The configuration of Nix, which needs no build users, no sandbox and no network here.
const CONFIG: &str = "sandbox = false\nbuild-users-group =\nsubstitute = false\n";

/// A directory with the config, the Nix store and the wrapper that counts evaluations.
struct Workspace {
    directory: tempfile::TempDir,
    variables: Vec<(String, String)>,
    binary: PathBuf,
}

pub(crate) async fn measure(common: &Common, nodes: u32, sample: u32) -> Result<NixEvals, Failure> {
    let printed =
        Command::new("nix").arg("--version").output().map_err(|error| format!("nix cannot be run: {error}"))?;
    let workspace = Workspace::new(binary(common)?)?;
    workspace.write("icefield.star", &starlark(&[nodes / 3, nodes / 3, nodes - nodes / 3 * 2]))?;
    let (seconds, evaluations) = workspace.build()?;
    let (seconds_again, evaluations_again) = workspace.build()?;
    workspace.write("service-7.nix", &program(7, "changed"))?;
    let (_, evaluations_of_a_change) = workspace.build()?;
    let one_by_one = workspace.one_by_one(sample)? / f64::from(sample) * f64::from(nodes);
    let evaluations_of_a_failover = workspace.fail_over(common).await?;
    let goal = SERVICES + POOLS;
    Ok(NixEvals {
        nix: String::from_utf8_lossy(&printed.stdout).trim().to_owned(),
        nodes,
        services: SERVICES,
        pools: POOLS,
        evaluations,
        goal,
        met: evaluations == goal as usize && evaluations_again + evaluations_of_a_failover == 0,
        seconds,
        evaluations_again,
        seconds_again,
        evaluations_of_a_change,
        one_by_one_sample: sample,
        one_by_one_seconds: one_by_one,
        times_as_long: one_by_one / seconds,
        times_as_many: f64::from(nodes) / evaluations.max(1) as f64,
        evaluations_of_a_failover,
    })
}

/// Returns a config with three pools, each with its own base, and the services.
fn starlark(pools: &[u32]) -> String {
    let mut text = String::from("cluster(\"fleet\")\n");
    for (at, count) in pools.iter().enumerate() {
        let _ = writeln!(
            text,
            "base(\"base-{at}\", nixos = {{\"networking.domain\": \"pool-{at}\"}}, nixpkgs = \"./nixpkgs\")\n\
             pool(\"pool-{at}\", count = {count}, base = \"base-{at}\", cpu = 4, memory = \"8GiB\")"
        );
    }
    let _ = writeln!(
        text,
        "for number in range({SERVICES}):\n    name = \"service-%d\" % number\n    service(name, run = nix(nix_file(name + \
         \".nix\"), [name]), replicas = 3, cpu = \"10m\", memory = \"16MiB\")"
    );
    text
}

/// Returns a Nix expression that builds a program which only sleeps.
fn program(number: u32, version: &str) -> String {
    format!(
        r#"derivation {{
  name = "service-{number}";
  system = builtins.currentSystem;
  builder = "/bin/sh";
  version = "{version}";
  args = [ "-c" "PATH=/bin:/usr/bin; mkdir -p $out/bin; printf '#!/bin/sh\nexec sleep 1000\n' >$out/bin/service-{number}; chmod +x $out/bin/service-{number}" ];
}}
"#
    )
}

impl Workspace {
    fn new(binary: PathBuf) -> Result<Self, Failure> {
        let directory = tempfile::tempdir()?;
        let at = |name: &str| directory.path().join(name).display().to_string();
        let script = format!(
            "#!/bin/sh\nfor word; do case $word in --file|--expr|eval) echo \"$*\" >>{}; break;; esac; done\nexec nix \"$@\"\n",
            at("state/count")
        );
        fs::write(directory.path().join("nix"), script)?;
        fs::set_permissions(directory.path().join("nix"), fs::Permissions::from_mode(0o755))?;
        let store = format!("local?store={}&state={}&log={}", at("store"), at("state"), at("log"));
        let variables = [("ICEFIELD_NIX", at("nix")), ("ICEFIELD_NIX_STORE", store), ("NIX_CONFIG", CONFIG.to_owned())];
        let variables = variables.map(|(name, value)| (name.to_owned(), value)).to_vec();
        let workspace = Self { directory, variables, binary };
        workspace.write("nixpkgs/nixos/lib/eval-config.nix", icefield_lab::NIXOS)?;
        for number in 0..SERVICES {
            workspace.write(&format!("service-{number}.nix"), &program(number, "first"))?;
        }
        Ok(workspace)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
        Ok(fs::write(path, text)?)
    }

    fn evaluations(&self) -> usize {
        fs::read_to_string(self.directory.path().join("state/count")).unwrap_or_default().lines().count()
    }

    /// Builds everything. Returns the time in seconds, and the number of evaluations.
    fn build(&self) -> Result<(f64, usize), Failure> {
        let before = self.evaluations();
        let began = Instant::now();
        let output = Command::new(&self.binary)
            .args(["build", "--json"])
            .arg(self.directory.path().join("icefield.star"))
            .env("ICEFIELD_PROGRAM", "/bin/true")
            .env("ICEFIELD_HOME", self.directory.path().join("home"))
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
        }
        Ok((began.elapsed().as_secs_f64(), self.evaluations() - before))
    }

    /// Evaluates and builds the systems of `sample` nodes one by one, each with one service. Returns the time in
    /// seconds.
    fn one_by_one(&self, sample: u32) -> Result<f64, Failure> {
        let directory = self.directory.path();
        let began = Instant::now();
        for node in 0..sample {
            let text = format!(
                "let system = builtins.currentSystem; base = (import {}/nixpkgs/nixos/lib/eval-config.nix {{ inherit system; \
                 modules = [ {}/node-{node}-module.nix ]; }}).config.system.build.toplevel; in derivation {{ name = \
                 \"node-{node}\"; inherit system base; service = import {}/service-{}.nix; builder = \"/bin/sh\"; args = [ \
                 \"-c\" \"echo $base $service > $out\" ]; }}",
                directory.display(),
                directory.display(),
                directory.display(),
                node % SERVICES,
            );
            self.write(&format!("node-{node}-module.nix"), &format!("{{ networking.hostName = \"node-{node}\"; }}"))?;
            self.write(&format!("node-{node}.nix"), &text)?;
            let store = &self.variables[1].1;
            let output = Command::new("nix")
                .args(["--extra-experimental-features", "nix-command", "build", "--impure", "--no-link"])
                .args(["--store", store, "--file"])
                .arg(directory.join(format!("node-{node}.nix")))
                .env("NIX_CONFIG", CONFIG)
                .output()?;
            if !output.status.success() {
                return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
            }
        }
        Ok(began.elapsed().as_secs_f64())
    }

    /// Starts a cluster with the same services and kills a node. Returns the number of evaluations until its replicas
    /// run elsewhere.
    async fn fail_over(&self, common: &Common) -> Result<usize, Failure> {
        self.write("icefield.star", &starlark(&[2, 1]))?;
        let cluster = DevCluster::with(common, self.directory.path(), self.variables.clone())?;
        let ready =
            |status: &Status| all_healthy(status) && status.nodes.iter().all(|node| node.state == NodeState::Ready);
        let status = cluster.until(ready).await?;
        let busiest = status.nodes.iter().max_by_key(|node| node.replicas).ok_or("there is no node")?;
        let name = busiest.name.clone();
        let before = self.evaluations();
        cluster.run(&["dev".as_ref(), "kill-node".as_ref(), name.as_str().as_ref()])?;
        let elsewhere = |status: &Status| {
            let mut replicas = status.services.iter().flat_map(|service| &service.replicas);
            all_healthy(status) && replicas.all(|replica| replica.node.as_ref() != Some(&name))
        };
        cluster.until(elsewhere).await?;
        Ok(self.evaluations() - before)
    }
}
