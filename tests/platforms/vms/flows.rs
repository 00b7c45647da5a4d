//! The flows of `examples/press`, on a real kernel's gates.

use icefield_lab::TestKernel;
use icefield_lab::gates::{self, GuestClock};

use super::microvms::cache;
use crate::common::{TestEnvironment, example};

#[test]
fn frames_of_the_press_example_stay_within_their_gate_windows() {
    icefield_lab::require::program("qemu-system-x86_64");
    let environment = TestEnvironment::new();
    environment.ok(["compile", example("press").to_str().unwrap(), "--target", "systemd", "--out", "press"]);
    let result = gates::run(&TestKernel::generic(cache()), &environment.path("press"), 4_000, GuestClock::Instructions);
    let count = |run: &str, what: &str| result[run][what].as_u64().unwrap();
    let with_gates = ["sent", "received", "outside", "intruders"].map(|what| count("with_gates", what));
    assert!(with_gates == [4_002, 4_002, 0, 0] && count("with_gates", "others") > 1_000, "{result:#}");
    // Otherwise the counting would prove nothing.
    assert!(count("without_gates", "outside") > 200 && count("without_gates", "intruders") > 0, "{result:#}");
}
