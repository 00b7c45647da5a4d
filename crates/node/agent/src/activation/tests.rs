//! Tests the state machine with a model of a machine, whose commands fail, hang and are interrupted.

mod system;

use std::collections::BTreeSet;

use icefield_plan::{GenerationNumber, PlannedSystem};
use icefield_runtime::time::Uptime;
use icefield_spec::{Millis, StorePath, Timestamp};
use proptest::prelude::*;

use super::attempt::{Attempt, MachineChange, MachineState, PreviousSystem};
use super::clock::Clock;
use super::step::Step;

fn system(letter: char) -> StorePath {
    StorePath::new(&format!("/nix/store/{}-nixos-system", String::from(letter).repeat(32))).unwrap()
}

fn desired(letter: char) -> PlannedSystem {
    PlannedSystem {
        path: system(letter),
        requested_at: Timestamp::from_millis(u64::from(letter as u32)),
        reboot: Default::default(),
        drained: false,
        healthy_for: Millis::new(1_000),
        confirm: Millis::new(10_000),
        health: None,
    }
}

/// A model of a machine.
#[derive(Debug, Clone)]
struct Model {
    profile: Option<PreviousSystem>,
    running: StorePath,
    /// The boot default.
    next: StorePath,
    has: BTreeSet<StorePath>,
    other_kernel: bool,
    boots: u32,
    uptime: u64,
}

impl Model {
    fn new() -> Self {
        Self {
            profile: Some(PreviousSystem { system: system('a'), number: Some(1) }),
            running: system('a'),
            next: system('a'),
            has: BTreeSet::from([system('a')]),
            other_kernel: false,
            boots: 1,
            uptime: 1_000,
        }
    }

    fn state(&self) -> MachineState {
        MachineState {
            profile: self.profile.clone(),
            running: Some(self.running.clone()),
            booted: None,
            requires_reboot: self.other_kernel,
            ..MachineState::default()
        }
    }

    fn clock(&self) -> Clock {
        Clock {
            wall: Timestamp::from_millis(5_000_000 + self.uptime),
            boot: format!("boot {}", self.boots),
            uptime: Uptime::from_millis(self.uptime),
        }
    }

    fn reboot(&mut self) {
        self.boots += 1;
        self.uptime = 10;
        self.running = self.next.clone();
    }

    fn execute(&mut self, action: &MachineChange) {
        match action {
            MachineChange::Fetch(path) => {
                self.has.insert(path.clone());
            }
            MachineChange::Verify(path) => assert!(self.has.contains(path)),
            MachineChange::SetProfile(path) => {
                assert!(self.has.contains(path), "only what is there is named");
                let number = self.profile.as_ref().and_then(|profile| profile.number).unwrap_or_default() + 1;
                self.profile = Some(PreviousSystem { system: path.clone(), number: Some(number) });
            }
            MachineChange::RestoreProfile(before) => self.profile = Some(before.clone()),
            MachineChange::Switch(path) => {
                self.running = path.clone();
                self.next = path.clone();
            }
            MachineChange::Boot(path) => self.next = path.clone(),
            MachineChange::Reboot => self.reboot(),
        }
    }

    /// True if a system is completely active: in the profile, running, and used at the next boot.
    fn is_fully_active(&self, letter: char) -> bool {
        let path = system(letter);
        self.running == path && self.next == path && self.profile.as_ref().is_some_and(|profile| profile.system == path)
    }
}

/// Executes the actions of an attempt until it has none.
fn run(model: &mut Model, attempt: &mut Attempt, mut fails: impl FnMut(Step) -> bool) {
    for _ in 0..100 {
        let Some(action) = attempt.action() else { return };
        let step = attempt.step;
        let boots = model.boots;
        let result = if fails(step) { Err("it broke".to_owned()) } else { Ok(()) };
        if result.is_ok() {
            model.execute(&action);
        }
        if model.boots != boots {
            // The reboot terminated the agent.
            attempt.resume(&model.state(), &model.clock());
        } else {
            attempt.on_result(result, &model.state(), &model.clock());
        }
    }
    panic!("no end: {attempt:?}");
}

fn begin(model: &Model, letter: char) -> Attempt {
    Attempt::begin(desired(letter), GenerationNumber::new(7), &model.state(), &model.clock())
}

fn confirm(model: &mut Model, attempt: &mut Attempt, well: bool) {
    let answer = || if well { Ok(true) } else { Err("no server is reachable".to_owned()) };
    attempt.on_health(answer(), &model.state(), &model.clock());
    model.uptime += 10_000;
    attempt.on_health(answer(), &model.state(), &model.clock());
}

#[test]
fn a_healthy_system_stays_active() {
    let mut model = Model::new();
    let mut attempt = begin(&model, 'b');
    run(&mut model, &mut attempt, |_| false);
    assert_eq!(attempt.step, Step::Confirm);
    confirm(&mut model, &mut attempt, true);
    assert!(attempt.step == Step::Active && model.is_fully_active('b'));
    assert_eq!(begin(&model, 'b').step, Step::Active, "what is there already needs nothing");
}

#[test]
fn an_unconfirmed_system_is_rolled_back() {
    let mut model = Model::new();
    let mut attempt = begin(&model, 'b');
    run(&mut model, &mut attempt, |_| false);
    attempt.on_health(Err("no server is reachable".into()), &model.state(), &model.clock());
    assert_eq!(attempt.step, Step::Confirm, "it has time yet");
    confirm(&mut model, &mut attempt, false);
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::RolledBack && model.is_fully_active('a'));
    assert_eq!(attempt.reason, "not confirmed within 10s: no server is reachable");
    assert_eq!(model.profile.unwrap().number, Some(1), "the generation before, by its own number");
}

#[test]
fn a_failure_at_any_step_keeps_the_previous_system() {
    for (broken, end) in [
        (Step::Fetch, Step::Failed),
        (Step::Verify, Step::Failed),
        (Step::SetProfile, Step::RolledBack),
        (Step::Switch, Step::RolledBack),
    ] {
        let mut model = Model::new();
        let mut attempt = begin(&model, 'b');
        run(&mut model, &mut attempt, |step| step == broken);
        assert!(attempt.step == end && model.is_fully_active('a'), "{broken:?}: {attempt:?}");
        assert!(attempt.reason.contains("it broke"), "{}", attempt.reason);
    }
}

#[test]
fn a_new_kernel_waits_until_the_machine_may_reboot() {
    let mut model = Model { other_kernel: true, ..Model::new() };
    let mut attempt = begin(&model, 'b');
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::AwaitDrain && model.is_fully_active('a'));
    attempt.desired.drained = true;
    attempt.advance(&model.state(), &model.clock());
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::Confirm && model.boots == 2, "{attempt:?}");
    confirm(&mut model, &mut attempt, false);
    run(&mut model, &mut attempt, |_| false);
    assert!(
        attempt.step == Step::RolledBack && model.is_fully_active('a') && model.boots == 3,
        "{attempt:?} {model:?}"
    );
}

#[test]
fn a_machine_that_must_not_reboot_only_switches() {
    let mut model = Model { other_kernel: true, ..Model::new() };
    let mut attempt = begin(&model, 'b');
    attempt.desired.reboot = icefield_spec::RebootPolicy::Never;
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::Confirm && model.is_fully_active('b'), "{attempt:?}");
    attempt.on_contact(Uptime::START);
    confirm(&mut model, &mut attempt, false);
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::RolledBack && model.boots == 1, "{attempt:?}");
}

#[test]
fn a_machine_reboots_if_switching_back_does_not_restore_the_network() {
    for is_restored in [true, false] {
        let mut model = Model::new();
        let mut attempt = begin(&model, 'b');
        run(&mut model, &mut attempt, |_| false);
        attempt.on_contact(Uptime::START);
        confirm(&mut model, &mut attempt, false);
        run(&mut model, &mut attempt, |_| false);
        model.uptime += 60_000;
        attempt.on_contact(if is_restored { model.clock().uptime } else { Uptime::START });
        attempt.advance(&model.state(), &model.clock());
        run(&mut model, &mut attempt, |_| false);
        assert!(attempt.step == Step::RolledBack && model.is_fully_active('a'), "{attempt:?}");
        assert_eq!(model.boots, if is_restored { 1 } else { 2 });
    }
}

#[test]
fn booting_the_old_system_rolls_back_without_another_reboot() {
    let mut model = Model { other_kernel: true, ..Model::new() };
    let mut attempt = begin(&model, 'b');
    attempt.desired.drained = true;
    while attempt.step != Step::Reboot {
        let action = attempt.action().unwrap();
        model.execute(&action);
        attempt.on_result(Ok(()), &model.state(), &model.clock());
    }
    model.next = system('a');
    model.reboot();
    attempt.resume(&model.state(), &model.clock());
    let boots = model.boots;
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::RolledBack && model.is_fully_active('a') && model.boots == boots, "{attempt:?}");
    assert!(attempt.reason.starts_with("the machine booted into aaaaaaaa-"), "{}", attempt.reason);
}

#[test]
fn a_system_in_a_reboot_loop_is_rolled_back() {
    let mut model = Model::new();
    let mut attempt = begin(&model, 'b');
    run(&mut model, &mut attempt, |_| false);
    for _ in 0..3 {
        assert_eq!(attempt.step, Step::Confirm);
        model.reboot();
        attempt.resume(&model.state(), &model.clock());
    }
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.step == Step::RolledBack && model.is_fully_active('a'));
    assert_eq!(attempt.reason, "the machine rebooted 3 times before the system was confirmed");
}

#[test]
fn the_next_activation_waits_for_an_unconfirmed_one_to_roll_back() {
    let mut model = Model::new();
    let mut attempt = begin(&model, 'b');
    assert!(attempt.supersede(&model.state(), &model.clock()), "nothing was changed yet");
    run(&mut model, &mut attempt, |_| false);
    assert!(!attempt.supersede(&model.state(), &model.clock()));
    run(&mut model, &mut attempt, |_| false);
    assert!(attempt.supersede(&model.state(), &model.clock()) && model.is_fully_active('a'));
}

proptest! {
    /// Checks that each attempt ends with one complete system, whatever fails, and wherever the agent is killed or the machine
    /// loses power. It ends with the new system only if that was confirmed.
    #[test]
    fn ends_with_the_old_or_the_new_system(
        cuts in proptest::collection::vec((0_u8..8, any::<bool>(), any::<bool>()), 1..40),
        other_kernel: bool,
        well: bool,
    ) {
        let mut model = Model { other_kernel, ..Model::new() };
        let mut attempt = begin(&model, 'b');
        attempt.desired.drained = true;
        for (what, done, power) in cuts {
            let before = attempt.clone();
            let boots = model.boots;
            match attempt.action() {
                Some(action) => {
                    // Rolling back never fails here, because there is no other way out.
                    let way_back = matches!(attempt.step, Step::RestoreProfile | Step::SwitchBack | Step::RebootBack);
                    let fails = what == 0 && !way_back;
                    if done && !fails {
                        model.execute(&action);
                    }
                    // Either the agent records the result, or it is killed before that.
                    if what < 3 && model.boots == boots {
                        let result = if fails { Err("it broke".to_owned()) } else if done { Ok(()) } else { continue };
                        attempt.on_result(result, &model.state(), &model.clock());
                        continue;
                    }
                    attempt = before;
                }
                None => confirm(&mut model, &mut attempt, well),
            }
            if power && model.boots == boots {
                model.reboot();
            }
            attempt.resume(&model.state(), &model.clock());
        }
        for _ in 0..10 {
            run(&mut model, &mut attempt, |_| false);
            confirm(&mut model, &mut attempt, well);
        }
        prop_assert!(attempt.step.state().is_final(), "{attempt:?}");
        let expected = if attempt.step == Step::Active { 'b' } else { 'a' };
        prop_assert!(model.is_fully_active(expected), "{attempt:?} {model:?}");
        prop_assert!(well || expected == 'a');
    }
}
