use std::str::FromStr;

use prism_q::{GateFilter, NoiseBuilder, NoiseChannel};
use serde::{Deserialize, Serialize};

/// A noise model, written like `depolarizing=0.01,readout=0.02`. Each value is a probability.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Noise {
    /// A random X, Y or Z on each qubit of a gate, after the gate.
    pub depolarizing: f64,
    /// The decay from 1 to 0 of each qubit of a gate, after the gate (amplitude damping).
    pub damping: f64,
    /// The loss of the phase of each qubit of a gate, after the gate (phase damping).
    pub dephasing: f64,
    /// The probability that a measured bit is flipped.
    pub readout: f64,
}

/// An error parsing a [`Noise`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write depolarizing, damping, dephasing or readout with a probability, like depolarizing=0.01,readout=0.02")]
pub struct InvalidNoise;

impl Noise {
    /// True if it only applies Pauli operators and flips bits, which a Clifford simulation can do.
    pub(crate) fn is_pauli(&self) -> bool {
        self.damping == 0.0 && self.dephasing == 0.0
    }

    pub(crate) fn rules(&self) -> NoiseBuilder {
        let channels = [
            (self.depolarizing, NoiseChannel::Depolarizing { p: self.depolarizing }),
            (self.damping, NoiseChannel::AmplitudeDamping { gamma: self.damping }),
            (self.dephasing, NoiseChannel::PhaseDamping { gamma: self.dephasing }),
        ];
        let channels = channels.into_iter().filter(|(probability, _)| *probability > 0.0);
        let rules =
            channels.fold(NoiseBuilder::new(), |rules, (_, channel)| rules.after_gates(GateFilter::all(), channel));
        if self.readout > 0.0 { rules.uniform_readout_error(self.readout, self.readout) } else { rules }
    }
}

impl FromStr for Noise {
    type Err = InvalidNoise;

    fn from_str(text: &str) -> Result<Self, InvalidNoise> {
        let mut noise = Self::default();
        for part in text.split(',') {
            let (name, value) = part.split_once('=').ok_or(InvalidNoise)?;
            let probability = match name.trim() {
                "depolarizing" => &mut noise.depolarizing,
                "damping" => &mut noise.damping,
                "dephasing" => &mut noise.dephasing,
                "readout" => &mut noise.readout,
                _ => return Err(InvalidNoise),
            };
            *probability = value.trim().parse().ok().filter(|value| (0.0..=1.0).contains(value)).ok_or(InvalidNoise)?;
        }
        Ok(noise)
    }
}
