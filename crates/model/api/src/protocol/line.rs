use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize};

/// One sanitized line of text from a machine, for display: limited in length, and free of terminal control characters.
///
/// Creating one never fails. Newlines and tabs become spaces. Other control characters and bidi overrides become `\u{fffd}`. Long text is
/// truncated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
#[serde(transparent)]
pub struct Line(String);

impl Line {
    /// The maximum line length, in bytes.
    pub const MAX_BYTES: usize = 1_000;

    /// Returns true if the character is safe to print to a terminal.
    pub fn is_plain(character: char) -> bool {
        !character.is_control()
            && !matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}' | '\u{061c}')
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn clean(text: &str) -> String {
        const ELLIPSIS: char = '…';
        let plain = |character: char| match character {
            '\n' | '\r' | '\t' | '\u{2028}' | '\u{2029}' => ' ',
            character if Self::is_plain(character) => character,
            _ => char::REPLACEMENT_CHARACTER,
        };
        let mut line = String::new();
        for character in text.trim_end().chars().map(plain) {
            if line.len() + character.len_utf8() > Self::MAX_BYTES - ELLIPSIS.len_utf8() {
                line.push(ELLIPSIS);
                break;
            }
            line.push(character);
        }
        line
    }
}

impl From<String> for Line {
    fn from(text: String) -> Self {
        // Most lines need no cleaning.
        match text.len() <= Self::MAX_BYTES && text.chars().all(Self::is_plain) {
            true => Self(text),
            false => Self(Self::clean(&text)),
        }
    }
}

impl From<&str> for Line {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Line> for String {
    fn from(line: Line) -> Self {
        line.0
    }
}

impl Deref for Line {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<str> for Line {
    fn eq(&self, other: &str) -> bool {
        self.0 == other
    }
}

impl PartialEq<&str> for Line {
    fn eq(&self, other: &&str) -> bool {
        self.0 == *other
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl<'de> Deserialize<'de> for Line {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

impl schemars::JsonSchema for Line {
    fn schema_name() -> Cow<'static, str> {
        "Line".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "One line of plain text, truncated at 1,000 bytes.",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_one_line_that_no_terminal_obeys() {
        assert_eq!(Line::from("killed by signal 9: größer"), "killed by signal 9: größer");
        assert_eq!(Line::from("two\nlines\n"), "two lines");
        assert_eq!(Line::from("\u{1b}[31mred\u{7}"), "\u{fffd}[31mred\u{fffd}");
        assert_eq!(Line::from("\u{202e}turned"), "\u{fffd}turned");
        assert_eq!(serde_json::from_str::<Line>(r#""a\u0000b""#).unwrap(), "a\u{fffd}b");
    }

    #[test]
    fn is_cut_between_characters() {
        let whole = "x".repeat(1_000);
        assert_eq!(*Line::from(whole.clone()), whole);
        for text in ["x".repeat(1_001), "ä".repeat(100_000), "\n".repeat(5_000) + "x"] {
            let line = Line::from(text);
            assert!((995..=1_000).contains(&line.len()) && line.ends_with('…'), "{}", line.len());
        }
    }
}
