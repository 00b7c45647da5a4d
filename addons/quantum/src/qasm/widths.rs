//! The library computes with 64 bits, and applies the width of a type only when it assigns or casts.

use std::collections::BTreeMap;

use super::QasmError;
use super::declarations::Symbol;
use super::lexer::{Token, find, group, index_after_brackets};
use super::lower::Lowering;

/// The tokens that end the right operand of a shift.
const LOWER_PRECEDENCE: [&str; 13] = ["<", ">", "=", "!", "&", "|", "^", ",", ";", ":", ")", "]", "}"];

impl Lowering<'_> {
    /// Puts a cast to the operand's type around each `~` and `<<`.
    pub(super) fn insert_width_casts(&self, tokens: Vec<Token>) -> Vec<Token> {
        // The casts that open before a token, and the number of those that close before it.
        let mut casts: BTreeMap<usize, (Vec<Token>, usize)> = BTreeMap::new();
        let mut add = |start: usize, end: usize, cast: &[Token]| {
            casts.entry(start).or_default().0.extend(tokens[start].quote("§(", &[cast]));
            casts.entry(end).or_default().1 += 1;
        };
        if tokens.iter().all(|token| !token.is_any(&["~", "<"])) {
            return tokens;
        }
        for start in 0..tokens.len() {
            let Some((cast, mut end)) = self.operand(&tokens, start) else { continue };
            if tokens[start].is("~") {
                add(start, end, &cast);
            }
            while let Some(shift) = shift_at(&tokens, end)
                && begins_left_operand(&tokens, start)
            {
                end += 2;
                while tokens.get(end).is_some_and(|token| !token.is_any(&LOWER_PRECEDENCE)) {
                    end = index_after_brackets(&tokens, end).unwrap_or(end + 1);
                }
                if shift == "<" {
                    add(start, end, &cast);
                }
            }
        }
        let mut result = Vec::new();
        for at in 0..=tokens.len() {
            let (opening, closing) = casts.remove(&at).unwrap_or_default();
            result.extend((0..closing).map(|_| tokens[at - 1].with(")")).chain(opening).chain(tokens.get(at).cloned()));
        }
        result
    }

    /// Returns the type and the end of the operand at `start`, if it is an integer or bits with a known width. Parentheses have the
    /// type of their first operand.
    fn operand(&self, tokens: &[Token], start: usize) -> Option<(Vec<Token>, usize)> {
        let at = start + tokens[start..].iter().take_while(|token| token.is("~")).count();
        let inner = at + tokens[at..].iter().take_while(|token| token.is_any(&["~", "("])).count();
        let first = tokens.get(inner)?;
        let unsigned = |width: &[Token]| first.quote("uint[§]", &[width]);
        let (cast, end) = match (self.symbols.get(&first.text), group(tokens, inner + 1, "[")) {
            (Some(Symbol::Bits(width) | Symbol::Angle(width)), None) => (unsigned(width), inner + 1),
            (Some(Symbol::Integer(kind)), None) => (kind.clone(), inner + 1),
            (_, Some((width, end))) if first.is_any(&["bit", "uint", "int"]) => {
                let cast = if first.is("bit") { unsigned(width) } else { tokens[inner..end].to_vec() };
                (cast, group(tokens, end, "(")?.1)
            }
            _ => {
                let digits = first.text.strip_prefix('"')?.matches(['0', '1']).count();
                (unsigned(&[first.with(digits.to_string())]), inner + 1)
            }
        };
        Some((cast, if inner == at { end } else { index_after_brackets(tokens, at)? }))
    }

    /// Rejects a comparison of a sum, a difference or a multiple of angles. The library would not take it modulo a full turn.
    pub(super) fn check_angles(&self, tokens: &[Token]) -> Result<(), QasmError> {
        let is_arithmetic = |at: usize| tokens.get(at).is_some_and(|token| token.is_any(&["+", "-", "*"]));
        let computed = tokens.iter().enumerate().find(|(at, token)| {
            matches!(self.symbols.get(&token.text), Some(Symbol::PlainAngle))
                && (is_arithmetic(at + 1) || is_arithmetic(at.wrapping_sub(1)))
        });
        let Some((_, angle)) = computed else { return Ok(()) };
        let compares = |pair: &[Token]| pair[1].is_any(&["<", ">"]) || pair[0].is_any(&["=", "!"]) && pair[1].is("=");
        match tokens.windows(2).any(compares) && find(tokens, "->").is_none() {
            true => Err(angle
                .error("a computed angle cannot be compared")
                .hint("assign the expression to an angle variable first")),
            false => Ok(()),
        }
    }
}

/// True unless the operand at `start` belongs to something before it that binds at least as tightly as a shift.
fn begins_left_operand(tokens: &[Token], start: usize) -> bool {
    let Some(before) = start.checked_sub(1).map(|at| &tokens[at]) else { return true };
    let is_argument = tokens[start].is("(") && (before.is_name() || before.is("]"));
    let is_shifted_by = start >= 2 && shift_at(tokens, start - 2).is_some();
    !(is_argument || is_shifted_by || before.is_any(&["~", "+", "-", "*", "/", "%"]))
}

/// Returns `<` or `>` if a shift begins at `at`, and not an assignment like `<<=`.
fn shift_at(tokens: &[Token], at: usize) -> Option<&str> {
    let [first, second, next, ..] = tokens.get(at..)? else { return None };
    (first.is_any(&["<", ">"]) && second.text == first.text && !second.spaced && !next.is("=")).then_some(&first.text)
}
