use std::ops::Range;

/// A parsed `Range` header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestedRange {
    /// The whole body.
    Whole,
    /// A single byte range.
    Bytes(Range<u64>),
    /// A range outside the body.
    Unsatisfiable,
}

/// Parses a `Range` header for a body of `size` bytes. As HTTP requires, the whole body is sent if the range is invalid
/// or has several parts.
pub(super) fn part(range: Option<&str>, size: u64) -> RequestedRange {
    let Some((from, to)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
        return RequestedRange::Whole;
    };
    let number =
        |text: &str| (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())).then(|| text.parse::<u64>());
    match (number(from), number(to)) {
        (Some(Ok(from)), None) if to.is_empty() => range_of(from..size),
        (Some(Ok(from)), Some(to)) => {
            let to = to.unwrap_or(u64::MAX);
            if to < from { RequestedRange::Whole } else { range_of(from..to.saturating_add(1).min(size)) }
        }
        (None, Some(last)) if from.is_empty() => range_of(size.saturating_sub(last.unwrap_or(u64::MAX))..size),
        (Some(Err(_)), _) => RequestedRange::Unsatisfiable,
        _ => RequestedRange::Whole,
    }
}

fn range_of(range: Range<u64>) -> RequestedRange {
    if range.is_empty() { RequestedRange::Unsatisfiable } else { RequestedRange::Bytes(range) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_part_lies_within_its_body(range in "bytes=([0-9]{0,21}-[0-9]{0,21}|[-,0-9a ]{0,9})", size in any::<u64>()) {
            if let RequestedRange::Bytes(part) = part(Some(&range), size) {
                prop_assert!(part.start < part.end && part.end <= size, "{part:?}");
            }
        }
    }

    #[test]
    fn ranges_follow_http_semantics() {
        for (text, expected) in [
            ("bytes=0-", RequestedRange::Bytes(0..100)),
            ("bytes=10-19", RequestedRange::Bytes(10..20)),
            ("bytes=90-1000", RequestedRange::Bytes(90..100)),
            ("bytes=-10", RequestedRange::Bytes(90..100)),
            ("bytes=-1000", RequestedRange::Bytes(0..100)),
            ("bytes=5-99999999999999999999999", RequestedRange::Bytes(5..100)),
            ("bytes=100-", RequestedRange::Unsatisfiable),
            ("bytes=-0", RequestedRange::Unsatisfiable),
            ("bytes=99999999999999999999999-", RequestedRange::Unsatisfiable),
            ("bytes=20-10", RequestedRange::Whole),
            ("bytes=0-1,5-6", RequestedRange::Whole),
            ("bytes=-", RequestedRange::Whole),
            ("bytes=a-b", RequestedRange::Whole),
            ("lines=1-2", RequestedRange::Whole),
        ] {
            assert_eq!(part(Some(text), 100), expected, "{text}");
        }
        assert_eq!(part(None, 100), RequestedRange::Whole);
        assert_eq!(part(Some("bytes=0-"), 0), RequestedRange::Unsatisfiable);
    }
}
