//! The entry point and the shared checks of the fuzz targets.

use std::fmt::{Debug, Display};
use std::process::ExitCode;
use std::str::FromStr;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Makes a `fn(&[u8])` the program: a libFuzzer target under `cargo fuzz`, and [`replay`] in any other build.
#[macro_export]
macro_rules! target {
    ($check:path) => {
        #[cfg(fuzzing)]
        libfuzzer_sys::fuzz_target!(|data: &[u8]| $check(data));

        #[cfg(not(fuzzing))]
        fn main() -> std::process::ExitCode {
            $crate::replay($check)
        }
    };
}

/// Runs `check` on each file that the command line names. Fails if there is none, or one cannot be read.
#[expect(clippy::print_stderr)]
pub fn replay(check: fn(&[u8])) -> ExitCode {
    let paths = std::env::args_os().skip(1);
    if paths.len() == 0 {
        eprintln!("error: name the files to replay, or use `cargo fuzz run` to fuzz");
        return ExitCode::FAILURE;
    }
    for path in paths {
        match std::fs::read(&path) {
            Ok(data) => check(&data),
            Err(error) => {
                eprintln!("error: cannot read {}: {error}", path.display());
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

/// Panics if `text` parses as a `T` that does not survive being printed and parsed again.
pub fn text_round_trip<T: FromStr<Err: Debug> + Display + PartialEq + Debug>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse::<T>().unwrap(), value);
    }
}

/// Parses JSON, and panics if the value cannot be read back after writing it, as servers do to relay or store it.
///
/// The two values are not compared, because `serde_json` may parse a float one unit in the last place off.
pub fn json_round_trip<T: Serialize + DeserializeOwned>(data: &[u8]) -> Option<T> {
    let value: T = serde_json::from_slice(data).ok()?;
    serde_json::from_slice::<T>(&serde_json::to_vec(&value).unwrap()).unwrap();
    Some(value)
}

/// Corrects the checksum of each block that looks like a tar header. Nearly every mutation would otherwise be rejected at once.
pub fn fix_tar_checksums(data: &[u8]) -> Vec<u8> {
    let mut fixed = data.to_vec();
    for block in fixed.as_chunks_mut::<{ size_of::<tar::Header>() }>().0 {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_ustar().is_some() || header.as_gnu().is_some() {
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    fixed
}
