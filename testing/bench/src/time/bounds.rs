//! The agent's error bounds against a known true time. The agent's own code asks a real chrony, which asks faulty servers.

use std::time::{Duration, Instant};

use icefield_clock::ClockMeter;
use icefield_lab::time::{Chrony, ServerFaults, TimeServer};
use icefield_spec::MAX_DRIFT_PPM;
use serde::Serialize;

use crate::Failure;

/// The pause between two samples.
const INTERVAL: Duration = Duration::from_millis(15);

/// The samples of one scenario.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Containment {
    scenario: &'static str,
    samples: usize,
    /// The samples in which the clock was further from the true time than the bound said: goal 0.
    outside: usize,
    /// The highest ratio of the true error to the bound. A bound that is far too wide would give a low one.
    closest: f64,
    widest_bound_ms: f64,
}

/// A true time, and time servers that report it with some error.
struct ClockScenario {
    name: &'static str,
    /// The seconds by which the true time is ahead of this machine's clock at first.
    ahead: f64,
    /// The servers, with their errors against the true time.
    servers: Vec<ServerFaults>,
    /// The parts per million by which the true time gains in the second half, when the servers are unreachable; 0 if they never are.
    holdover_ppm: f64,
}

fn scenarios() -> [ClockScenario; 5] {
    let server = |ahead, dispersion, delays| ServerFaults { ahead, dispersion, delays, ..ServerFaults::default() };
    let scenario = |name, ahead, servers| ClockScenario { name, ahead, servers, holdover_ppm: 0.0 };
    let good = server(0.0, 0.0001, [0.0; 2]);
    [
        scenario("the clock is 250 ms behind", 0.25, vec![good]),
        // The estimate is then 0, so only the delay and the dispersion cover the error.
        scenario("a delay of 20 ms in one direction hides an offset", 0.01, vec![server(0.0, 0.0, [0.0, 0.02])]),
        scenario("the server is off by its advertised error of 5 ms", -0.005, vec![server(0.005, 0.005, [0.0; 2])]),
        scenario(
            "one of three servers lies by 1 s",
            -0.002,
            vec![good, server(1.0, 0.0, [0.0; 2]), server(0.0, 0.001, [0.002, 0.0])],
        ),
        ClockScenario {
            holdover_ppm: 4.5,
            ..scenario("the server becomes unreachable, and the clock drifts", 0.0005, vec![good])
        },
    ]
}

pub(super) async fn measure(samples: usize) -> Result<Vec<Containment>, Failure> {
    let scenarios = scenarios();
    let each = samples.div_ceil(scenarios.len());
    futures_util::future::try_join_all(scenarios.iter().map(|scenario| play(scenario, each))).await
}

async fn play(scenario: &ClockScenario, samples: usize) -> Result<Containment, Failure> {
    let start =
        |faults: &ServerFaults| TimeServer::start(ServerFaults { ahead: scenario.ahead + faults.ahead, ..*faults });
    let servers: Vec<TimeServer> = scenario.servers.iter().map(start).collect();
    let config =
        servers.iter().fold(format!("maxclockerror {MAX_DRIFT_PPM}\n"), |config, server| config + &server.line());
    let chrony = Chrony::start(Chrony::free_address(), &config, &[]);
    let mut meter = ClockMeter::new(chrony.address);
    let began = Instant::now();
    let mut result = Containment { scenario: scenario.name, ..Containment::default() };
    let mut silent_since = None;
    while result.samples < samples {
        tokio::time::sleep(INTERVAL).await;
        if scenario.holdover_ppm > 0.0 && result.samples >= samples / 2 && silent_since.is_none() {
            servers.iter().for_each(|server| server.set(ServerFaults { silent: true, ..ServerFaults::default() }));
            silent_since = Some(Instant::now());
        }
        let Some(bound) = meter.measure().await.bound else {
            if began.elapsed() > Duration::from_secs(30) + INTERVAL * 2 * samples as u32 {
                return Err(format!("{}: chrony does not synchronise: {}", scenario.name, chrony.log()).into());
            }
            continue;
        };
        let drift = silent_since.map_or(0.0, |since| since.elapsed().as_secs_f64() * scenario.holdover_ppm / 1e6);
        let error = (scenario.ahead + drift).abs();
        let bound = bound.error.duration().as_secs_f64();
        result.samples += 1;
        result.outside += usize::from(error > bound);
        result.closest = result.closest.max(error / bound);
        result.widest_bound_ms = result.widest_bound_ms.max(bound * 1e3);
    }
    Ok(result)
}
