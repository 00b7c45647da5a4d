//! Benchmarks of clocks and of time-sensitive networks.

mod bounds;
mod schedules;

use std::path::PathBuf;
use std::process::Command;

use clap::{Args, ValueEnum};
use icefield_lab::TestKernel;
use icefield_lab::gates::{self, GuestClock};
use serde::Serialize;
use serde_json::Value;

use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::{Common, Failure};

#[derive(Debug, Args)]
pub(crate) struct TimeArguments {
    /// Measure only this part
    #[arg(long)]
    only: Option<TimePart>,
    /// Number of error bounds
    #[arg(long, default_value_t = 10_000)]
    samples: usize,
    /// A Python that has tsnkit
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
    /// The methods of tsnkit
    #[arg(long, value_delimiter = ',', default_value = "ls,ls_tb,ls_pl,dt")]
    methods: Vec<String>,
    /// Time that each of them has for a scenario, in seconds
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Directory in which Debian's kernel is kept
    #[arg(long, value_name = "DIR", default_value = "target/tmp")]
    kernel_cache: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TimePart {
    Bounds,
    Gates,
    Synthesis,
    Tsnkit,
}

/// The parts that were measured.
#[derive(Debug, Serialize)]
pub(crate) struct TimeReport {
    bounds: Option<Vec<bounds::Containment>>,
    /// The frames in a guest whose clock counts instructions, and in one with this machine's clock.
    gates: Option<Value>,
    gates_by_host_clock: Option<Value>,
    synthesis: Option<crate::statistics::TimeStatistics>,
    tsnkit: Option<schedules::PeerResults>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: &TimeArguments) -> Result<TimeReport, Failure> {
    let is_wanted = |part| arguments.only.is_none_or(|only| only == part);
    let gates = |clock| is_wanted(TimePart::Gates).then(|| press(common, arguments, clock)).transpose();
    Ok(TimeReport {
        bounds: if is_wanted(TimePart::Bounds) { Some(bounds::measure(arguments.samples).await?) } else { None },
        gates: gates(GuestClock::Instructions)?,
        gates_by_host_clock: gates(GuestClock::Host)?,
        synthesis: is_wanted(TimePart::Synthesis).then(schedules::thousand_flows).transpose()?,
        tsnkit: is_wanted(TimePart::Tsnkit).then(|| schedules::compare(arguments)).transpose()?,
        machine: Machine::this(),
    })
}

/// Sends 4,000 frames of `examples/press` in a guest.
fn press(common: &Common, arguments: &TimeArguments, clock: GuestClock) -> Result<Value, Failure> {
    let directory = tempfile::tempdir()?;
    let mut compile = Command::new(binary(common)?);
    compile
        .arg("compile")
        .arg(common.examples.join("press"))
        .args(["--target", "systemd", "--out"])
        .arg(directory.path());
    let compiled = compile.output()?;
    if !compiled.status.success() {
        return Err(String::from_utf8_lossy(&compiled.stderr).into());
    }
    Ok(gates::run(&TestKernel::generic(&arguments.kernel_cache), directory.path(), 4_000, clock))
}
