//! Applies recommended changes to Starlark source, preserving all other formatting.

use std::ops::Range;

use starlark_syntax::codemap::CodeMap;
use starlark_syntax::dialect::Dialect;
use starlark_syntax::lexer::{Lexer, Token};

/// A change of a declaration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Sets `replicas` in the call of `service()` with this name.
    Replicas {
        /// The service's name, without its namespace.
        service: String,
        /// The new replica count.
        replicas: u32,
    },
    /// Sets an argument of an `auto()` in the call of `service()` with this name.
    Auto {
        /// The service's name, without its namespace.
        service: String,
        /// The parameter that `auto()` is given for: `memory`.
        parameter: &'static str,
        /// The parameter of `auto()`: `start`.
        argument: &'static str,
        /// The value, as Starlark.
        value: String,
    },
    /// Pins an image to a digest, wherever `container()` names it.
    Digest {
        /// The image as the file names it: `nginx:1.27`.
        image: String,
        /// The digest: `sha256:…`.
        digest: String,
    },
}

/// A token with its start and end offsets.
type SpannedToken = (usize, Token, usize);

/// Returns `text` with a change applied; `None` if the value is not a literal.
///
/// It works on tokens and needs no recursion, so any text is safe.
pub fn edit(text: &str, change: &Edit) -> Option<String> {
    let codemap = CodeMap::new(String::new(), text.to_owned());
    let tokens: Vec<SpannedToken> = Lexer::new(text, &Dialect::Extended, codemap).collect::<Result<_, _>>().ok()?;
    let tokens: Vec<SpannedToken> =
        tokens.into_iter().filter(|(_, token, _)| !matches!(token, Token::Comment(_))).collect();
    let changes: Vec<(Range<usize>, String)> = match change {
        Edit::Digest { image, digest } => calls(&tokens, "container", image)
            .map(|call| (call[0].0..call[0].2, format!("\"{image}@{digest}\"")))
            .collect(),
        Edit::Replicas { service, replicas } => {
            vec![set_argument(service_call(&tokens, service)?, "replicas", &replicas.to_string())?]
        }
        Edit::Auto { service, parameter, argument, value } => {
            let [_, (_, Token::Equal, _), (_, Token::Identifier(function), _), (_, Token::OpeningRound, _), call @ ..] =
                from_argument(service_call(&tokens, service)?, parameter)?.1
            else {
                return None;
            };
            if function != "auto" {
                return None;
            }
            vec![set_argument(call, argument, value)?]
        }
    };
    let mut edited = text.to_owned();
    for (range, new) in changes.into_iter().rev() {
        edited.replace_range(range, &new);
    }
    Some(edited).filter(|edited| edited != text)
}

/// Returns the tokens from the first argument on, of each call of `function` whose first argument is the text `first`.
fn calls<'a>(
    tokens: &'a [SpannedToken],
    function: &'a str,
    first: &'a str,
) -> impl Iterator<Item = &'a [SpannedToken]> {
    tokens.windows(4).enumerate().filter_map(move |(at, window)| {
        match (&window[0].1, &window[1].1, &window[2].1, &window[3].1) {
            (Token::Identifier(name), Token::OpeningRound, Token::String(text), Token::Comma | Token::ClosingRound)
                if name == function && text == first =>
            {
                Some(&tokens[at + 2..])
            }
            _ => None,
        }
    })
}

/// Returns the tokens from the first argument on, of the only call that declares `service`.
fn service_call<'a>(tokens: &'a [SpannedToken], service: &'a str) -> Option<&'a [SpannedToken]> {
    let mut calls = calls(tokens, "service", service);
    // Services of several namespaces can have one name.
    let first = calls.next()?;
    calls.next().is_none().then_some(first)
}

/// Splits the arguments of a call before the one with this name, or else before its closing bracket.
fn from_argument<'a>(call: &'a [SpannedToken], name: &str) -> Option<(&'a [SpannedToken], &'a [SpannedToken])> {
    let mut depth = 0_usize;
    for (at, (_, token, _)) in call.iter().enumerate() {
        match token {
            Token::OpeningRound | Token::OpeningSquare | Token::OpeningCurly => depth += 1,
            Token::ClosingRound if depth == 0 => return Some(call.split_at(at)),
            Token::ClosingRound | Token::ClosingSquare | Token::ClosingCurly => depth = depth.checked_sub(1)?,
            // The argument may be hidden in `**kwargs`.
            Token::StarStar if depth == 0 => return None,
            Token::Identifier(found) if depth == 0 && found == name => return Some(call.split_at(at)),
            _ => {}
        }
    }
    None
}

/// Returns the change that gives a call the argument `name` with this value.
fn set_argument(call: &[SpannedToken], name: &str, value: &str) -> Option<(Range<usize>, String)> {
    match from_argument(call, name)? {
        ([.., (_, Token::Comma, end)], [(_, Token::ClosingRound, _), ..]) => {
            Some((*end..*end, format!(" {name} = {value},")))
        }
        ([.., (_, _, end)], [(_, Token::ClosingRound, _), ..]) => Some((*end..*end, format!(", {name} = {value}"))),
        (
            _,
            [
                _,
                (_, Token::Equal, _),
                (start, Token::Int(_) | Token::Float(_) | Token::String(_), end),
                (_, Token::Comma | Token::ClosingRound, _),
                ..,
            ],
        ) => Some((*start..*end, value.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_written_out_is_changed() {
        let scale = |text| edit(text, &Edit::Replicas { service: "web".into(), replicas: 7 });
        let text =
            "service(\"db\", replicas = 1)\nservice(\"web\",  # ours\n  update = f(replicas = 1), replicas = 2)\n";
        assert_eq!(scale(text).unwrap(), text.replace("= 2", "= 7"));
        assert_eq!(
            scale("service('web', run = exec(['a']))").unwrap(),
            "service('web', run = exec(['a']), replicas = 7)"
        );
        for computed in [
            "service('web', replicas = 2 * n)",
            "service(name, replicas = 2)",
            "service('web', **all)",
            "service('web'",
        ] {
            assert_eq!(scale(computed), None, "{computed}");
        }
        let start =
            |parameter| Edit::Auto { service: "web".into(), parameter, argument: "start", value: "'9m'".into() };
        let text =
            "service('web', cpu = auto(start = 0.5), memory = auto(max = f(start = 1)), replicas = ours(start = 1))";
        assert_eq!(edit(text, &start("cpu")).unwrap(), text.replace("0.5", "'9m'"));
        assert_eq!(edit(text, &start("memory")).unwrap(), text.replace("1)),", "1), start = '9m'),"));
        assert_eq!(["replicas", "priority"].map(|parameter| edit(text, &start(parameter))), [None, None]);
        let pin = Edit::Digest { image: "redis".into(), digest: "sha256:0".into() };
        assert_eq!(
            edit("service('redis', run = container('redis'))", &pin).unwrap(),
            "service('redis', run = container(\"redis@sha256:0\"))"
        );
    }
}
