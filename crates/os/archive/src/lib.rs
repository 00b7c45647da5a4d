//! Files and directories as a stream of bytes, for copies between machines that do not trust each other.
//!
//! [`pack`] writes a tar archive of one file or directory, even while processes modify it. [`unpack`] creates the copy. Whatever the
//! archive contains, it writes nothing outside the destination, and creates each file atomically.
//!
//! [`pack_exactly`] and [`unpack_exactly`] copy the data of services with everything that belongs to it. [`extract`] takes archives
//! that other programs have made, and [`clean_layer`] makes a layer of an image safe for a container engine.
//!
//! [`Mirror`] and [`MirrorSender`] make an exact copy incrementally, so that the writers must pause only for the last changes.

mod decompress;
mod entry;
#[cfg(target_os = "linux")]
mod exact;
mod extract;
mod layer;
#[cfg(target_os = "linux")]
mod mirror;
mod pack;
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only exact copies read records"))]
mod records;
mod unpack;

pub use decompress::decompress;
#[cfg(target_os = "linux")]
pub use exact::{
    ExactUnpackError, UnpackedExactly, pack_exactly, reflink_tree, unpack_directory_exactly, unpack_exactly,
};
pub use extract::{extract, extract_files};
pub use layer::clean_layer;
#[cfg(target_os = "linux")]
pub use mirror::{Mirror, MirrorReceiver, MirrorRecord, MirrorSender, RecordReader, RecordWriter};
pub use pack::pack;
pub use unpack::{UnpackError, Unpacked, unpack, unpack_as};
