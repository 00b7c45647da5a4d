//! Files and directories as a stream of bytes, for copies between machines that do not trust each other.
//!
//! [`pack`] writes a tar archive of one file or directory, even while processes modify it. [`unpack`] creates the copy. Whatever the
//! archive contains, it writes nothing outside the destination, and creates each file atomically.
//!
//! [`pack_exactly`] and [`unpack_exactly`] copy the data of services with everything that belongs to it. [`extract`] takes archives
//! that other programs have made, and [`clean_layer`] makes a layer of an image safe for a container engine.
//!
//! [`Mirror`] and [`MirrorSender`] make an exact copy incrementally, so that the writers must pause only for the last changes.

mod entry;
mod exact;
mod extract;
mod layer;
mod mirror;
mod pack;
mod unpack;

pub use exact::{ExactUnpackError, UnpackedExactly, pack_exactly, reflink_tree, unpack_exactly};
pub use extract::{extract, extract_files};
pub use layer::clean_layer;
pub use mirror::{Mirror, MirrorReceiver, MirrorRecord, MirrorSender, RecordReader, RecordWriter};
pub use pack::pack;
pub use unpack::{UnpackError, Unpacked, unpack};
