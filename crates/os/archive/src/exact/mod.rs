//! Exact copies of directories: with owners, modes, times, links, holes and extended attributes.
//!
//! The archive is a plain tar archive that other programs can read. Its last entry has a checksum of everything before, as a comment.

mod attributes;
mod checksum;
mod pack;
mod reflink;
#[cfg(test)]
pub(crate) mod tests;
mod unpack;

pub use pack::pack_exactly;
pub(crate) use pack::pack_with_contents;
pub use reflink::reflink_tree;
pub(crate) use unpack::unpack_with_contents;
pub use unpack::{ExactUnpackError, UnpackedExactly, unpack_directory_exactly, unpack_exactly};

/// The PAX key of a regular file whose content is outside the archive. Its value is the number of that content.
const CONTENT_KEY: &str = "ICEFIELD.content";
