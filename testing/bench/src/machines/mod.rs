//! One pool of thousands of machines: its image, its seeds, and the way from a machine's start to a ready node.

mod clouds;
mod seeds;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use icefield_api::NodeState;
use serde::Serialize;

use self::clouds::CloudReport;
use self::seeds::Throughput;
use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::secured::SecureCluster;
use crate::statistics::TimeStatistics;
use crate::{Common, Failure};

#[derive(Debug, Args)]
pub(crate) struct MachinesArguments {
    /// Number of machines in the pool
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..))]
    machines: u32,
    /// Number of them that really join, one after the other
    #[arg(long, default_value_t = 20)]
    joins: u16,
    /// Also boot one virtual machine from this root file system, which needs root and QEMU
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// Also plan and make the pool with this program: tofu or terraform
    #[arg(long, value_name = "PROGRAM")]
    terraform: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Machines {
    name: &'static str,
    machines: u32,
    /// The number of times that Nix is asked to evaluate and build: for the pool's image, and for the same again. Goal: 1 and 0.
    /// Absent without Nix.
    evaluations: Option<[usize; 2]>,
    /// Seed generation, compared with `ssh-keygen`, `mformat` and `mcopy`.
    seeds: Throughput,
    /// Boots that get all four files of cloud-init, each over a new connection, compared with `python3 -m http.server`.
    boots: Throughput,
    /// The time from the start of `icefield machine join` on a machine that has never joined until its node is ready.
    join: TimeStatistics,
    /// The seconds for building the image of `--root`, and from switching its machine on until its node is ready. They have no goal.
    image_and_boot_seconds: Option<[f64; 2]>,
    /// The same pool in a cloud. Absent without `--terraform`.
    cloud: Option<CloudReport>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: &MachinesArguments) -> Result<Machines, Failure> {
    let count = arguments.machines;
    let project = tempfile::tempdir()?;
    let directory = project.path();
    fs::write(directory.join("nixos.nix"), icefield_lab::NIXOS)?;
    fs::write(directory.join("icefield.star"), starlark(count, "nixpkgs = \"./nixos.nix\""))?;
    let evaluations =
        Command::new("nix").arg("--version").output().is_ok().then(|| evaluations(common, directory)).transpose()?;

    let mut cluster = SecureCluster::start(common, None)?;
    cluster.run(&["apply", "--yes", "--no-wait", &directory.to_string_lossy()])?;
    let out = tempfile::tempdir()?;
    let seeds = seeds::write(&cluster, out.path(), count)?;
    let boots = seeds::serve(&cluster, out.path(), count).await?;
    let client = cluster.client();
    let mut times = Vec::new();
    for number in (1..=arguments.joins).take(count as usize) {
        let name = format!("web-{number}");
        let began = Instant::now();
        cluster.machine(&out.path().join(&name).join("seed.json"), number);
        // Long polls of the events cost the server less than the status of thousands of nodes would.
        let subject = format!("node {name}");
        let mut after = None;
        loop {
            let events = client.events(after, Duration::from_secs(1)).await?.events;
            if events.iter().any(|event| event.subject == subject && event.message == "joined") {
                break;
            }
            after = events.last().map(|event| event.number).or(after);
            if began.elapsed() > Duration::from_secs(60) {
                return Err(format!("{name} did not join").into());
            }
        }
        let nodes = client.status(None, Duration::ZERO).await?.nodes;
        times.push(began.elapsed());
        if !nodes.iter().any(|node| node.name.as_str() == name && node.state == NodeState::Ready) {
            return Err(format!("{name} has joined, and is not ready").into());
        }
    }
    drop(cluster);
    Ok(Machines {
        name: "machines",
        machines: count,
        evaluations,
        seeds,
        boots,
        join: TimeStatistics::new(Duration::from_secs(2), times),
        image_and_boot_seconds: arguments.root.as_deref().map(|root| boot(common, root)).transpose()?,
        cloud: arguments.terraform.as_deref().map(|program| clouds::measure(common, program, count)).transpose()?,
        machine: Machine::this(),
    })
}

fn starlark(count: u32, base: &str) -> String {
    format!(
        "cluster(\"bench\")\nbase(\"std\", {base})\npool(\"web\", count = {count}, base = \"std\", cpu = 1, memory = \"256MiB\")\n"
    )
}

/// Builds the pool's image twice with a stand-in for NixOS, and counts the calls of `nix build`.
fn evaluations(common: &Common, project: &Path) -> Result<[usize; 2], Failure> {
    let home = tempfile::tempdir()?;
    let nix = home.path().join("nix-counted");
    let log = home.path().join("calls");
    fs::write(&nix, format!("#!/bin/sh\necho \"$*\" >> '{}'\nexec nix \"$@\"\n", log.display()))?;
    fs::set_permissions(&nix, fs::Permissions::from_mode(0o755))?;
    let build = || -> Result<usize, Failure> {
        fs::write(&log, "")?;
        let mut command = Command::new(binary(common)?);
        command
            .args(["machine", "image", "build", "web", "--impure", "--nix"])
            .arg(&nix)
            .arg(project)
            .env("ICEFIELD_HOME", home.path());
        // The stand-in's builders are programs of this machine, which a sandbox and a store below another root would hide.
        for (name, directory) in [("NIX_STORE_DIR", "store"), ("NIX_STATE_DIR", "state"), ("NIX_LOG_DIR", "log")] {
            command.env(name, home.path().join(directory));
        }
        succeed(command.env("NIX_CONFIG", "sandbox = false\nbuild-users-group =\nsubstituters ="))?;
        Ok(fs::read_to_string(&log)?.lines().filter(|line| line.split(' ').any(|word| word == "build")).count())
    };
    let counts = [build()?, build()?];
    succeed(Command::new("chmod").args(["-R", "u+w"]).arg(home.path()))?;
    Ok(counts)
}

fn boot(common: &Common, root: &Path) -> Result<[f64; 2], Failure> {
    let home = tempfile::tempdir()?;
    fs::write(home.path().join("icefield.star"), starlark(1, &format!("root = {:?}", std::path::absolute(root)?)))?;
    let binary = std::path::absolute(binary(common)?)?;
    let seconds = |arguments: &[&str]| {
        let began = Instant::now();
        let mut command = Command::new(&binary);
        command
            .args(arguments)
            .current_dir(home.path())
            .env("ICEFIELD_HOME", home.path())
            .env_remove("ICEFIELD_SERVER");
        succeed(&mut command).map(|()| began.elapsed().as_secs_f64())
    };
    let image = seconds(&["machine", "image", "build", "web"])?;
    let boot = seconds(&["machine", "create", "web"]);
    seconds(&["machine", "destroy", "--all", "--yes"])?;
    Ok([image, boot?])
}

fn succeed(command: &mut Command) -> Result<(), Failure> {
    let output = command.output()?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}
