//! Tokens on the command line: the token itself, or `@` and the name of a file that holds it.

use crate::CommandError;

/// Returns the token, or the content of the file if an `@` and its name are given.
pub fn token_or_file(text: &str) -> Result<String, CommandError> {
    let Some(path) = text.strip_prefix('@') else { return Ok(text.to_owned()) };
    let read = std::fs::read_to_string(path);
    let text = read.map_err(|error| CommandError::caused_by(format!("cannot read {path}"), &error))?;
    Ok(text.trim().to_owned())
}

/// Returns the token that a machine joins with; `None` if none is given.
///
/// A machine that `is_member` already needs none. So its file may be gone or empty by then, although the command still names it.
pub fn join_token(given: Option<&str>, is_member: bool) -> Result<Option<String>, CommandError> {
    let Some(given) = given else { return Ok(None) };
    match token_or_file(given) {
        Err(_) if is_member => Ok(None),
        Ok(token) if is_member && token.is_empty() => Ok(None),
        token => token.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_that_has_yet_to_join_needs_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let given = format!("@{}", path.display());
        let read = |is_member| join_token(Some(&given), is_member);
        assert!(read(false).unwrap_err().text().contains("cannot read"));
        assert_eq!(read(true).unwrap(), None);
        std::fs::write(&path, "").unwrap();
        assert_eq!(read(true).unwrap(), None);
        // Another token makes a member join again.
        std::fs::write(&path, "other\n").unwrap();
        assert_eq!(read(true).unwrap().as_deref(), Some("other"));
        assert_eq!(join_token(Some("text"), true).unwrap().as_deref(), Some("text"));
        assert_eq!(join_token(None, false).unwrap(), None);
    }
}
