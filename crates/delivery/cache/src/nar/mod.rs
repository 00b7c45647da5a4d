//! The NAR, the archive format in which Nix hashes and transfers store paths. Equal contents give equal bytes.
//!
//! [`pack`](pack()) creates one from the file system, and [`Parser`] parses one incrementally.

mod pack;
mod parse;

pub(crate) use self::pack::pack_selected;
pub use self::pack::{Sink, pack};
pub use self::parse::{Event, InvalidNar, Parser};

/// Returns the NAR of a file with these contents.
pub(crate) fn nar_of(contents: &[u8]) -> Vec<u8> {
    let mut nar = Vec::new();
    for text in [b"nix-archive-1".as_slice(), b"(", b"type", b"regular", b"contents", contents, b")"] {
        nar.extend_from_slice(&(text.len() as u64).to_le_bytes());
        nar.extend_from_slice(text);
        nar.resize(nar.len().next_multiple_of(8), 0);
    }
    nar
}
