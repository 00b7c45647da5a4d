//! Changes of a file's text that the cluster proposes. Everything else in the file stays as its author wrote it.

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
        /// The number.
        replicas: u32,
    },
    /// Pins an image to a digest, wherever `container()` names it.
    Digest {
        /// The image as the file names it: `nginx:1.27`.
        image: String,
        /// The digest: `sha256:…`.
        digest: String,
    },
}

/// A token with its place in the text.
type Placed = (usize, Token, usize);

/// Returns `text` with a change; `None` if the text does not have the value written out, for example because it computes it.
///
/// It works on tokens and needs no recursion, so any text is safe.
pub fn edit(text: &str, change: &Edit) -> Option<String> {
    let codemap = CodeMap::new(String::new(), text.to_owned());
    let tokens: Vec<Placed> = Lexer::new(text, &Dialect::Extended, codemap).collect::<Result<_, _>>().ok()?;
    let tokens: Vec<Placed> = tokens.into_iter().filter(|(_, token, _)| !matches!(token, Token::Comment(_))).collect();
    let changes: Vec<(Range<usize>, String)> = match change {
        Edit::Digest { image, digest } => calls(&tokens, "container", image)
            .map(|call| (call[0].0..call[0].2, format!("\"{image}@{digest}\"")))
            .collect(),
        Edit::Replicas { service, replicas } => {
            let mut calls = calls(&tokens, "service", service);
            // Services of several namespaces can have one name.
            let (Some(call), None) = (calls.next(), calls.next()) else { return None };
            vec![set_replicas(call, *replicas)?]
        }
    };
    let mut edited = text.to_owned();
    for (range, new) in changes.into_iter().rev() {
        edited.replace_range(range, &new);
    }
    Some(edited).filter(|edited| edited != text)
}

/// Returns the tokens from the first argument on, of each call of `function` whose first argument is the text `first`.
fn calls<'a>(tokens: &'a [Placed], function: &'a str, first: &'a str) -> impl Iterator<Item = &'a [Placed]> {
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

/// Returns the change that gives a call of `service()` this number of replicas.
fn set_replicas(call: &[Placed], replicas: u32) -> Option<(Range<usize>, String)> {
    let mut depth = 0_usize;
    for (at, (_, token, _)) in call.iter().enumerate() {
        match token {
            Token::OpeningRound | Token::OpeningSquare | Token::OpeningCurly => depth += 1,
            Token::ClosingRound if depth == 0 => {
                let (_, last, end) = &call[at - 1];
                let new = if *last == Token::Comma {
                    format!(" replicas = {replicas},")
                } else {
                    format!(", replicas = {replicas}")
                };
                return Some((*end..*end, new));
            }
            Token::ClosingRound | Token::ClosingSquare | Token::ClosingCurly => depth = depth.checked_sub(1)?,
            // The number may be among the arguments that it stands for.
            Token::StarStar if depth == 0 => return None,
            Token::Identifier(name) if depth == 0 && name == "replicas" => {
                let [(_, Token::Equal, _), (start, Token::Int(_), end), (_, Token::Comma | Token::ClosingRound, _), ..] =
                    call[at + 1..]
                else {
                    return None;
                };
                return Some((start..end, replicas.to_string()));
            }
            _ => {}
        }
    }
    None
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
        let pin = Edit::Digest { image: "redis".into(), digest: "sha256:0".into() };
        assert_eq!(
            edit("service('redis', run = container('redis'))", &pin).unwrap(),
            "service('redis', run = container(\"redis@sha256:0\"))"
        );
    }
}
