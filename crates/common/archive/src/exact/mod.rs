//! Exact copies of directories: with owners, modes, times, links, holes and extended attributes.
//!
//! The archive is a plain tar archive that other programs can read. Its last entry has a checksum of everything before, as a comment.

mod attributes;
mod checksum;
mod pack;
pub(crate) mod records;
#[cfg(test)]
mod tests;
mod unpack;

pub use pack::pack_exactly;
pub use unpack::{ExactUnpackError, UnpackedExactly, unpack_exactly};
