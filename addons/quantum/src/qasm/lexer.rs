use std::fmt;
use std::rc::Rc;

use super::QasmError;

/// A line of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) file: Rc<str>,
    pub(super) line: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A word, a number, a string, a pragma, or one other character. Operators of two characters are two tokens.
#[derive(Debug, Clone)]
pub(super) struct Token {
    pub(super) text: Rc<str>,
    /// True if whitespace precedes it. That tells `< <` from `<<`.
    pub(super) spaced: bool,
    pub(super) at: Position,
}

impl Token {
    pub(super) fn is(&self, text: &str) -> bool {
        &*self.text == text
    }

    pub(super) fn is_any(&self, texts: &[&str]) -> bool {
        texts.contains(&&*self.text)
    }

    pub(super) fn is_name(&self) -> bool {
        self.text.starts_with(|c: char| c.is_alphabetic() || c == '_') && self.text.chars().all(is_in_word)
    }

    pub(super) fn is_pragma(&self) -> bool {
        self.text.starts_with("pragma ")
    }

    /// Returns a token with another text at the same location.
    pub(super) fn with(&self, text: impl Into<Rc<str>>) -> Self {
        Self { text: text.into(), ..self.clone() }
    }

    /// Returns the tokens of `template` at the location of this one. Each `§` in it stands for the next of `parts`.
    pub(super) fn quote(&self, template: &str, parts: &[&[Self]]) -> Vec<Self> {
        let mut parts = parts.iter();
        let mut tokens = Vec::new();
        for token in scan(template, &self.at.file).unwrap_or_default() {
            let first = tokens.len();
            let spaced = token.spaced;
            match token.is("§") {
                true => tokens.extend_from_slice(parts.next().copied().unwrap_or_default()),
                false => tokens.push(Self { at: self.at.clone(), ..token }),
            }
            if let Some(token) = tokens.get_mut(first) {
                token.spaced = spaced;
            }
        }
        tokens
    }

    pub(super) fn error(&self, message: impl Into<String>) -> QasmError {
        QasmError::new(&self.at, message)
    }
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits a file into tokens, without its comments and annotations.
pub(super) fn scan(text: &str, file: &Rc<str>) -> Result<Vec<Token>, QasmError> {
    let mut tokens = Vec::new();
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut line = 1;
    let mut spaced = true;
    let mut starts_line = true;
    while let Some(first) = rest.chars().next() {
        let at = Position { file: Rc::clone(file), line };
        let line_end = || rest.find('\n').unwrap_or(rest.len());
        let is_annotation = starts_line && first == '@' && rest[1..].starts_with(char::is_alphabetic);
        let skipped = if first.is_whitespace() {
            first.len_utf8()
        } else if rest.starts_with("//") || is_annotation {
            line_end()
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.find("*/").ok_or_else(|| QasmError::new(&at, "unterminated comment"))? + 4
        } else {
            0
        };
        if skipped > 0 {
            let lines = rest[..skipped].matches('\n').count() as u32;
            line += lines;
            spaced = true;
            starts_line = starts_line || lines > 0;
            rest = &rest[skipped..];
            continue;
        }
        let length = if rest.strip_prefix('#').unwrap_or(rest).starts_with("pragma ") {
            rest = rest.strip_prefix('#').unwrap_or(rest);
            rest.find('\n').unwrap_or(rest.len())
        } else if first == '"' || first == '\'' {
            let end = rest[1..].find([first, '\n']).filter(|end| rest[1 + end..].starts_with(first));
            end.ok_or_else(|| QasmError::new(&at, "unterminated string"))? + 2
        } else if is_in_word(first) {
            rest.find(|c| !is_in_word(c)).unwrap_or(rest.len())
        } else {
            first.len_utf8()
        };
        tokens.push(Token { text: rest[..length].into(), spaced, at });
        rest = &rest[length..];
        spaced = false;
        starts_line = false;
    }
    Ok(tokens)
}

/// Returns the index after the bracket that closes the one at `open`, or `None` if there is no such pair.
pub(super) fn index_after_brackets(tokens: &[Token], open: usize) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, token) in tokens.iter().enumerate().skip(open) {
        match &*token.text {
            "(" | "[" | "{" => depth += 1,
            _ if depth == 0 => return None,
            ")" | "]" | "}" if depth == 1 => return Some(at + 1),
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the content of the brackets that open with `bracket` at `open`, and the index after them.
pub(super) fn group<'a>(tokens: &'a [Token], open: usize, bracket: &str) -> Option<(&'a [Token], usize)> {
    let end = index_after_brackets(tokens, open)?;
    if !tokens[open].is(bracket) {
        return None;
    }
    Some((&tokens[open + 1..end - 1], end))
}

/// Splits a list at the commas that are not in brackets. No part is empty.
pub(super) fn items(tokens: &[Token]) -> Vec<&[Token]> {
    let mut depth = 0_usize;
    let is_separator = |token: &Token| {
        match &*token.text {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && token.is(",")
    };
    tokens.split(is_separator).filter(|item| !item.is_empty()).collect()
}

/// Returns the index of the first `symbol`, such as `->`, that is not in brackets.
pub(super) fn find(tokens: &[Token], symbol: &str) -> Option<usize> {
    let mut at = 0;
    while at < tokens.len() {
        let mut characters = (0..symbol.len()).map(|next| (tokens.get(at + next), next));
        if characters.all(|(token, next)| {
            token.is_some_and(|token| token.is(&symbol[next..=next]) && (next == 0 || !token.spaced))
        }) {
            return Some(at);
        }
        at = index_after_brackets(tokens, at).unwrap_or(at + 1);
    }
    None
}

/// Returns tokens as they were written, on one line.
pub(super) fn to_source(tokens: &[Token]) -> String {
    let spaced =
        |(at, token): (usize, &Token)| format!("{}{}", if token.spaced && at > 0 { " " } else { "" }, token.text);
    tokens.iter().enumerate().map(spaced).collect()
}
