//! An operator's day: the steps of docs/operations.md one after the other, on machines of their own (network
//! namespaces), while clients call all the time.
//!
//! `Fleet` has the machines, and uses the cluster by its command line only. A `Shop` is what runs on the machines and
//! what must be true of it between operations, with a `Customer` who calls it. An `Operation` is one step; its
//! functions are in `services`, `nodes` and `servers`.

mod customer;
mod declaration;
mod disk;
pub(crate) mod failover;
mod fleet;
mod interrupt;
mod nodes;
mod operation;
mod program;
mod servers;
mod services;
mod shop;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use self::customer::Calls;
use self::operation::Operation;
pub(crate) use self::program::{Program, serve};
use self::shop::Shop;
use crate::dev_cluster::binary;
use crate::machine::Machine;
use crate::random::Random;
use crate::{Common, Failure};

/// The options of `icefield-bench day`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DayArguments {
    /// Length of the day, in minutes
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Seed of the random operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Do a short, fixed list of operations once
    #[arg(long, conflicts_with_all = ["minutes", "seed"])]
    short: bool,
    /// Start with an older `icefield`, and upgrade servers and agents first
    #[arg(long, value_name = "BINARY")]
    from: Option<PathBuf>,
}

/// The outcome of a day.
#[derive(Debug, Serialize)]
pub(crate) struct Day {
    name: &'static str,
    /// `None` for the fixed list.
    seed: Option<u64>,
    minutes: f64,
    operations: Vec<FinishedOperation>,
    /// The calls of the website during the whole day.
    calls: Calls,
    /// The number of calls that failed during operations that must not fail any; goal 0.
    failed_without_excuse: u64,
    /// The last count that the counter acknowledged. `lost` has the times that it forgot some; goal: none.
    counted: u64,
    lost: Vec<String>,
    /// The number of runs of the job that is scheduled for each minute. `job_missed` has the minutes since 1970 without
    /// a run; goal: none.
    job_runs: usize,
    job_missed: Vec<u64>,
    /// True if all goals are met.
    pub(crate) met: bool,
    machine: Machine,
}

/// A finished operation. Its time lasts until the cluster was as declared again.
#[derive(Debug, Serialize)]
struct FinishedOperation {
    operation: String,
    seconds: f64,
    #[serde(flatten)]
    calls: Calls,
    /// True if calls may fail during this operation.
    may_fail_calls: bool,
}

/// Runs the whole day.
pub(crate) fn live(common: &Common, arguments: &DayArguments) -> Result<Day, Failure> {
    interrupt::watch()?;
    let newest = binary(common)?;
    let began = Instant::now();
    say(&format!("a fleet starts; operations are drawn with seed {}", arguments.seed));
    let mut shop = Shop::open(arguments.from.as_ref().unwrap_or(&newest))?;
    shop.fleet.icefield = newest;
    let mut done = Vec::new();
    let lived = operate(&mut shop, arguments, &mut done);
    if let Err(failure) = lived {
        return Err(report(&shop, arguments, &done, failure));
    }
    let (counted, lost) = shop.customer.counted();
    let (job_runs, job_missed) = shop.runs();
    let failed_without_excuse = done.iter().filter(|done| !done.may_fail_calls).map(|done| done.calls.failed).sum();
    Ok(Day {
        name: "day",
        seed: (!arguments.short).then_some(arguments.seed),
        minutes: began.elapsed().as_secs_f64() / 60.0,
        operations: done,
        calls: shop.customer.calls(),
        met: failed_without_excuse == 0 && counted > 0 && lost.is_empty() && job_missed.is_empty(),
        failed_without_excuse,
        counted,
        lost,
        job_runs,
        job_missed,
        machine: Machine::this(),
    })
}

fn operate(shop: &mut Shop, arguments: &DayArguments, done: &mut Vec<FinishedOperation>) -> Result<(), Failure> {
    if arguments.from.is_some() {
        Operation::UPGRADE.into_iter().try_for_each(|operation| do_one(shop, operation, done))?;
        shop.settle()?;
    }
    if arguments.short {
        return Operation::SHORT.into_iter().try_for_each(|operation| do_one(shop, operation, done));
    }
    let mut random = Random::new(arguments.seed);
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(arguments.minutes * 60) {
        do_one(shop, Operation::draw(&mut random), done)?;
    }
    Ok(())
}

/// Performs an operation, waits until the cluster is as declared, and checks that an event reports the operation.
fn do_one(shop: &mut Shop, operation: Operation, done: &mut Vec<FinishedOperation>) -> Result<(), Failure> {
    let began = Instant::now();
    let before = shop.customer.calls();
    let last = shop.events_since(0)?.last().map_or(0, |event| event.number);
    let outcome = operation.perform(shop).and_then(|()| shop.settle());
    let calls = shop.customer.calls().since(&before);
    let seconds = began.elapsed().as_secs_f64();
    say(&format!("{operation}: {seconds:.1} s, {} calls, {} failed {:?}", calls.calls, calls.failed, calls.reasons));
    done.push(FinishedOperation {
        operation: operation.to_string(),
        seconds,
        calls,
        may_fail_calls: operation.may_fail_calls(),
    });
    outcome?;
    if let Some((kind, subject)) = operation.event() {
        let events = shop.events_since(last)?;
        if !events.iter().any(|event| event.kind == kind && event.subject.starts_with(&subject)) {
            return Err(format!("no event of kind {kind:?} tells of {subject:?} since number {last}").into());
        }
    }
    Ok(())
}

/// Prints all that helps to find out why the day failed, and returns the error with its last operation.
fn report(shop: &Shop, arguments: &DayArguments, done: &[FinishedOperation], failure: Failure) -> Failure {
    if interrupt::check().is_err() {
        return "interrupted".into();
    }
    let events = shop.fleet.output_of(&["events", "-n", "60"]).unwrap_or_else(|error| error.to_string());
    say(&format!("{}--- events\n{events}", shop.fleet.ends_of_logs(25)));
    for FinishedOperation { operation, seconds, .. } in done {
        say(&format!("{seconds:>6.1} s  {operation}"));
    }
    format!("{failure}\nthis was the last of the operations above, drawn with seed {}", arguments.seed).into()
}

/// Prints progress to stderr, since stdout is for the result alone.
fn say(text: &str) {
    // A closed stderr must not end the day.
    let _ = writeln!(std::io::stderr(), "{text}");
}
