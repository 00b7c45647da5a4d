use super::*;
use crate::state::sample::{Sample, name, spec, time};
use crate::state::{Applied, Command};

#[test]
fn a_retry_requests_the_switch_again_even_if_the_clock_is_behind() {
    let mut declared = spec(&["n1"], &[]);
    let system = "/nix/store/00000000000000000000000000000000-nixos-system".parse().unwrap();
    declared.bases.insert(name("std"), Base { system: Some(system), ..Base::default() });
    declared.nodes.get_mut("n1").unwrap().machine.base = Some(name("std"));
    let mut sample = Sample::with(&["n1"], &declared);
    let step = |at, step| Command::Base { at, base: name("std"), to: None, seen: None, step };
    sample.done(step(time(9_000), BaseStep::Advance { nodes: vec![name("n1")] }));
    sample.done(step(time(9_001), BaseStep::Fail { reason: "no".into() }));
    let retry = BaseStep::RolloutAction { action: RolloutAction::Retry };
    assert!(matches!(sample.command(step(time(100), retry)), Applied::Done(_)));
    let record = &sample.state.bases["std"];
    assert!(record.rollout.started > record.nodes["n1"].requested_at);
    assert_eq!(record.rollout.since, time(100), "the time in a phase counts by the clock of the server that leads");
}
