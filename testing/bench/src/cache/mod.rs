//! Benchmarks of the Nix binary cache.

mod client;
mod fan_out;
mod process;
mod sample_path;
mod serve;
mod upload;

pub(crate) use fan_out::{counted, measure as measure_fan_out};
pub(crate) use sample_path::contents;
pub(crate) use serve::{ServeArguments, measure_narinfos, measure_nars};
pub(crate) use upload::measure as measure_upload;
