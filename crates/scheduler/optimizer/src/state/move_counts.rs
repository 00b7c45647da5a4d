/// The number of moved replicas per service, and their maximum.
#[derive(Debug, Clone)]
pub(crate) struct MoveCounts {
    /// The number of moved replicas of each service.
    by_service: Vec<u32>,
    /// The number of services, by number of moved replicas.
    services: Vec<u32>,
    greatest: usize,
}

impl MoveCounts {
    /// Creates the counts for services of these sizes, without moved replicas.
    pub(crate) fn new(sizes: impl Iterator<Item = u32> + Clone) -> Self {
        let largest = sizes.clone().max().unwrap_or(0) as usize;
        let by_service = vec![0; sizes.count()];
        let mut services = vec![0; largest + 2];
        services[0] = by_service.len() as u32;
        Self { by_service, services, greatest: 0 }
    }

    /// Returns the greatest number of moved replicas of any service.
    pub(crate) fn greatest(&self) -> i64 {
        self.greatest as i64
    }

    /// Increments the service's move count.
    pub(crate) fn add(&mut self, service: usize) {
        let count = self.by_service[service] as usize;
        self.by_service[service] += 1;
        self.services[count] -= 1;
        self.services[count + 1] += 1;
        self.greatest = self.greatest.max(count + 1);
    }

    /// Decrements the service's move count.
    pub(crate) fn remove(&mut self, service: usize) {
        let count = self.by_service[service] as usize;
        self.by_service[service] -= 1;
        self.services[count] -= 1;
        self.services[count - 1] += 1;
        if count == self.greatest && self.services[count] == 0 {
            self.greatest -= 1;
        }
    }

    /// Returns the change in [`Self::greatest`] if the service had `more` additional moved replicas (−2 to 2).
    pub(crate) fn change(&self, service: usize, more: i64) -> i64 {
        let count = i64::from(self.by_service[service]);
        let greatest = self.greatest();
        if more >= 0 {
            return (count + more - greatest).max(0);
        }
        if count < greatest || self.services[self.greatest] > 1 {
            return 0;
        }
        if self.services[self.greatest - 1] > 0 { -1 } else { more }
    }

    /// Same as [`Self::change`] for changes to two different services at once.
    pub(crate) fn change_of_two(&self, first: (usize, i64), second: (usize, i64)) -> i64 {
        let (up, down) = if first.1 > second.1 { (first, second) } else { (second, first) };
        match (up.1, down.1) {
            (1, 1) => self.change(up.0, 1).max(self.change(down.0, 1)),
            (1, -1) => {
                let count = self.by_service[up.0] as usize;
                match count.cmp(&self.greatest) {
                    // The rising service reaches the greatest number or exceeds it, so the falling one does not matter.
                    _ if count + 1 == self.greatest => 0,
                    std::cmp::Ordering::Equal => 1,
                    _ => self.change(down.0, -1),
                }
            }
            (-1, -1) => {
                let tops = [up.0, down.0]
                    .iter()
                    .filter(|service| self.by_service[**service] as usize == self.greatest)
                    .count();
                -i64::from(tops > 0 && self.services[self.greatest] as usize == tops)
            }
            _ => self.change(first.0, first.1) + self.change(second.0, second.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn predicts_the_greatest() {
        let sizes = [3, 5, 2, 4];
        let mut moved = MoveCounts::new(sizes.iter().copied());
        let mut random = Random::new(5);
        for _ in 0..20_000 {
            let first = random.below(4);
            let second = random.below(4);
            let mut step = |service: usize| match random.below(3) {
                0 if moved.by_service[service] < sizes[service] => 1,
                1 if moved.by_service[service] > 0 => -1,
                _ => 0,
            };
            let one = step(first);
            let two = if first == second { 0 } else { step(second) };
            let before = moved.greatest();
            let predicted = if first == second {
                moved.change(first, one)
            } else {
                moved.change_of_two((first, one), (second, two))
            };
            for (service, more) in [(first, one), (second, two)] {
                match more {
                    1 => moved.add(service),
                    -1 => moved.remove(service),
                    _ => {}
                }
            }
            assert_eq!(moved.greatest() - before, predicted);
            assert_eq!(moved.greatest(), i64::from(*moved.by_service.iter().max().unwrap()));
        }
    }
}
