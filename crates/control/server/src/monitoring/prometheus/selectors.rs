//! Finds the series that a PromQL expression reads. This needs only its tokens; Prometheus checks the grammar.

use std::time::Duration;

/// Keywords that a parenthesized list of labels may follow.
const GROUPING: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
const KEYWORDS: [&str; 8] = ["and", "or", "unless", "atan2", "bool", "offset", "inf", "nan"];

/// Returns the vector selectors of `expression` without ranges and offsets, each once.
pub(super) fn selectors(expression: &str) -> Vec<&str> {
    let tokens = tokens(expression);
    let text = |at: usize| tokens.get(at).map_or("", |(_, text)| *text);
    let is_any = |keywords: &[&str], at: usize| keywords.iter().any(|keyword| keyword.eq_ignore_ascii_case(text(at)));
    let closing = |bracket: &str, from: usize| (from..tokens.len()).find(|at| text(*at) == bracket);
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(&(start, token)) = tokens.get(at) {
        let is_name = token.starts_with(|first: char| first.is_ascii_alphabetic() || "_:".contains(first));
        // An aggregation may have its grouping before its arguments.
        let is_call = text(at + 1) == "(" || is_any(&GROUPING[..2], at + 1);
        let (last, is_selector) = match token {
            "[" => (closing("]", at), false),
            "{" => (closing("}", at), true),
            _ if is_any(&GROUPING, at) && text(at + 1) == "(" => (closing(")", at), false),
            _ if !is_name || is_call || is_any(&GROUPING, at) || is_any(&KEYWORDS, at) => (Some(at), false),
            _ if text(at + 1) == "{" => (closing("}", at), true),
            _ => (Some(at), true),
        };
        let Some(last) = last else { break };
        let selector = &expression[start..tokens[last].0 + text(last).len()];
        if is_selector && !found.contains(&selector) {
            found.push(selector);
        }
        at = last + 1;
    }
    found
}

/// Returns the longest range or subquery range in `expression`, in whole seconds; zero if it has none.
pub(super) fn longest_range(expression: &str) -> Duration {
    let tokens = tokens(expression);
    let ranges = tokens.windows(2).filter(|pair| pair[0].1 == "[").filter_map(|pair| pair[1].1.split(':').next());
    Duration::from_secs(ranges.map(seconds).max().unwrap_or(0))
}

/// Parses a duration such as `1h30m`, without its milliseconds.
fn seconds(duration: &str) -> u64 {
    let numbers = duration.split(|character: char| !character.is_ascii_digit()).filter(|part| !part.is_empty());
    let units = duration.split(|character: char| character.is_ascii_digit()).filter(|part| !part.is_empty());
    let part = |(number, unit): (&str, &str)| {
        let unit = match unit {
            "s" => 1,
            "m" => 60,
            "h" => 3_600,
            "d" => 86_400,
            "w" => 7 * 86_400,
            "y" => 365 * 86_400,
            _ => 0,
        };
        unit * u64::from(number.parse::<u32>().unwrap_or(0))
    };
    // Prometheus 3 also takes a plain number of seconds.
    numbers.zip(units.chain(["s"])).map(part).fold(0, u64::saturating_add)
}

/// Splits an expression into words, strings and single characters, each with its offset. Comments are dropped.
fn tokens(expression: &str) -> Vec<(usize, &str)> {
    let is_word = |character: char| character.is_ascii_alphanumeric() || "_:.".contains(character);
    let mut tokens = Vec::new();
    let mut rest = expression;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find('\n'),
            '"' | '\'' | '`' => string_length(rest, first),
            _ if is_word(first) => rest.find(|character| !is_word(character)),
            _ => Some(first.len_utf8()),
        };
        let (token, after) = rest.split_at(length.unwrap_or(rest.len()));
        if first != '#' && !first.is_whitespace() {
            tokens.push((expression.len() - rest.len(), token));
        }
        rest = after;
    }
    tokens
}

/// Returns the length of the string literal that `text` begins with; `None` if it is not closed.
fn string_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return Some(at + 1);
        }
        if character == '\\' && quote != '`' {
            characters.next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_range_is_found() {
        let expressions = ["x", r#"x{a="[9h]"}[90]"#, "max_over_time(rate(x[5m])[1h30m500ms:10h])"];
        assert_eq!(expressions.map(|expression| longest_range(expression).as_secs()), [0, 90, 5_400]);
    }

    #[test]
    fn only_selectors_are_found() {
        let cases: [(&str, &[&str]); 8] = [
            ("sum BY (le, job) (rate(a:b_total[5m:1m] offset 1h)) > bool 1e3", &["a:b_total"]),
            (r#"sum(x {path="/}\"#, &[]),
            (r#"x{a="}\"", b=~`\`} / on(a) group_left y # z"#, &[r#"x{a="}\"", b=~`\`}"#, "y"]),
            (r#"{__name__="a.b"} or (x unless x)"#, &[r#"{__name__="a.b"}"#, "x"]),
            (r#"label_replace(up @ end(), "a", 'b{', "c", "ü")"#, &["up"]),
            ("max(x) without (a) * ignoring (b) group_right (c) y", &["x", "y"]),
            ("vector(.5) + Inf", &[]),
            ("ü[", &[]),
        ];
        for (expression, expected) in cases {
            assert_eq!(selectors(expression), expected, "{expression}");
        }
    }
}
