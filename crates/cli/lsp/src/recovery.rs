//! Error recovery. The parser has none, but a buffer rarely parses while somebody types in it.

use icefield_lang::dialect;
use starlark::codemap::CodeMap;
use starlark::syntax::AstModule;
use starlark_syntax::lexer::{Lexer, Token};

pub(crate) fn parse(text: String) -> Option<AstModule> {
    AstModule::parse("", text, &dialect()).ok()
}

/// Parses `text`. If that fails, cuts it after the word at the byte offset `cursor`, and completes the last statement.
pub(crate) fn parse_up_to(text: &str, cursor: usize) -> Option<AstModule> {
    if let Some(module) = parse(text.to_owned()) {
        return Some(module);
    }
    let rest = text[cursor..].trim_start_matches(|character: char| character.is_alphanumeric() || character == '_');
    let prefix = &text[..text.len() - rest.len()];
    let brackets = closing_brackets(prefix);
    // The cursor may be in the name of a keyword argument, after an expression, before one, or in the key of a dict.
    let mut candidates = ["=_", "", "_", ":_"].into_iter().map(|filler| format!("{prefix}{filler}{brackets}"));
    // Outside of brackets, `=` would turn the word into a new variable.
    if brackets.is_empty() {
        candidates.next();
    }
    candidates.find_map(|candidate| parse(format!("{candidate}\n")).or_else(|| parse(format!("{candidate}: pass\n"))))
}

fn closing_brackets(text: &str) -> String {
    let lexer = Lexer::new(text, &dialect(), CodeMap::new(String::new(), text.to_owned()));
    let mut expected = Vec::new();
    for (_, token, _) in lexer.map_while(Result::ok) {
        match token {
            Token::OpeningRound => expected.push(')'),
            Token::OpeningSquare => expected.push(']'),
            Token::OpeningCurly => expected.push('}'),
            Token::ClosingRound | Token::ClosingSquare | Token::ClosingCurly => {
                expected.pop();
            }
            _ => {}
        }
    }
    expected.into_iter().rev().collect()
}
