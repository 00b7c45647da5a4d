//! Differential tests: the projects in `compose/` behave the same under Docker Compose, on an installed machine, and in
//! `icefield dev`.
//!
//! Each project has one `transcript.txt` of shell commands and their standard output. Every runner must reproduce it, so
//! Docker Compose verifies what is expected of Icefield. The runners define the commands `up`, `inside` and `outside`.
//!
//! ```text
//! # A comment.
//! $ a command that runs once
//! its output
//! ? a command that is repeated until it succeeds with this output
//! [compose dev] $ a command for these runners only
//! ```

#![allow(clippy::print_stderr, reason = "a failed test shows the state of its containers")]

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use icefield_acceptance::{Machine, Network, System, wait_for};
use icefield_lab::require;

/// The names of the scripts in `compose/runners`.
const RUNNERS: [&str; 3] = ["compose", "installed", "dev"];

/// A command of a transcript.
struct Step<'a> {
    runners: Vec<&'a str>,
    is_repeated: bool,
    command: &'a str,
    output: Vec<&'a str>,
}

impl<'a> Step<'a> {
    /// Returns `None` for a line of output.
    fn parse(mut line: &'a str) -> Option<Self> {
        let mut runners = RUNNERS.to_vec();
        if let Some((names, rest)) = line.strip_prefix('[').and_then(|line| line.split_once("] ")) {
            runners = names.split(' ').collect();
            assert!(runners.iter().all(|name| RUNNERS.contains(name)), "unknown runner in {line}");
            line = rest;
        }
        let command = line.strip_prefix("$ ").or_else(|| line.strip_prefix("? "))?;
        Some(Self { runners, is_repeated: line.starts_with('?'), command, output: Vec::new() })
    }
}

fn parse_transcript(text: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match Step::parse(line) {
            Some(step) => steps.push(step),
            None => steps.last_mut().expect("output before the first command").output.push(line),
        }
    }
    steps
}

/// A shell in a project's directory, with the commands of one runner.
struct Session {
    machine: Machine,
    prelude: String,
}

impl Session {
    fn run(&self, command: &str) -> Result<String, String> {
        self.machine.shell().try_run(&format!("{}\n{command}", self.prelude))
    }

    fn check(&self, step: &Step<'_>) -> Result<(), String> {
        let output = self.run(step.command)?;
        if output.lines().eq(step.output.iter().copied()) {
            return Ok(());
        }
        Err(format!("`{}` printed:\n{output}\nexpected:\n{}", step.command, step.output.join("\n")))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (Ok(report) | Err(report)) = self.run("diagnose");
            eprintln!("{report}");
        }
    }
}

/// Replays a project's transcript on a new machine. `images` are the arguments of `compose/registry.sh`.
fn replay(project: &str, images: &str, runner: &str) {
    require::programs(&["podman", "catatonit", "docker-registry", "/bin/busybox", "curl", "nginx", "psql", "socat"]);
    require::programs(&["/usr/lib/podman/aardvark-dns", "/usr/lib/podman/netavark", "iptables", "slirp4netns"]);
    let fixtures = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("not run by Cargo")).join("compose");
    let network = Network::new();
    let system = if runner == "installed" { System::Debian13 } else { System::Workstation };
    let [machine, neighbor] = [("node", system), ("neighbor", System::Workstation)].map(|(name, system)| {
        let machine = Machine::with_system(&network, name, system);
        let home = machine.shell().host_path("/root");
        assert!(Command::new("cp").arg("-r").arg(&fixtures).arg(home).status().unwrap().success());
        machine
    });
    neighbor.shell().run(&format!("sh -e compose/registry.sh {images}"));
    fs::copy(require::program("docker-compose"), machine.shell().host_path("/usr/local/bin/docker-compose")).unwrap();
    if runner != "compose" {
        machine.copy_program();
    }

    let addresses = format!("NODE={} NEIGHBOR={}", machine.address(), neighbor.address());
    let prelude = format!("{addresses}; cd compose/{project}; . ../runners/common.sh; . ../runners/{runner}.sh");
    let session = Session { machine, prelude };
    session.run("set_up").unwrap_or_else(|error| panic!("{error}"));
    let transcript = fs::read_to_string(fixtures.join(project).join("transcript.txt")).unwrap();
    for step in parse_transcript(&transcript).iter().filter(|step| step.runners.contains(&runner)) {
        if step.is_repeated {
            wait_for("the expected output", || session.check(step));
        } else if let Err(error) = session.check(step) {
            panic!("{error}");
        }
    }
}

#[test]
fn basics_under_compose() {
    replay("basics", "busybox", "compose");
}

#[test]
fn basics_on_an_installed_machine() {
    replay("basics", "busybox", "installed");
}

mod platforms {
    use super::replay;

    #[test]
    fn basics_in_dev() {
        replay("basics", "busybox", "dev");
    }

    #[test]
    fn servers_under_compose() {
        replay("servers", "nginx postgres", "compose");
    }

    #[test]
    fn servers_on_an_installed_machine() {
        replay("servers", "nginx postgres", "installed");
    }

    #[test]
    fn servers_in_dev() {
        replay("servers", "nginx postgres", "dev");
    }

    #[test]
    fn networks_under_compose() {
        replay("networks", "busybox socat", "compose");
    }

    #[test]
    fn networks_on_an_installed_machine() {
        replay("networks", "busybox socat", "installed");
    }

    #[test]
    fn networks_in_dev() {
        replay("networks", "busybox socat", "dev");
    }

    #[test]
    fn import_agrees_with_compose_config() {
        replay("import", "", "dev");
    }
}
