use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::StorePath;

/// The source that Nix builds a program from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum NixSource {
    /// An attribute path in nixpkgs (`"redis"`), or a flake reference (`"github:o/r#name"`, `".#web"`).
    Reference(String),
    /// A Nix file.
    File(NixFile),
    /// A Nix expression.
    Text(NixText),
}

/// A Nix file in the project directory. The spec contains only its path; changes to the file and its imports show in the built closures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NixFile {
    /// The file's path, relative to the project directory.
    pub file: String,
    /// The attribute path to select from the file's value. If it is empty, the whole value is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub attribute: String,
}

/// A Nix expression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NixText {
    /// The expression's name, for messages.
    pub name: String,
    /// The Nix expression.
    pub text: String,
    /// The attribute path to select from the expression's value. If it is empty, the whole value is used.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub attribute: String,
}

/// The store paths that a service was built to, by Nix system type (`x86_64-linux`). `icefield build` fills them in.
pub type Closures = BTreeMap<String, StorePath>;

impl StorePath {
    /// Returns the last part of the path: `<hash>-<name>`.
    pub fn base_name(&self) -> &str {
        self.as_str().rsplit('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_read_by_its_form() {
        let read = |text: &str| serde_json::from_str::<NixSource>(text);
        assert_eq!(read("\"redis\"").unwrap(), NixSource::Reference("redis".into()));
        let file = read(r#"{"file": "web.nix", "attribute": "web"}"#).unwrap();
        assert_eq!(file, NixSource::File(NixFile { file: "web.nix".into(), attribute: "web".into() }));
        assert!(matches!(read(r#"{"name": "web", "text": "1"}"#).unwrap(), NixSource::Text(_)));
        assert!(read(r#"{"file": "web.nix", "atribute": "web"}"#).is_err());
    }
}
