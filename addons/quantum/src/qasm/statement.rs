use super::QasmError;
use super::lexer::{Token, index_after_brackets};

/// The maximum nesting depth of blocks and calls of subroutines.
pub(super) const MAX_DEPTH: usize = 64;

/// A statement. Its tokens and heads are never empty, and their brackets are balanced.
#[derive(Debug, Clone)]
pub(super) enum Statement {
    /// A statement without a body, and without its `;`.
    Simple(Vec<Token>),
    /// A statement with a body. An `else` is a block that follows its `if`.
    Block { head: Vec<Token>, body: Vec<Statement> },
}

impl Statement {
    /// Calls `visit` with the tokens of each simple statement and each head, at any depth.
    pub(super) fn walk<'a>(statements: &'a [Self], visit: &mut impl FnMut(&'a [Token])) {
        for statement in statements {
            match statement {
                Self::Simple(tokens) => visit(tokens),
                Self::Block { head, body } => {
                    visit(head);
                    Self::walk(body, visit);
                }
            }
        }
    }
}

/// Groups tokens into statements. Calibrations are omitted: they say how a device pulses a gate, and not what the gate does.
pub(super) fn parse(tokens: &[Token]) -> Result<Vec<Statement>, QasmError> {
    list(tokens, 0)
}

fn list(mut tokens: &[Token], depth: usize) -> Result<Vec<Statement>, QasmError> {
    let mut statements = Vec::new();
    while !tokens.is_empty() {
        tokens = one(tokens, depth, &mut statements)?;
    }
    Ok(statements)
}

/// Adds the first statement of `tokens`, which must not be empty, to `statements`. Returns the remaining tokens.
fn one<'a>(tokens: &'a [Token], depth: usize, statements: &mut Vec<Statement>) -> Result<&'a [Token], QasmError> {
    let first = &tokens[0];
    if depth > MAX_DEPTH {
        return Err(first.error(format!("more than {MAX_DEPTH} blocks are nested here")));
    }
    if first.is_pragma() {
        statements.push(Statement::Simple(vec![first.clone()]));
        return Ok(&tokens[1..]);
    }
    let head_end = match &*first.text {
        "if" | "while" | "switch" => index_after_brackets(tokens, 1),
        "for" => end_of_loop_head(tokens),
        "def" | "gate" | "box" | "case" | "default" | "cal" | "defcal" => Some(until(tokens, "{")?),
        "else" => return Err(first.error("`else` without `if`")),
        _ => {
            let end = until(tokens, ";")?;
            statements.extend((end > 0).then(|| Statement::Simple(tokens[..end].to_vec())));
            return Ok(&tokens[end + 1..]);
        }
    };
    let head_end = head_end.ok_or_else(|| first.error(format!("this `{}` is incomplete", first.text)))?;
    if first.is_any(&["cal", "defcal"]) {
        return Ok(&tokens[index_after_brackets(tokens, head_end).ok_or_else(|| unclosed(&tokens[head_end]))?..]);
    }
    let rest = block(tokens, head_end, depth, statements)?;
    match rest.first() {
        Some(next) if first.is("if") && next.is("else") => block(rest, 1, depth, statements),
        _ => Ok(rest),
    }
}

/// Adds the statement whose head ends at `head_end`. Its body is in braces, or a single statement.
fn block<'a>(
    tokens: &'a [Token],
    head_end: usize,
    depth: usize,
    statements: &mut Vec<Statement>,
) -> Result<&'a [Token], QasmError> {
    let (head, mut rest) = tokens.split_at(head_end);
    let mut body = Vec::new();
    match rest.first() {
        None => return Err(head[0].error(format!("this `{}` has no body", head[0].text))),
        Some(open) if open.is("{") => {
            let end = index_after_brackets(rest, 0).ok_or_else(|| unclosed(open))?;
            body = list(&rest[1..end - 1], depth + 1)?;
            rest = &rest[end..];
        }
        Some(_) => rest = one(rest, depth + 1, &mut body)?,
    }
    statements.push(Statement::Block { head: head.to_vec(), body });
    Ok(rest)
}

/// Returns the index after `for TYPE NAME in VALUES`.
fn end_of_loop_head(tokens: &[Token]) -> Option<usize> {
    let values = tokens.iter().position(|token| token.is_any(&["in", ";"])).filter(|at| tokens[*at].is("in"))? + 1;
    match tokens.get(values)?.is_name() {
        true if tokens.get(values + 1)?.is("[") => index_after_brackets(tokens, values + 1),
        true => Some(values + 1),
        false => index_after_brackets(tokens, values),
    }
}

/// Returns the index of the first `end` that is not in brackets.
fn until(tokens: &[Token], end: &str) -> Result<usize, QasmError> {
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        at = match &*token.text {
            text if text == end => return Ok(at),
            "(" | "[" | "{" => index_after_brackets(tokens, at).ok_or_else(|| unclosed(token))?,
            ")" | "]" | "}" => return Err(token.error(format!("unmatched `{}`", token.text))),
            _ => at + 1,
        };
    }
    Err(tokens[0].error(format!("this statement lacks a `{end}`")))
}

fn unclosed(bracket: &Token) -> QasmError {
    bracket.error(format!("this `{}` is never closed", bracket.text))
}
