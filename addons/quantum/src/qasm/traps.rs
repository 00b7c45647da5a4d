use super::QasmError;
use super::lexer::Token;

/// True if a program says that it is OpenQASM 2.
pub(super) fn is_version_2(tokens: &[Token]) -> bool {
    matches!(tokens, [keyword, major, ..] if keyword.is("OPENQASM") && major.is("2"))
}

/// Rewrites the arithmetic of OpenQASM 2, which has only real numbers, for the library, which reads that of version 3.
pub(super) fn with_real_arithmetic(tokens: Vec<Token>) -> Vec<Token> {
    let mut result = Vec::with_capacity(tokens.len());
    let mut tokens = tokens.into_iter().peekable();
    while let Some(token) = tokens.next() {
        match &*token.text {
            "^" => result.extend(token.quote("**", &[])),
            "/" if result.last().is_none_or(|last: &Token| !last.is("pi")) => {
                result.extend(token.quote("* 1.0 /", &[]))
            }
            "ln" if tokens.peek().is_some_and(|next| next.is("(")) => result.push(token.with("log")),
            _ => result.push(token),
        }
    }
    result
}

/// Returns warnings about valid OpenQASM 3 that rarely means what its author thinks.
pub(super) fn likely_errors(tokens: &[Token]) -> impl Iterator<Item = QasmError> {
    let number = |token: &Token| token.text.parse::<u64>().ok();
    tokens.windows(5).filter_map(move |window| {
        let [before, first, operator, second, after] = window else { return None };
        let a = number(first)?;
        let b = number(second)?;
        match &*operator.text {
            "/" if before.is_any(&["(", ",", "="]) && !after.is(".") && a.checked_rem(b)? != 0 => {
                Some(first.error(format!("{a} / {b} is {} in OpenQASM 3; write {a}.0 / {b} for a fraction", a / b)))
            }
            ":" if before.is("[") && after.is("]") && a > b => {
                Some(first.error(format!("[{a}:{b}] is empty; write [{a}:-1:{b}] to count down")))
            }
            _ => None,
        }
    })
}
