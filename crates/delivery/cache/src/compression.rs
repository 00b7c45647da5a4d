use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

/// The compression of a NAR file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// Zstandard.
    Zstd,
    /// xz, the default of Nix.
    Xz,
    /// A compression that this cache does not support. It can serve such files, but neither check nor accept them.
    Other(String),
}

impl Compression {
    /// True if files with this compression can be decompressed here.
    pub(crate) const fn is_supported(&self) -> bool {
        !matches!(self, Self::Other(_))
    }

    /// Returns the file extension that follows `.nar`.
    pub fn extension(&self) -> &str {
        match self {
            Self::None => "",
            Self::Zstd => ".zst",
            Self::Xz => ".xz",
            Self::Other(name) => name,
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Zstd => "zstd",
            Self::Xz => "xz",
            Self::Other(name) => name,
        })
    }
}

impl FromStr for Compression {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match text {
            "none" | "" => Self::None,
            "zstd" => Self::Zstd,
            "xz" => Self::Xz,
            other => Self::Other(other.to_owned()),
        })
    }
}
