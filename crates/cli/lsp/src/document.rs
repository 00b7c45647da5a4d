//! The editor's buffers, and positions in them. LSP counts columns in UTF-16 code units.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use lsp_types::{Position, Uri};
use serde::{Deserialize, Serialize};
use starlark_lsp::server::LspUri;

/// The open buffers by absolute path.
pub(crate) type Documents = BTreeMap<PathBuf, Document>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Document {
    /// The URI as the client spells it.
    pub(crate) uri: Uri,
    pub(crate) version: i32,
    pub(crate) text: Arc<str>,
}

/// Returns the path of a `file:` URI.
pub(crate) fn file_path(uri: &Uri) -> Option<PathBuf> {
    match LspUri::try_from(uri.clone()) {
        Ok(LspUri::File(path)) => Some(path),
        _ => None,
    }
}

/// Reads a file that is not open. Returns `None` for a FIFO or a huge file, which would stall the server.
pub(crate) fn read_file(path: &std::path::Path) -> Option<String> {
    let metadata = path.metadata().ok()?;
    if metadata.is_file() && metadata.len() <= 16 << 20 { std::fs::read_to_string(path).ok() } else { None }
}

/// Converts a line and a column in characters, both starting at 1.
pub(crate) fn position(text: &str, line: usize, column: usize) -> Position {
    let line = line.saturating_sub(1);
    let before = text.lines().nth(line).unwrap_or_default().chars().take(column.saturating_sub(1));
    Position::new(line as u32, before.map(char::len_utf16).sum::<usize>() as u32)
}

/// Returns the byte offset of a position, clamped to the end of its line.
pub(crate) fn offset(text: &str, position: Position) -> usize {
    let line_start: usize = text.split_inclusive('\n').take(position.line as usize).map(str::len).sum();
    let line = text[line_start..].lines().next().unwrap_or_default();
    let mut column = 0;
    for (index, character) in line.char_indices() {
        if column >= position.character as usize {
            return line_start + index;
        }
        column += character.len_utf16();
    }
    line_start + line.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_utf16_code_units() {
        let text = "a\r\n🧊éx\n";
        assert_eq!(position(text, 2, 3), Position::new(1, 3));
        assert_eq!(&text[offset(text, Position::new(1, 3))..], "x\n");
        assert_eq!(offset(text, Position::new(0, 99)), 1);
        assert_eq!(offset(text, Position::new(99, 0)), text.len());
    }
}
