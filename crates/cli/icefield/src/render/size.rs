use icefield_spec::Bytes;

use super::size;

/// Formats a byte size exactly if that is short (`512MiB`), or else to one decimal place (`23.5GiB`).
pub(crate) fn amount(bytes: Bytes) -> String {
    const MAX_EXACT_WIDTH: usize = 7;
    let exact = bytes.to_string();
    if exact.len() <= MAX_EXACT_WIDTH { exact } else { size(bytes.get()).replace(' ', "") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_short() {
        for (bytes, shown) in [(0, "0B"), (512 << 20, "512MiB"), (24_683_716 << 10, "23.5GiB"), (1 << 40, "1TiB")] {
            assert_eq!(amount(Bytes::new(bytes)), shown);
        }
    }
}
