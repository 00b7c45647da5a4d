/// A histogram of domains by replica count, which gives the min and max count without scanning the domains.
#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    /// The number of domains, by number of replicas.
    domains: Vec<u32>,
    min: u32,
    greatest: u32,
}

impl Histogram {
    /// Creates the histogram of `domains` domains without replicas.
    pub(crate) fn new(domains: u32) -> Self {
        Self { domains: vec![domains], min: 0, greatest: 0 }
    }

    /// Returns the difference between the maximum and minimum replica count.
    pub(crate) fn skew(&self) -> u32 {
        self.greatest - self.min
    }

    /// Returns what [`Self::skew`] would be if a domain with `left` replicas had one less and one with `joined` had one more.
    pub(crate) fn skew_after(&self, left: Option<u32>, joined: Option<u32>) -> u32 {
        let (min, greatest) = self.extremes(left, joined);
        greatest - min
    }

    /// Records that a domain with `left` replicas now has one less, or that one with `joined` has one more, or both.
    pub(crate) fn change(&mut self, left: Option<u32>, joined: Option<u32>) {
        (self.min, self.greatest) = self.extremes(left, joined);
        if let Some(count) = left {
            self.domains[count as usize] -= 1;
            self.domains[count as usize - 1] += 1;
        }
        if let Some(count) = joined {
            if self.domains.len() <= count as usize + 1 {
                self.domains.resize(count as usize + 2, 0);
            }
            self.domains[count as usize] -= 1;
            self.domains[count as usize + 1] += 1;
        }
    }

    fn extremes(&self, left: Option<u32>, joined: Option<u32>) -> (u32, u32) {
        let is = |number: Option<u32>, count: u32| i64::from(number == Some(count));
        let domains = |count: u32| {
            let now = self.domains.get(count as usize).copied().unwrap_or(0);
            let out = is(left, count) + is(joined, count);
            let come = is(left, count + 1) + is(joined.map(|joined| joined + 1), count);
            i64::from(now) - out + come
        };
        // One step changes the least and the greatest number by at most one. Without domains, both are 0.
        let from = self.min.saturating_sub(1);
        let min = (from..=self.min + 1).find(|count| domains(*count) > 0).unwrap_or(0);
        let to = self.greatest.saturating_sub(1);
        let greatest = (to..=self.greatest + 1).rev().find(|count| domains(*count) > 0).unwrap_or(0);
        (min, greatest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn follows_the_extremes_of_the_counts() {
        let mut random = Random::new(3);
        let mut counts = [0u32; 4];
        let mut histogram = Histogram::new(4);
        for _ in 0..5000 {
            let from = random.below(5);
            let to = random.below(5);
            let left = counts.get(from).copied().filter(|count| *count > 0);
            let joined = if from != to { counts.get(to).copied() } else { None };
            let after = histogram.skew_after(left, joined);
            histogram.change(left, joined);
            if left.is_some() {
                counts[from] -= 1;
            }
            if joined.is_some() {
                counts[to] += 1;
            }
            let skew = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert_eq!((histogram.skew(), after), (skew, skew));
        }
        assert_eq!(Histogram::new(0).skew_after(None, None), 0);
    }
}
