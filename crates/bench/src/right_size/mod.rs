//! The rules for the number of replicas.

mod rush;
mod traces;

use std::hint::black_box;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use icefield_sizing::{Lessons, Meter, Observation, Reading, Scaler, Trace};
use icefield_spec::{Autoscale, Bytes, Run, Service, Unit};
use serde::Serialize;

use crate::machine::Machine;
use crate::{Common, Failure};

#[derive(Debug, Args)]
pub(crate) struct RightSizeArguments {
    /// A folder with traces as .csv: a title line, and then a time and a value for every five minutes
    #[arg(long, value_name = "DIR")]
    traces: Option<PathBuf>,
    /// Run examples/rush for three of its days, and draw the last one as SVG into this file
    #[arg(long, value_name = "FILE")]
    rush: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub(crate) struct RightSize {
    name: &'static str,
    traces: Option<Vec<traces::TraceResults>>,
    /// The slowest of 100 steps for 10,000 services, each with a forecast.
    decide_ms: f64,
    /// The time to learn from a week of one service, which is done every three hours.
    learn_ms: f64,
    rush: Option<Vec<rush::RushDay>>,
    machine: Machine,
}

pub(crate) async fn measure(common: &Common, arguments: &RightSizeArguments) -> Result<RightSize, Failure> {
    let traces = arguments.traces.as_deref().map(traces::measure).transpose()?;
    let (decide_ms, learn_ms) = speed()?;
    let rush = match &arguments.rush {
        Some(chart) => Some(rush::measure(common, chart).await?),
        None => None,
    };
    Ok(RightSize { name: "right-size", traces, decide_ms, learn_ms, rush, machine: Machine::this() })
}

fn speed() -> Result<(f64, f64), Failure> {
    let (auto, service) =
        (Autoscale::new(2, 40), Service::new(2, Unit::new(Run::Mesh {}, "1".parse()?, Bytes::new(1))));
    let need = |time: u32| 15.0 + 10.0 * (f64::from(time) / 86_400.0 * std::f64::consts::TAU).sin() as f32;
    let week = Trace { start: 0, step: 10, needs: (0..7 * 8_640).map(|at| need(at * 10)).collect() };
    let began = Instant::now();
    let lessons = Lessons::learn(&week, &auto, 120);
    let learn_ms = began.elapsed().as_secs_f64() * 1e3;
    lessons.profile.as_ref().ok_or("no profile was found")?;
    let mut services = vec![(Meter::default(), Scaler::default(), lessons, 2); 10_000];
    let mut slowest = 0.0;
    for now in (week.end()..).step_by(10).take(100) {
        let began = Instant::now();
        for (at, (meter, scaler, lessons, replicas)) in (0..).zip(&mut services) {
            let reading = Reading { seconds: 10, cpu: Some(need(now + at * 7)), ..Reading::default() };
            let need = meter.need(&service, &auto.target, &reading).map(|need| need.replicas);
            let seen = Observation { now, step: 10, replicas: *replicas, unhealthy: 0, need, may_shrink: true };
            *replicas = black_box(scaler.decide(&auto, lessons, seen).0);
        }
        slowest = f64::max(slowest, began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(((slowest * 10.0).round() / 10.0, (learn_ms * 10.0).round() / 10.0))
}
