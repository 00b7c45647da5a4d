//! A check of brackets before parsing. Deeply nested brackets could overflow the parser's stack. For a bracket that is
//! never closed, the parser would only report that the file ended.

use std::ops::Range;

/// The maximum nesting depth of brackets, which is more than users write.
pub(crate) const MAX_BRACKETS: usize = 200;

/// The brackets of a file that must be reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Brackets {
    /// The first bracket that is nested deeper than [`MAX_BRACKETS`].
    pub(crate) excess_nesting_span: Option<Range<usize>>,
    /// The last bracket that is still open at the end.
    pub(crate) unclosed: Option<Range<usize>>,
}

/// Checks all brackets of `text` outside of strings and comments.
pub(crate) fn brackets(text: &str) -> Brackets {
    let bytes = text.as_bytes();
    let mut open = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        match bytes[at] {
            b'#' => at += bytes[at..].iter().position(|&b| b == b'\n').unwrap_or(bytes.len() - at),
            b'"' | b'\'' => at = string_end(bytes, at),
            b'(' | b'[' | b'{' => {
                open.push(at);
                if open.len() > MAX_BRACKETS {
                    return Brackets { excess_nesting_span: Some(at..at + 1), unclosed: None };
                }
                at += 1;
            }
            b')' | b']' | b'}' => {
                open.pop();
                at += 1;
            }
            _ => at += 1,
        }
    }
    Brackets { excess_nesting_span: None, unclosed: open.pop().map(|at| at..at + 1) }
}

/// Returns the offset after the string that starts at `at`. An unclosed string ends with its line, and the parser reports it.
fn string_end(bytes: &[u8], at: usize) -> usize {
    let quote = bytes[at];
    let triple = bytes[at..].starts_with(&[quote; 3]);
    let mut at = at + if triple { 3 } else { 1 };
    while at < bytes.len() {
        match bytes[at] {
            b'\\' => at += 2,
            b'\n' if !triple => return at,
            b if b == quote && !triple => return at + 1,
            b if b == quote && bytes[at..].starts_with(&[quote; 3]) => return at + 3,
            _ => at += 1,
        }
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_brackets_only() {
        let deep = "(".repeat(MAX_BRACKETS + 1);
        assert_eq!(brackets(&format!("x = {deep}")).excess_nesting_span, Some(MAX_BRACKETS + 4..MAX_BRACKETS + 5));
        for harmless in
            [format!("# {deep}\n"), format!("'{deep}'"), format!("\"\"\"\"{deep}\"\"\""), format!("'\\'{deep}'")]
        {
            assert_eq!(brackets(&harmless), Brackets::default(), "{harmless}");
        }
        assert_eq!(brackets(&"()[]{}".repeat(1000)), Brackets::default());
        assert_eq!(brackets("'\\"), Brackets::default());
        assert_eq!(brackets("a([1)").unclosed, Some(1..2));
    }
}
