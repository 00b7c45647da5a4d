//! Kubernetes resource quantities, such as `250m`, `1.5Gi` and `2e3`.

use icefield_spec::{Amount, Bytes, Cpu};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
const DECIMAL: [(&str, i32); 9] =
    [("n", -9), ("u", -6), ("m", -3), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];

/// Formats a CPU quantity in canonical form.
pub fn cpu(cpu: Cpu) -> Quantity {
    let millis = cpu.millis();
    Quantity(if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("{millis}m") })
}

/// Writes a size with the largest binary suffix that is exact.
pub fn bytes(bytes: Bytes) -> Quantity {
    let bytes = bytes.get();
    Quantity(match bytes.trailing_zeros() as usize / 10 {
        power if power == 0 || bytes == 0 => bytes.to_string(),
        power => format!("{}{}", bytes >> (10 * power), BINARY[power - 1]),
    })
}

pub(super) fn amount(amount: Amount) -> Quantity {
    match amount {
        Amount::Count(count) => Quantity(count.to_string()),
        Amount::Bytes(size) => bytes(size),
    }
}

/// Parses a CPU quantity, rounding up to a millicore.
pub fn parse_cpu(text: &str) -> Option<Cpu> {
    scaled(text, 3).map(|millis| Cpu::from_millis(millis).min(Cpu::MAX))
}

/// Reads a size or a count, rounded up to an integer.
pub fn parse_integer(text: &str) -> Option<u64> {
    scaled(text, 0).map(|whole| whole.min(Amount::MAX))
}

/// Returns a quantity × 10^`exponent`, rounded up. Returns `None` if it is malformed, negative or absurdly large.
fn scaled(text: &str, mut exponent: i32) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut value: u128 = format!("{whole}{fraction}").parse().ok()?;
    exponent -= i32::try_from(fraction.len()).ok()?;
    if let Some(power) = BINARY.iter().position(|own| *own == suffix) {
        value = value.checked_mul(1 << (10 * (power + 1)))?;
    } else if let Some((_, power)) = DECIMAL.iter().find(|(own, _)| *own == suffix) {
        exponent += power;
    } else if !suffix.is_empty() {
        exponent = exponent.checked_add(suffix.strip_prefix(['e', 'E'])?.parse().ok()?)?;
    }
    let factor = 10_u128.checked_pow(exponent.unsigned_abs())?;
    u64::try_from(if exponent < 0 { value.div_ceil(factor) } else { value.checked_mul(factor)? }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_notation_is_read() {
        let sizes = ["1.5Gi", "129M", "129e6", "128974848000m", "0", "1E", ".5k"].map(parse_integer);
        assert_eq!(sizes, [3 << 29, 129_000_000, 129_000_000, 123 << 20, 0, 10_u64.pow(18), 500].map(Some));
        assert_eq!(["0.1", "250m", "2", "1n"].map(|text| parse_cpu(text).unwrap().millis()), [100, 250, 2000, 1]);
        for bad in ["", "-1", "1.2.3", "1x", "Mi", "1e999", "9e2147483647"] {
            assert_eq!(parse_integer(bad), None, "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn what_is_written_is_read(number in 0_u64..1 << 29, shift in 0..31) {
            assert_eq!(parse_integer(&bytes(Bytes::new(number << shift)).0), Some(number << shift));
            assert_eq!(parse_cpu(&cpu(Cpu::from_millis(number)).0), Some(Cpu::from_millis(number)));
        }
    }
}
