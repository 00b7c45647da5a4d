//! Recognises files in formats that this binary does not read.

use std::cmp::Ordering;

use serde_json::Value;

/// The kind of format mismatch.
pub(super) enum Mismatch {
    /// A newer release, with this format version.
    Newer(u64),
    /// A development build from before the first release.
    Unreleased,
}

/// Compares the `format_version` in a file's JSON header with `supported`. Returns `None` if it matches or is missing.
pub(super) fn mismatch(header: &Value, supported: u32) -> Option<Mismatch> {
    // Development builds also counted from 1, so only the name of the field identifies them.
    if header.get("format").is_some() {
        return Some(Mismatch::Unreleased);
    }
    let found = header.get("format_version")?.as_u64()?;
    match found.cmp(&supported.into()) {
        Ordering::Less => Some(Mismatch::Unreleased),
        Ordering::Equal => None,
        Ordering::Greater => Some(Mismatch::Newer(found)),
    }
}
