use crate::State;
use crate::random::Random;

/// The initial fraction of the search that is greedy descent.
const GREEDY_DESCENT_FRACTION: f64 = 0.03;

/// The initial temperature, as a multiple of the average cost of a worsening change.
const INITIAL_TEMPERATURE: f64 = 12.0;

/// The initial temperature while capacities may be exceeded. Less is needed, since fewer changes are rejected.
const EXCESS_INITIAL_TEMPERATURE: f64 = 4.0;

/// The initial temperature of later cycles, as a share of that of the first. There are later cycles only if the length of the search is
/// unknown.
const REHEAT_FACTOR: f64 = 0.3;

/// The temperature down to which a cycle cools slowly, as a share of the average cost of a worsening change. Below it, little changes but
/// the cheapest moves.
const SLOW_COOLING_FLOOR: f64 = 5e-3;

/// The share of a cycle in which it cools slowly. In the rest it cools fast, until it is cold.
const SLOW_COOLING_FRACTION: f64 = 0.85;

/// The temperature that has practically no effect, since costs are whole numbers.
const FINAL_TEMPERATURE: f64 = 0.3;

/// The number of steps for each movable replica that justifies the full initial temperature. A shorter search would not cool
/// down again.
const FULL_SEARCH_STEPS: f64 = 4000.0;

/// The length of the first cycle if the length of the search is unknown, in steps for each movable replica.
const FIRST_CYCLE_STEPS: u64 = 2000;

/// The annealing schedule: gradual cooling, with reheats. The temperature controls the acceptance of worsening moves.
#[derive(Debug)]
pub(super) struct Temperature {
    now: f64,
    /// The temperature at the start of the current cycle.
    top: f64,
    /// The average cost of a worsening change.
    mean_uphill_cost: f64,
    cycle: u32,
    movable: f64,
    /// The step at which the current cycle ends, and the cycle's length. Used if the length of the search is unknown.
    round: (u64, u64),
    /// The expected number of steps of the whole search.
    expected: f64,
}

impl Temperature {
    pub(super) fn new(movable: usize) -> Self {
        let first = FIRST_CYCLE_STEPS * movable as u64;
        Self {
            now: 0.0,
            top: 0.0,
            mean_uphill_cost: 0.0,
            cycle: 0,
            movable: movable as f64,
            round: (first / 20, first),
            expected: f64::INFINITY,
        }
    }

    /// Returns the current temperature.
    pub(super) fn now(&self) -> f64 {
        self.now
    }

    /// Updates the temperature. `spent` is the spent fraction of the search, if known. Returns true if a new cycle must begin.
    pub(super) fn update(&mut self, spent: Option<f64>, steps: u64) -> bool {
        let (cycle, within) = match spent {
            Some(spent) if spent < GREEDY_DESCENT_FRACTION => (0, 0.0),
            Some(spent) => {
                self.expected = steps as f64 / spent;
                (1, ((spent - GREEDY_DESCENT_FRACTION) / (1.0 - GREEDY_DESCENT_FRACTION)).min(1.0))
            }
            None if steps < self.round.0 => {
                let (end, length) = self.round;
                (self.cycle, 1.0 - (end - steps) as f64 / length as f64)
            }
            None => {
                let length = self.round.1 * 2;
                self.round = (steps + length, length);
                (self.cycle + 1, 0.0)
            }
        };
        let cool = (self.mean_uphill_cost * SLOW_COOLING_FLOOR).max(FINAL_TEMPERATURE);
        let (share, from, to) = if within < SLOW_COOLING_FRACTION {
            (within / SLOW_COOLING_FRACTION, self.top, cool)
        } else {
            ((within - SLOW_COOLING_FRACTION) / (1.0 - SLOW_COOLING_FRACTION), cool, FINAL_TEMPERATURE)
        };
        self.now = if cycle == 0 { 0.0 } else { from * (to / from).min(1.0).powf(share) };
        let begins = cycle != self.cycle;
        self.cycle = cycle;
        begins
    }

    /// True if the search is long enough for the full initial temperature.
    pub(super) fn is_full(&self) -> bool {
        self.relative_length() >= 1.0
    }

    /// Returns the expected length of the search as a share of the length that justifies the full initial temperature.
    fn relative_length(&self) -> f64 {
        (self.expected / self.movable / FULL_SEARCH_STEPS).min(1.0)
    }

    /// Begins a cycle. The temperature is derived from the average cost of random worsening changes.
    pub(super) fn begin(&mut self, state: &State<'_>, movable: &[u32], allows_excess: bool, random: &mut Random) {
        let mut sum = 0.0;
        let mut count = 0;
        for _ in 0..4000 {
            let replica = movable[random.below(movable.len())];
            if let Some(cost) = state.shift(replica, random.below(state.model().nodes) as u32)
                && cost > 0
            {
                sum += cost as f64;
                count += 1;
            }
        }
        self.mean_uphill_cost = if count == 0 { FINAL_TEMPERATURE } else { sum / f64::from(count) };
        let affordable = self.relative_length().powi(2);
        let again = if self.cycle > 1 { REHEAT_FACTOR } else { 1.0 };
        let hot = if allows_excess { EXCESS_INITIAL_TEMPERATURE } else { INITIAL_TEMPERATURE };
        self.top = (self.mean_uphill_cost * hot * affordable * again).max(FINAL_TEMPERATURE);
        self.now = self.top;
    }
}

/// Precomputed random numbers for accepting changes. A change that costs c is accepted if c ≤ temperature × number. The
/// probability of that is exp(−c / temperature).
#[derive(Debug)]
pub(super) struct Noise {
    numbers: Vec<f64>,
}

impl Noise {
    pub(super) fn new() -> Self {
        let size = 4096;
        Self { numbers: (0..size).map(|index| -((f64::from(index) + 0.5) / f64::from(size)).ln()).collect() }
    }

    pub(super) fn next(&self, random: &mut Random) -> f64 {
        self.numbers[random.below(self.numbers.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the temperature after each turn, and the number of cycles. Each cycle begins with a temperature of a million.
    fn temperatures(turns: impl Iterator<Item = (Option<f64>, u64)>) -> (Vec<f64>, u32) {
        let mut temperature = Temperature::new(1);
        let mut begun = 0;
        let temperatures = turns.map(|(spent, steps)| {
            if temperature.update(spent, steps) {
                begun += 1;
                temperature.mean_uphill_cost = 1e6;
                temperature.top = 1e6;
                temperature.update(spent, steps);
            }
            temperature.now()
        });
        (temperatures.collect(), begun)
    }

    #[test]
    fn comes_to_rest_at_the_end_of_what_is_known() {
        let (temperatures, begun) = temperatures((0..=1000).map(|turn| (Some(f64::from(turn) / 1000.0), 1)));
        assert_eq!(begun, 1);
        assert!(temperatures[..30].iter().all(|temperature| *temperature == 0.0));
        assert!(temperatures[30..].windows(2).all(|pair| pair[1] < pair[0]));
        assert!(
            temperatures[30] == 1e6 && (temperatures[1000] - FINAL_TEMPERATURE).abs() < 1e-6,
            "{} {}",
            temperatures[30],
            temperatures[1000]
        );
    }

    #[test]
    fn heats_again_and_again_where_no_end_is_known() {
        let (temperatures, begun) = temperatures((0..20_000).map(|steps| (None, steps)));
        let tops = temperatures.windows(2).filter(|pair| pair[1] > pair[0]).count() as u32;
        assert_eq!((begun, tops), (3, 3));
        assert!(temperatures.iter().all(|temperature| (0.0..=1e6).contains(temperature)));
    }

    #[test]
    fn noise_accepts_as_often_as_it_should() {
        let noise = Noise::new();
        let mut random = Random::new(1);
        let accepted = (0..100_000).filter(|_| 2.0 <= noise.next(&mut random)).count();
        assert!((13_000..14_100).contains(&accepted), "{accepted}");
    }
}
