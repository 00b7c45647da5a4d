//! Inlines the user's `nix.conf`, for a confined Nix that cannot read it.

use std::fs;
use std::path::{Path, PathBuf};

/// The maximum number of files that are read. A file may include itself.
const MAX_FILES: usize = 32;

/// Returns the settings in `files` and in those that they include, as the value of `NIX_CONFIG`. As in `NIX_USER_CONF_FILES`, the first
/// file takes precedence. Files that cannot be read are omitted.
pub(crate) fn inline_config(files: &[PathBuf]) -> String {
    let mut text = String::new();
    let mut files_left = MAX_FILES;
    for file in files.iter().rev() {
        append(file, &mut text, &mut files_left);
    }
    text
}

fn append(file: &Path, text: &mut String, files_left: &mut usize) {
    let Some(left) = files_left.checked_sub(1) else { return };
    *files_left = left;
    for line in String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).lines() {
        let setting = line.split('#').next().unwrap_or_default();
        match setting.split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            ["include" | "!include", other] => append(&file.with_file_name(other), text, files_left),
            _ => text.extend([setting, "\n"]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_joined_in_the_order_in_which_nix_applies_them() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("first"), "cores = 1# one\n!include tokens\n!include missing\n\nmax-jobs = 2").unwrap();
        fs::write(at("second"), format!("include {}\ncores = 4\n", at("tokens").display())).unwrap();
        fs::write(at("tokens"), b"access-tokens = a=b\n# not UTF-8: \xfc\n").unwrap();
        let expected = "access-tokens = a=b\ncores = 4\ncores = 1\naccess-tokens = a=b\nmax-jobs = 2\n";
        assert_eq!(inline_config(&[at("first"), at("second")]), expected);
        fs::write(at("loop"), "include loop\ninclude loop\n").unwrap();
        assert_eq!(inline_config(&[at("loop")]), "");
    }
}
