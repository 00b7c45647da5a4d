use std::iter::Peekable;
use std::str::{Chars, FromStr};

/// An attribute path in the syntax of Nix: names with dots between them. A name with other characters is in quotes, as
/// in `services.nginx.virtualHosts."example.com".root`.
///
/// Names without quotes may also be keywords, or start with a digit or `-`, although Nix itself would need quotes for them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttributePath(Vec<String>);

/// An error parsing an [`AttributePath`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAttributePath {
    /// There is nothing before, between or after the dots.
    #[error("a name is missing")]
    MissingName,
    /// A name without quotes contains this character.
    #[error("names with {0:?} must be in quotes")]
    NeedsQuotes(char),
    /// A quote is never closed.
    #[error("a quote is never closed")]
    Unclosed,
    /// There is something other than a dot after a closing quote.
    #[error("a dot is missing after a quoted name")]
    MissingDot,
    /// A quoted name contains `${`, which would insert the value of an expression.
    #[error("\"${{\" starts an interpolation; escape it as \"\\${{\"")]
    Interpolation,
    /// The text contains a NUL character, which Nix cannot read.
    #[error("it contains a NUL character")]
    Nul,
}

impl AttributePath {
    /// Returns the names, without quotes and escapes. There is at least one.
    pub fn names(&self) -> &[String] {
        &self.0
    }
}

impl FromStr for AttributePath {
    type Err = InvalidAttributePath;

    fn from_str(text: &str) -> Result<Self, InvalidAttributePath> {
        if text.contains('\0') {
            return Err(InvalidAttributePath::Nul);
        }
        let mut rest = text.chars().peekable();
        let mut names = Vec::new();
        loop {
            let name = match rest.next_if_eq(&'"') {
                Some(_) => quoted_name(&mut rest)?,
                None => plain_name(&mut rest)?,
            };
            names.push(name);
            match rest.next() {
                None => return Ok(Self(names)),
                Some('.') => {}
                Some(_) => return Err(InvalidAttributePath::MissingDot),
            }
        }
    }
}

/// Reads a name up to the next dot.
fn plain_name(rest: &mut Peekable<Chars<'_>>) -> Result<String, InvalidAttributePath> {
    let mut name = String::new();
    while let Some(character) = rest.next_if(|character| *character != '.') {
        if !character.is_ascii_alphanumeric() && !matches!(character, '_' | '-' | '\'') {
            return Err(InvalidAttributePath::NeedsQuotes(character));
        }
        name.push(character);
    }
    if name.is_empty() { Err(InvalidAttributePath::MissingName) } else { Ok(name) }
}

/// Reads the rest of a name after its opening quote, as Nix reads a string.
fn quoted_name(rest: &mut Peekable<Chars<'_>>) -> Result<String, InvalidAttributePath> {
    let mut name = String::new();
    while let Some(character) = rest.next() {
        match character {
            '"' => return Ok(name),
            '\\' => name.push(match rest.next().ok_or(InvalidAttributePath::Unclosed)? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            }),
            '$' => {
                name.push('$');
                if rest.peek() == Some(&'{') {
                    return Err(InvalidAttributePath::Interpolation);
                }
                // The second of two dollars never starts an interpolation.
                if rest.next_if_eq(&'$').is_some() {
                    name.push('$');
                }
            }
            // Nix reads all line ends as `\n`.
            '\r' => {
                name.push('\n');
                rest.next_if_eq(&'\n');
            }
            other => name.push(other),
        }
    }
    Err(InvalidAttributePath::Unclosed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<String>, InvalidAttributePath> {
        text.parse().map(|AttributePath(names)| names)
    }

    #[test]
    fn reads_plain_and_quoted_names() {
        let reads = |text: &str, expected: &[&str]| assert_eq!(names(text).unwrap(), expected, "{text}");
        reads("htop", &["htop"]);
        reads("a.b-c.d'_1", &["a", "b-c", "d'_1"]);
        reads("interfaces.0.if", &["interfaces", "0", "if"]);
        reads(r#"virtualHosts."example.com".root"#, &["virtualHosts", "example.com", "root"]);
        reads(r#""".a"#, &["", "a"]);
        reads(r#""a\"b\\c\nd\te\rf\g""#, &["a\"b\\c\nd\te\rfg"]);
        reads(r#""$ $$ $x \${y} $${z} $\{""#, &["$ $$ $x ${y} $${z} ${"]);
        reads("\"a\r\nb\rc\"", &["a\nb\nc"]);
    }

    #[test]
    fn rejects_invalid_input_with_a_reason() {
        use InvalidAttributePath::*;
        for (text, reason) in [
            ("", MissingName),
            (".a", MissingName),
            ("a..b", MissingName),
            ("a.", MissingName),
            ("a b", NeedsQuotes(' ')),
            ("a.${b}", NeedsQuotes('$')),
            ("a\"b\"", NeedsQuotes('"')),
            ("\"a", Unclosed),
            ("\"a\\", Unclosed),
            ("\"a\"b", MissingDot),
            ("\"a\" = 1; b", MissingDot),
            ("\"${a}\"", Interpolation),
            ("\"$$${a}\"", Interpolation),
            ("\"a\0\"", Nul),
        ] {
            assert_eq!(names(text), Err(reason), "{text:?}");
        }
    }
}
