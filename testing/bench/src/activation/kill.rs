use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::Value;

use super::host::Host;
use crate::Failure;
use crate::machine::Machine;
use crate::random::Random;

/// The steps of an activation during which the agent may be killed, by their names in the activation's record.
const STEPS: [&str; 9] =
    ["fetch", "verify", "set-profile", "switch", "reboot", "confirm", "restore-profile", "switch-back", "reboot-back"];

/// The timeout for one attempt.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The results of all kills.
#[derive(Debug, Serialize)]
pub(crate) struct Kills {
    name: &'static str,
    measures: &'static str,
    /// The number of times that the agent was killed.
    kills: usize,
    /// The number of kills after which the machine lost power as well.
    power_cuts: usize,
    /// The number of kills by the step that the activation's record named at the time.
    by_step: BTreeMap<String, usize>,
    /// The number of attempts that ended with the new system. `old` is that of attempts that ended with the old one.
    new: usize,
    old: usize,
    /// Every time that the host had neither the complete old system nor the complete new one.
    pub(crate) broken: Vec<String>,
    seconds: f64,
    machine: Machine,
}

/// Kills the agent at least `kills` times, spread over all steps.
pub(crate) fn measure(kills: usize, seed: u64) -> Result<Kills, Failure> {
    let host = Host::with(&["v1", "v2", "v3:other"])?;
    let systems: BTreeMap<&str, PathBuf> = ["v1", "v2", "v3"]
        .into_iter()
        .map(|version| Ok((version, host.system(version)?)))
        .collect::<Result<_, Failure>>()?;
    let mut random = Random::new(seed);
    let began = Instant::now();
    let mut report = Kills {
        name: "activation-kill",
        measures: "atomicity of an activation under SIGKILL of the agent and power cuts at every step",
        kills: 0,
        power_cuts: 0,
        by_step: BTreeMap::new(),
        new: 0,
        old: 0,
        broken: Vec::new(),
        seconds: 0.0,
        machine: Machine::this(),
    };
    let mut requested_at = 0;
    while report.kills < kills {
        requested_at += 1;
        let old = host.links()?[0].clone();
        let others: Vec<&PathBuf> = systems.values().filter(|system| **system != old).collect();
        let new = (*random.one_of(&others)).clone();
        let attempt = Attempt { host: &host, old: &old, new: &new, requested_at, well: random.below(2) == 0 };
        attempt.run(&mut report, &mut random)?;
    }
    report.seconds = began.elapsed().as_secs_f64();
    Ok(report)
}

/// One attempt to change the host from one system to another.
struct Attempt<'a> {
    host: &'a Host,
    old: &'a Path,
    new: &'a Path,
    requested_at: u64,
    well: bool,
}

impl Attempt<'_> {
    /// Runs the attempt to its end, with up to two kills on the way.
    fn run(&self, report: &mut Kills, random: &mut Random) -> Result<(), Failure> {
        let began = Instant::now();
        let mut left = 1 + random.below(2);
        loop {
            // Mostly chooses the step that was hit least.
            let steps: Vec<&str> = STEPS.into_iter().filter(|step| self.has(step)).collect();
            let rarest = steps.iter().min_by_key(|step| report.by_step.get(**step).copied().unwrap_or_default());
            let step = if random.below(3) == 0 { random.one_of(&steps) } else { rarest.unwrap_or(&STEPS[0]) };
            let pause = Duration::from_micros(random.below(40_000) as u64);
            let mut agent = self.start()?;
            let ended = loop {
                if began.elapsed() > WAIT_TIMEOUT {
                    agent.kill()?;
                    return Err(format!("an attempt timed out at step {:?}", self.step()).into());
                }
                if agent.try_wait()?.is_some() {
                    break true;
                }
                if left > 0 && self.step().as_deref() == Some(step) {
                    std::thread::sleep(pause);
                    break agent.try_wait()?.is_some();
                }
                std::thread::sleep(Duration::from_micros(500));
            };
            if !ended {
                left -= 1;
                report.kills += 1;
                *report.by_step.entry(self.step().unwrap_or_default()).or_default() += 1;
                agent.kill()?;
                agent.wait()?;
                if random.below(3) == 0 {
                    report.power_cuts += 1;
                    self.host.lose_power()?;
                }
                self.check(report)?;
                continue;
            }
            let output = agent.wait_with_output()?;
            if !output.status.success() {
                // The reboot stopped the agent, which now restarts.
                self.check(report)?;
                continue;
            }
            return self.conclude(String::from_utf8(output.stdout)?.trim(), report);
        }
    }

    /// True if the attempt can reach a step.
    fn has(&self, step: &str) -> bool {
        let kernel = |system: &Path| fs::canonicalize(system.join("kernel")).ok();
        let restarts = kernel(self.old) != kernel(self.new);
        (!self.well || !matches!(step, "restore-profile" | "switch-back" | "reboot-back"))
            && (restarts || !matches!(step, "reboot" | "reboot-back"))
    }

    fn start(&self) -> Result<Child, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("activation-worker").arg("--root").arg(self.host.root());
        command.arg("--system").arg(self.new).args(["--requested-at", &self.requested_at.to_string()]);
        command.args(self.well.then_some("--well"));
        command.env_clear().envs(self.host.environment()).stdin(Stdio::null()).stdout(Stdio::piped());
        let agent = command.spawn()?;
        fs::write(self.host.path("agent.pid"), agent.id().to_string())?;
        Ok(agent)
    }

    /// Returns the current step of this attempt, if it has begun.
    fn step(&self) -> Option<String> {
        let record = fs::read(self.host.path("data/activation.json")).ok()?;
        let record: Value = serde_json::from_slice(&record).ok()?;
        if record["desired"]["requested_at"] != self.requested_at {
            return None;
        }
        Some(record["step"].as_str()?.to_owned())
    }

    fn check(&self, report: &mut Kills) -> Result<(), Failure> {
        if let Some(fault) = self.host.fault(&[self.old, self.new])? {
            report.broken.push(format!("attempt {}: {fault}", self.requested_at));
        }
        Ok(())
    }

    fn conclude(&self, end: &str, report: &mut Kills) -> Result<(), Failure> {
        self.check(report)?;
        let expected = if end == "active" { self.new } else { self.old };
        let links = self.host.links()?;
        if links.iter().any(|link| link != expected) {
            report.broken.push(format!("attempt {} is {end}, and there is {links:?}", self.requested_at));
        }
        if end == "active" && !self.well {
            report.broken.push(format!("attempt {} is active, and nobody confirmed it", self.requested_at));
        }
        if end == "active" {
            report.new += 1
        } else {
            report.old += 1
        }
        Ok(())
    }
}
