//! The built-in library: ordinary modules that are embedded in the program.

/// The start of every path that refers to the library.
pub const LIBRARY_PREFIX: &str = "@icefield/";

/// The name and the text of each file of the library. The first line of each is a comment that describes it.
pub const LIBRARY_FILES: &[(&str, &str)] = &[
    ("common.star", include_str!("../library/common.star")),
    ("patroni_member.py", include_str!("../library/patroni_member.py")),
    ("postgres.sh", include_str!("../library/postgres.sh")),
    ("postgres.star", include_str!("../library/postgres.star")),
    ("s3.sh", include_str!("../library/s3.sh")),
    ("s3.star", include_str!("../library/s3.star")),
    ("valkey.star", include_str!("../library/valkey.star")),
];

/// Returns the text of the library's file `name`, which is given without [`LIBRARY_PREFIX`].
pub fn library_file(name: &str) -> Option<&'static str> {
    LIBRARY_FILES.iter().find(|(file, _)| *file == name).map(|(_, text)| *text)
}
