use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StorePath;

/// A bundle of files deployed with a workload.
///
/// A spec file gives a directory or a URL. Before applying, `icefield` replaces it with a content-addressed path, so a service gets a new
/// revision if and only if a file changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Package {
    /// A directory in the project directory.
    Directory {
        /// The directory's path, relative to the project directory; `.` is that directory itself.
        path: String,
        /// Patterns of the names and paths that are omitted.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        exclude: Vec<String>,
    },
    /// A single file in the project directory, such as a kernel.
    File {
        /// The file's path, relative to the project directory.
        path: String,
    },
    /// An archive or a single program, which `icefield` downloads.
    Download {
        /// The download URL.
        url: String,
        /// The SHA-256 hash of the downloaded file: hexadecimal, or `sha256-` and base 64.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sha256: Option<String>,
    },
    /// Files that the cluster stores.
    Stored {
        /// The package's content-addressed store path.
        path: StorePath,
    },
}

impl Package {
    /// Returns the path of the files, if the cluster stores them.
    pub const fn stored(&self) -> Option<&StorePath> {
        match self {
            Self::Stored { path } => Some(path),
            Self::Directory { .. } | Self::File { .. } | Self::Download { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_read_by_its_kind() {
        let read = |text: &str| serde_json::from_str::<Package>(text);
        let directory = Package::Directory { path: "app".into(), exclude: Vec::new() };
        assert_eq!(read(r#"{"kind": "directory", "path": "app"}"#).unwrap(), directory);
        let path = "/icefield/packages/0123456789abcdfghijklmnpqrsvwxyz-0123456789abcdfghijk";
        let stored = read(&format!(r#"{{"kind": "stored", "path": "{path}"}}"#)).unwrap();
        assert!(stored.stored().unwrap().is_package());
        assert_eq!(stored.stored().unwrap().short(), "01234567");
        assert!(!StorePath::new(&path.replace("/icefield/packages", "/nix/store")).unwrap().is_package());
        assert!(read(r#"{"kind": "directory", "path": "app", "sha256": ""}"#).is_err());
    }
}
