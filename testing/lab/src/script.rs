use std::path::Path;
use std::process::Command;

/// Writes an executable script with this `text`.
///
/// Another process writes it. If this one did, a child that another thread starts at that moment would inherit the open
/// file, and the script could not be run until then ("text file busy").
///
/// # Panics
/// It cannot be written.
pub fn write_script(path: &Path, text: &str) {
    let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
    let written = Command::new("sh").args(["-c", write]).arg(path).arg(text).status();
    assert!(written.is_ok_and(|status| status.success()), "cannot write {}", path.display());
}
