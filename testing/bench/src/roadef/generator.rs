use clap::Args;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng};

use super::instance::{Instance, Process, RoadefMachine, Service};

/// The most that a need of a copied process differs from the original's, in percent.
const VARIATION: i64 = 25;

/// The most processes, and the most pairs of machines, that a generated instance may have.
const MAX_SIZE: usize = 100_000_000;

/// The factors by which an instance is enlarged.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Enlargement {
    /// Generate an instance with N times as many processes on each machine, and capacities to match
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) density: u16,
    /// Generate an instance with N times as many machines, each with processes of its own
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) fleets: u16,
}

impl Enlargement {
    /// Returns the enlarged instance and its initial assignment. The result depends only on the arguments. With both
    /// factors 1, it is the original.
    ///
    /// Every copy of a process starts on a copy of the original's machine, and belongs to a copy of its service. Its needs
    /// vary at random. Each machine stays as full as it was, so a valid assignment stays valid, and as uneven.
    pub(super) fn apply(self, source: Instance, initial: Vec<u32>) -> Result<(Instance, Vec<u32>), String> {
        let density = usize::from(self.density);
        let fleets = usize::from(self.fleets);
        let copies = density * fleets;
        if copies == 1 {
            return Ok((source, initial));
        }
        let count = source.machines.len() * fleets;
        if source.processes.len().saturating_mul(copies) > MAX_SIZE || count.saturating_mul(count) > MAX_SIZE {
            return Err("the generated instance would be too large; lower --density or --fleets".into());
        }
        let mut random = SmallRng::seed_from_u64(1);
        let mut services = Vec::new();
        let mut processes = Vec::new();
        let mut assignment = Vec::new();
        for copy in 0..copies {
            let first_service = services.len() as u32;
            let first_machine = (copy / density * source.machines.len()) as u32;
            services.extend(source.services.iter().map(|service| Service {
                spread: service.spread,
                needs: service.needs.iter().map(|needed| first_service + needed).collect(),
            }));
            processes.extend(source.processes.iter().map(|process| Process {
                service: first_service + process.service,
                requirement: process.requirement.iter().map(|need| varied(*need, &mut random)).collect(),
                move_cost: process.move_cost,
            }));
            assignment.extend(initial.iter().map(|machine| first_machine + machine));
        }
        let resources = source.resources.len();
        let before = use_of(&source.processes, &initial, source.machines.len(), resources);
        let after = use_of(&processes, &assignment, count, resources);
        let originals = source.machines.iter().zip(&before).cycle();
        let machines = originals.zip(&after).map(|((machine, before), after)| self.machine(machine, before, after));
        let machines = machines.collect();
        Ok((Instance { machines, services, processes, ..source }, assignment))
    }

    /// Returns a copy of a machine whose capacities have grown as its use has, from `before` to `after`.
    fn machine(self, original: &RoadefMachine, before: &[i64], after: &[i64]) -> RoadefMachine {
        let grown = |amounts: &[i64]| {
            let amounts = amounts.iter().zip(before.iter().zip(after));
            let amounts = amounts.map(|(amount, (before, after))| match before {
                0 => i128::from(*amount) * i128::from(self.density),
                _ => i128::from(*amount) * i128::from(*after) / i128::from(*before),
            });
            amounts.map(saturated).collect()
        };
        RoadefMachine {
            neighbourhood: original.neighbourhood,
            location: original.location,
            capacity: grown(&original.capacity),
            safety: grown(&original.safety),
            move_cost: original.move_cost.repeat(usize::from(self.fleets)),
        }
    }
}

fn varied(need: i64, random: &mut SmallRng) -> i64 {
    let most = need / 100 * VARIATION;
    need.saturating_add(random.random_range(-most..=most))
}

fn saturated(amount: i128) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// Returns the used amounts, by machine and resource.
fn use_of(processes: &[Process], assignment: &[u32], machines: usize, resources: usize) -> Vec<Vec<i64>> {
    let mut used = vec![vec![0_i64; resources]; machines];
    for (process, machine) in processes.iter().zip(assignment) {
        for (used, need) in used[*machine as usize].iter_mut().zip(&process.requirement) {
            *used = used.saturating_add(*need);
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roadef::checker::check;

    /// Two machines with one transient resource. The first is full, and 3,000 above its safety capacity. Service 0 must
    /// be in two locations, and service 1 needs it.
    const MODEL: &str =
        "1 1 10 2 0 0 7000 4000 0 1 1 1 9000 8000 1 0 2 2 0 0 1 0 3 0 3000 1 0 2000 1 1 4000 1 0 1 10 100";

    fn enlarged(density: u16, fleets: u16) -> Result<(Instance, Vec<u32>), String> {
        Enlargement { density, fleets }.apply(Instance::parse(MODEL).unwrap(), vec![0, 1, 0])
    }

    #[test]
    fn keeps_the_assignment_valid_and_as_uneven() {
        let (instance, initial) = enlarged(50, 3).unwrap();
        assert_eq!((instance.machines.len(), instance.services.len(), instance.processes.len()), (6, 300, 450));
        let evaluation = check(&instance, &initial, &initial);
        assert_eq!(evaluation.violations, Vec::<String>::new());
        assert!((145 * 30_000..155 * 30_000).contains(&evaluation.cost), "{}", evaluation.cost);
        assert_ne!(instance.processes[0].requirement, instance.processes[3].requirement);
    }

    #[test]
    fn generation_is_deterministic() {
        assert_eq!(format!("{:?}", enlarged(4, 2)), format!("{:?}", enlarged(4, 2)));
    }

    #[test]
    fn leaves_the_instance_alone_without_factors() {
        let (instance, _) = enlarged(1, 1).unwrap();
        assert_eq!(format!("{instance:?}"), format!("{:?}", Instance::parse(MODEL).unwrap()));
    }

    #[test]
    fn refuses_what_would_not_fit_in_memory() {
        assert!(enlarged(1, 60_000).unwrap_err().contains("too large"));
    }
}
