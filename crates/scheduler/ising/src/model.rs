/// A sparse Ising model. Its energy is the sum of h(i) s(i) over the fields and of J(i, j) s(i) s(j) over the couplings,
/// where a spin s is 1 for `true` and −1 for `false`.
#[derive(Debug, Clone)]
pub struct Ising {
    fields: Vec<f32>,
    /// The position in `neighbours` at which each spin's row starts, and the end of the last row.
    rows: Vec<usize>,
    /// The other spin and the weight of each coupling. A coupling is in the rows of both its spins.
    neighbours: Vec<(u32, f32)>,
}

/// A term of the energy that depends on two spins.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Coupling {
    /// The two spins, which must differ.
    pub spins: [u32; 2],
    /// The energy if the spins are equal; its negative if they are not.
    pub weight: f32,
}

/// An error constructing an Ising model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidModel {
    /// A term refers to an out-of-range spin.
    #[error("a term names spin {spin}, but there are only {spins} (counted from 0)")]
    UnknownSpin {
        /// The invalid spin index.
        spin: u32,
        /// The number of spins.
        spins: usize,
    },
    /// A spin is coupled to itself.
    #[error("spin {0} is coupled to itself; name two different spins")]
    SelfCoupling(u32),
    /// A weight is infinite or NaN.
    #[error("a weight is not a finite number; use smaller weights")]
    NotFinite,
}

impl Ising {
    /// Creates a model with one spin for each field. Couplings of the same two spins add up.
    ///
    /// # Errors
    /// A coupling does not name two different spins of the model, or a weight is not finite.
    pub fn new(fields: Vec<f32>, couplings: &[Coupling]) -> Result<Self, InvalidModel> {
        let spins = fields.len();
        if !fields.iter().chain(couplings.iter().map(|coupling| &coupling.weight)).all(|weight| weight.is_finite()) {
            return Err(InvalidModel::NotFinite);
        }
        let mut rows = vec![0; spins + 1];
        for Coupling { spins: [a, b], .. } in couplings {
            if *a.max(b) as usize >= spins {
                return Err(InvalidModel::UnknownSpin { spin: *a.max(b), spins });
            }
            if a == b {
                return Err(InvalidModel::SelfCoupling(*a));
            }
            rows[*a as usize + 1] += 1;
            rows[*b as usize + 1] += 1;
        }
        for spin in 0..spins {
            rows[spin + 1] += rows[spin];
        }
        let mut next = rows.clone();
        let mut neighbours = vec![(0, 0.0); 2 * couplings.len()];
        for Coupling { spins: [a, b], weight } in couplings {
            for (own, other) in [(*a, *b), (*b, *a)] {
                neighbours[next[own as usize]] = (other, *weight);
                next[own as usize] += 1;
            }
        }
        Ok(Self { fields, rows, neighbours })
    }

    /// Returns the number of spins.
    pub fn spins(&self) -> usize {
        self.fields.len()
    }

    /// Returns the energy of a spin configuration. Missing spins count as `false`.
    pub fn energy(&self, setting: &[bool]) -> f64 {
        let sign = |spin: usize| if setting.get(spin) == Some(&true) { 1.0 } else { -1.0 };
        let mut energy = 0.0;
        for (spin, field) in self.fields.iter().enumerate() {
            let pull: f64 = self.row(spin).iter().map(|(to, weight)| f64::from(*weight) * sign(*to as usize)).sum();
            // Each coupling is in two rows.
            energy += sign(spin) * (f64::from(*field) + pull / 2.0);
        }
        energy
    }

    /// Returns the field on each spin.
    pub fn fields(&self) -> &[f32] {
        &self.fields
    }

    /// Returns the spins that `spin` is coupled to, with the weights.
    ///
    /// # Panics
    /// `spin` is not below [`Self::spins`].
    #[inline]
    pub fn row(&self, spin: usize) -> &[(u32, f32)] {
        &self.neighbours[self.rows[spin]..self.rows[spin + 1]]
    }

    /// Returns the root mean square of the force on a spin in a random setting, or 1 if there are no forces. Samplers
    /// divide by it, so that their settings do not depend on the unit of the energy.
    pub fn typical_force(&self) -> f64 {
        let weights = self.fields.iter().chain(self.neighbours.iter().map(|(_, weight)| weight));
        let squares: f64 = weights.map(|weight| f64::from(*weight).powi(2)).sum();
        if squares > 0.0 { (squares / self.spins() as f64).sqrt() } else { 1.0 }
    }
}
