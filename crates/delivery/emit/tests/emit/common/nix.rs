//! Access to the real Nix, with a separate store and home directory.

use std::path::Path;
use std::process::Command;

use icefield_emit::Tree;
use icefield_lab::require;
use serde_json::Value;
use tempfile::TempDir;

const EVALUATE: &str = include_str!("../../nix/evaluate.nix");
const LIB: &str = include_str!("../../nix/lib.nix");

/// A directory with emitted files that `nix-instantiate` can evaluate.
pub(crate) struct Nix {
    directory: TempDir,
}

impl Nix {
    /// Writes `tree` to a directory.
    pub(crate) fn of(tree: &Tree) -> Self {
        require::program("nix");
        let nix = Self { directory: TempDir::new().expect("a directory for the test") };
        for (path, text) in tree.iter() {
            nix.write(path, text);
        }
        nix.write("test/lib.nix", LIB);
        nix.write("test/evaluate.nix", EVALUATE);
        nix
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.directory.path().join(path);
        std::fs::create_dir_all(path.parent().expect("it is in the directory")).expect("the directory can be made");
        std::fs::write(path, text).expect("the file can be written");
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Evaluates the system of a node.
    pub(crate) fn node(&self, node: &str) -> Value {
        self.evaluate(&format!("import ./test/evaluate.nix {{ node = \"{node}\"; }}"))
    }

    /// Evaluates `expression` in the directory.
    pub(crate) fn evaluate(&self, expression: &str) -> Value {
        let output = Command::new("nix-instantiate")
            .args(["--store", "dummy://", "--eval", "--strict", "--json", "--expr", expression])
            .current_dir(self.path())
            .env("HOME", self.path())
            .env("NIX_STATE_DIR", self.path().join("state"))
            .output()
            .expect("nix-instantiate can be started");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{expression} cannot be evaluated:\n{errors}");
        serde_json::from_slice(&output.stdout).expect("Nix writes JSON")
    }
}
