use crate::{Coupling, InvalidModel, Ising};

/// A quadratic unconstrained binary optimisation problem: a sum of terms of one or two bits, to be minimised.
#[derive(Debug, Clone)]
pub struct Qubo {
    bits: usize,
    /// The terms as they were added, each with its lower bit first. A linear term names its bit twice.
    terms: Vec<([u32; 2], f64)>,
}

impl Qubo {
    /// Creates a problem of `bits` bits without terms.
    pub fn new(bits: usize) -> Self {
        Self { bits, terms: Vec::new() }
    }

    /// Adds `weight` to the value if both bits are set. They may be the same bit.
    pub fn add(&mut self, a: u32, b: u32, weight: f64) {
        if weight != 0.0 {
            self.terms.push(([a.min(b), a.max(b)], weight));
        }
    }

    /// Adds `weight` × (the sum of the amounts of the set bits − `target`)², without its constant part.
    pub fn add_square(&mut self, amounts: &[(u32, f64)], target: f64, weight: f64) {
        for (at, (bit, amount)) in amounts.iter().enumerate() {
            self.add(*bit, *bit, weight * amount * (amount - 2.0 * target));
            for (other, other_amount) in &amounts[..at] {
                self.add(*bit, *other, 2.0 * weight * amount * other_amount);
            }
        }
    }

    /// Returns the model whose energy differs from the value by a constant. A set bit is a spin of 1: x = (1 + s) / 2
    /// (Lucas 2014, "Ising formulations of many NP problems").
    ///
    /// # Errors
    /// A term names a bit that the problem does not have, or a weight is not finite in 32 bits.
    pub fn into_ising(mut self) -> Result<Ising, InvalidModel> {
        self.terms.sort_by_key(|(bits, _)| *bits);
        let mut fields = vec![0.0; self.bits];
        let mut couplings = Vec::new();
        for same in self.terms.chunk_by(|a, b| a.0 == b.0) {
            let [a, b] = same[0].0;
            if b as usize >= self.bits {
                return Err(InvalidModel::UnknownSpin { spin: b, spins: self.bits });
            }
            let quarter = same.iter().map(|(_, weight)| weight).sum::<f64>() / 4.0;
            fields[a as usize] += quarter;
            fields[b as usize] += quarter;
            if a != b {
                couplings.push(Coupling { spins: [a, b], weight: quarter as f32 });
            }
        }
        Ising::new(fields.into_iter().map(|field| field as f32).collect(), &couplings)
    }
}
