use std::str::FromStr;

use prism_q::{PauliAxis, PauliTerm};
use serde::{Deserialize, Serialize};

/// A weighted sum of products of Pauli operators, written like `Z0 Z1 - 0.5 X0`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Observable {
    text: String,
    terms: Vec<(f64, Vec<(usize, PauliAxis)>)>,
}

/// An error parsing an [`Observable`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidObservable {
    /// A word is neither a number nor an operator, or a term is empty.
    #[error("write Pauli operators with the numbers of their qubits, like \"Z0 Z1\" or \"0.5 X0 X1 - Z2\"")]
    Malformed,
    /// A product has two operators on this qubit.
    #[error("a term names qubit {0} twice")]
    Repeated(usize),
}

impl Observable {
    /// Returns the observable as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn highest_qubit(&self) -> Option<usize> {
        self.terms.iter().flat_map(|(_, product)| product).map(|(qubit, _)| *qubit).max()
    }

    /// Returns its products, without their weights.
    pub(crate) fn products(&self) -> impl Iterator<Item = Vec<PauliTerm>> {
        let factors = |(_, product): &(f64, Vec<(usize, PauliAxis)>)| {
            product.iter().map(|(qubit, axis)| PauliTerm::new(*qubit, *axis)).collect()
        };
        self.terms.iter().map(factors)
    }

    /// Returns its expectation value, and takes that of each product from `values`.
    pub(crate) fn weighted_sum(&self, values: &mut impl Iterator<Item = f64>) -> f64 {
        self.terms.iter().zip(values).map(|((weight, _), value)| weight * value).sum()
    }
}

impl FromStr for Observable {
    type Err = InvalidObservable;

    fn from_str(text: &str) -> Result<Self, InvalidObservable> {
        let mut terms = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() || terms.is_empty() {
            let sign = if rest.starts_with('-') { -1.0 } else { 1.0 };
            rest = rest.strip_prefix(['+', '-']).unwrap_or(rest);
            // A sign after `e` belongs to an exponent.
            let end = rest.match_indices(['+', '-']).map(|(at, _)| at).find(|at| !rest[..*at].ends_with(['e', 'E']));
            let (term, after) = rest.split_at(end.unwrap_or(rest.len()));
            let (weight, product) = parse_term(term)?;
            terms.push((sign * weight, product));
            rest = after;
        }
        Ok(Self { text: text.trim().to_owned(), terms })
    }
}

fn parse_term(term: &str) -> Result<(f64, Vec<(usize, PauliAxis)>), InvalidObservable> {
    let is_blank = |c: char| c.is_whitespace() || c == '*';
    let term = term.to_ascii_uppercase();
    let mut parts = term.split(['X', 'Y', 'Z']).map(|part| part.trim_matches(is_blank));
    let weight = match parts.next() {
        Some("") if term.contains(['X', 'Y', 'Z']) => Some(1.0),
        weight => weight.and_then(|weight| weight.parse::<f64>().ok()),
    };
    let weight = weight.filter(|weight| weight.abs() <= 1e100).ok_or(InvalidObservable::Malformed)?;
    let mut product: Vec<(usize, PauliAxis)> = Vec::new();
    for (letter, qubit) in term.matches(['X', 'Y', 'Z']).zip(parts) {
        let qubit = qubit.parse().map_err(|_| InvalidObservable::Malformed)?;
        if product.iter().any(|(other, _)| *other == qubit) {
            return Err(InvalidObservable::Repeated(qubit));
        }
        let axis = match letter {
            "X" => PauliAxis::X,
            "Y" => PauliAxis::Y,
            _ => PauliAxis::Z,
        };
        product.push((qubit, axis));
    }
    Ok((weight, product))
}

impl TryFrom<String> for Observable {
    type Error = InvalidObservable;

    fn try_from(text: String) -> Result<Self, InvalidObservable> {
        text.parse()
    }
}

impl From<Observable> for String {
    fn from(observable: Observable) -> Self {
        observable.text
    }
}
