//! Reads public SSH keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use icefield_api::SshKey;
use icefield_command::CommandError;
use icefield_provision::seed::authorized_keys;

/// Reads the public keys in files like `~/.ssh/id_ed25519.pub`, without their comments.
pub fn read_ssh_keys(files: &[PathBuf]) -> Result<BTreeSet<SshKey>, CommandError> {
    let mut keys = BTreeSet::new();
    for file in files {
        let found = authorized_keys(&read_text(file)?)
            .and_then(|lines| lines.iter().map(|line| without_comment(line)).collect::<Option<Vec<_>>>());
        keys.extend(found.ok_or_else(|| {
            CommandError::new(format!("{} has no public SSH key", file.display())).hint("pass the .pub file")
        })?);
    }
    Ok(keys)
}

/// Returns the keys in the text of an `authorized_keys` file that no option such as `command=` or `from=` restricts.
pub fn unrestricted_keys(text: &str) -> BTreeSet<SshKey> {
    text.lines().filter_map(authorized_keys).flatten().filter_map(|line| without_comment(&line)).collect()
}

fn without_comment(line: &str) -> Option<SshKey> {
    line.split_whitespace().take(2).collect::<Vec<_>>().join(" ").parse().ok()
}

/// Reads a file with keys or certificates.
pub fn read_text(file: &Path) -> Result<String, CommandError> {
    /// A generous size limit, in bytes.
    const MAX_SIZE: u64 = 1 << 20;
    let text = std::fs::File::open(file).and_then(|file| std::io::read_to_string(std::io::Read::take(file, MAX_SIZE)));
    text.map_err(|error| CommandError::caused_by(format!("cannot read {}", file.display()), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_options_is_not_unrestricted() {
        const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJLKqtgdPSgr8QUp3+chCTWb7y53yYJxchaDsNuHJb4A";
        let restricted = format!("# {KEY}\n\ncommand=\"backup\" {KEY}\nrestrict {KEY}\ncert-authority {KEY}\n");
        assert!(unrestricted_keys(&restricted).is_empty());
        assert_eq!(unrestricted_keys(&format!("{restricted}{KEY} me@laptop\n")).len(), 1);
    }
}
