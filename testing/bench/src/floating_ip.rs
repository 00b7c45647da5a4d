use std::thread;
use std::time::{Duration, Instant};

use icefield_acceptance::GatewayFleet;

use crate::dev_cluster::binary;
use crate::statistics::Times;
use crate::{Common, Failure};

/// Measures the time from the power cut of a floating IP's holder until the address responds again.
pub(crate) fn measure(common: &Common, runs: usize) -> Result<Times, Failure> {
    const ADDRESS: &str = GatewayFleet::ADDRESS;
    let program = binary(common)?;
    let mut fleet = GatewayFleet::install(|laptop| laptop.copy_program_from(&program));
    fleet.apply(&format!("'{ADDRESS}'"));
    let mut times = Vec::new();
    for _ in 0..runs {
        fleet.wait_for_backups();
        // A keepalived that has just started is not in its steady state.
        thread::sleep(Duration::from_secs(3));
        let holder = fleet.wait_for_holder(ADDRESS, None);
        let began = Instant::now();
        fleet.machines[holder].power_off();
        fleet
            .laptop
            .shell()
            .try_run(&format!("until curl -sf --connect-timeout 0.05 http://{ADDRESS}/; do :; done"))?;
        times.push(began.elapsed());
        fleet.machines[holder].power_on();
    }
    let measures = "the power cut of the holder until a request to the floating IP succeeds";
    Ok(Times::new("floating-ip", measures, Duration::from_secs(3), times))
}
