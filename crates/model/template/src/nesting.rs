use icefield_spec::template::TemplateError;
use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

/// The maximum number of tokens in a pair of braces. By measurement, a thread with a stack of 2 MiB copes with three times as many. The
/// same is true of [`MAX_BRANCHES`].
pub(super) const MAX_TAG_TOKENS: usize = 2_000;

/// The largest number of `elif`s in a template.
const MAX_BRANCHES: usize = 200;

/// Rejects a template that is nested so deeply that parsing it could overflow the stack. The library limits the depth of brackets and
/// blocks, but parses a chain (`a + a + a + …`) recursively without a limit.
///
/// # Errors
/// Returns the line at fault.
pub(super) fn check_nesting(template: &str) -> Result<(), TemplateError> {
    let mut length = 0;
    let mut branches = 0;
    let tokens = tokenize(template, false, SyntaxConfig::default());
    // Stops at an invalid token, which the parser will report.
    for (token, span) in tokens.map_while(Result::ok) {
        let error = |message: String, help: &str| {
            Err(TemplateError { message, help: Some(help.into()), line: Some(usize::from(span.start_line)) })
        };
        match token {
            Token::VariableStart | Token::BlockStart => length = 0,
            Token::Ident("elif") => branches += 1,
            _ => length += 1,
        }
        if length > MAX_TAG_TOKENS {
            let message = format!("more than {MAX_TAG_TOKENS} tokens in one tag");
            return error(message, "extract subexpressions with set");
        }
        if branches > MAX_BRANCHES {
            let message = format!("the template has more than {MAX_BRANCHES} elif");
            return error(message, "look the value up in a map instead");
        }
    }
    Ok(())
}
