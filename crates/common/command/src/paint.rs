//! Colours, and protection against terminal escape injection.
//!
//! Names, messages and files come from untrusted sources. An escape sequence in one of them could rewrite the screen or inject input. Our
//! own colour codes therefore carry an unguessable marker. On output, `safe_for_terminal` replaces every other control character with a
//! visible symbol.

use std::fmt;
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use console::{Color, Style};

/// The mark at the end of this process's colour codes: random parameters, which are removed before a terminal sees them.
static MARKER: LazyLock<String> = LazyLock::new(|| {
    let number = RandomState::new().hash_one(0);
    format!(";{:04};{:04};{:04}m", number % 10_000, number / 10_000 % 10_000, number / 100_000_000 % 10_000)
});

const ESCAPE: char = '\u{1b}';

/// Styled text. The style is ignored if colour output is disabled.
#[derive(Debug, Clone)]
pub struct Painted {
    text: String,
    style: Style,
}

/// Turns a value into text that can be coloured. Control characters in it are replaced with symbols.
pub fn style(value: impl Display) -> Painted {
    Painted { text: sanitize(&value.to_string(), own_code), style: Style::new() }
}

impl Painted {
    fn with(self, change: impl FnOnce(Style) -> Style) -> Self {
        Self { text: self.text, style: change(self.style) }
    }

    /// Applies the style if stderr has colours, rather than stdout.
    pub fn for_stderr(self) -> Self {
        self.with(Style::for_stderr)
    }

    /// Sets the foreground colour.
    pub fn fg(self, colour: Color) -> Self {
        self.with(|style| style.fg(colour))
    }

    /// Makes the text red.
    pub fn red(self) -> Self {
        self.fg(Color::Red)
    }

    /// Makes the text green.
    pub fn green(self) -> Self {
        self.fg(Color::Green)
    }

    /// Makes the text yellow.
    pub fn yellow(self) -> Self {
        self.fg(Color::Yellow)
    }

    /// Colours the text blue.
    pub fn blue(self) -> Self {
        self.fg(Color::Blue)
    }

    /// Colours the text magenta.
    pub fn magenta(self) -> Self {
        self.fg(Color::Magenta)
    }

    /// Makes the text cyan.
    pub fn cyan(self) -> Self {
        self.fg(Color::Cyan)
    }

    /// Makes the text bold.
    pub fn bold(self) -> Self {
        self.with(Style::bold)
    }

    /// Dims the text.
    pub fn dim(self) -> Self {
        self.with(Style::dim)
    }
}

impl Display for Painted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&mark_colours(&self.style.apply_to(&self.text).to_string()))
    }
}

/// Marks the colour codes in `text` as this program's own. The text must come from a library that lets no control characters of
/// others through.
pub fn mark_colours(text: &str) -> String {
    let marked = |code: &str| match code.strip_suffix(MARKER.as_str()) {
        Some(_) => Some(code.to_owned()),
        None => Some(format!("{}{}", code.strip_suffix('m')?, *MARKER)),
    };
    sanitize(text, marked)
}

/// Returns text that is safe to show on a terminal: it keeps the colours of this program, newlines and tabs, and shows all other control
/// characters as symbols.
pub fn safe_for_terminal(text: &str) -> String {
    sanitize(text, |code| Some(format!("{}m", code.strip_suffix(MARKER.as_str())?)))
}

/// Returns a line of another program's output that is safe to show on a terminal. It keeps any colours.
pub fn safe_program_line(line: &str) -> String {
    let shown = sanitize(line, |code| Some(code.to_owned()));
    // Colours must not bleed into the next line.
    if shown.contains(ESCAPE) { shown + "\u{1b}[0m" } else { shown }
}

/// Collapses untrusted text to one line, so that it cannot spoof further output.
pub fn one_line(text: String) -> String {
    if text.contains('\n') { text.replace('\n', "␊") } else { text }
}

fn own_code(code: &str) -> Option<String> {
    code.ends_with(MARKER.as_str()).then(|| code.to_owned())
}

/// Replaces the control characters in `text` with symbols, except for colour codes that `colour` accepts: it gets each code
/// from the bracket on, and returns the code to write instead.
fn sanitize(text: &str, colour: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(controls_terminal) {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let Some(found) = rest.chars().next() else { break };
        rest = &rest[found.len_utf8()..];
        let code = if found == ESCAPE { colour_code(rest) } else { None };
        match code.and_then(|code| Some((code, colour(code)?))) {
            Some((code, sanitize)) => {
                out.push(ESCAPE);
                out.push_str(&sanitize);
                rest = &rest[code.len()..];
            }
            None => out.push(symbol(found)),
        }
    }
    out + rest
}

/// Returns the code at the start of `text`, after an escape character, if it only sets colours: `[`, numbers, `m`.
fn colour_code(text: &str) -> Option<&str> {
    let numbers = text.strip_prefix('[')?;
    let end = numbers.find(|letter: char| !letter.is_ascii_digit() && letter != ';')?;
    numbers[end..].starts_with('m').then(|| &text[..end + 2])
}

/// Returns true for all control characters except newlines and tabs, and for those that change the direction of text.
fn controls_terminal(letter: char) -> bool {
    (letter.is_control() && !matches!(letter, '\n' | '\t'))
        || matches!(letter, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the symbol that stands for a control character, such as `␛` for an escape.
fn symbol(letter: char) -> char {
    match u32::from(letter) {
        code @ 0..=0x1f => char::from_u32(0x2400 + code).unwrap_or(char::REPLACEMENT_CHARACTER),
        0x7f => '\u{2421}',
        _ => char::REPLACEMENT_CHARACTER,
    }
}

/// Escapes the control characters in `text` that the JSON standard allows unescaped in strings.
pub fn escaped_json(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if controls_terminal(letter) {
            out.push_str(&format!("\\u{:04x}", u32::from(letter)));
        } else {
            out.push(letter);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns red text, whether or not the tests run on a terminal.
    fn red(text: &str) -> String {
        let painted = style(text).with(|style| style.force_styling(true));
        painted.red().to_string()
    }

    #[test]
    fn own_colours_get_through_and_nothing_else_does() {
        let evil = "a\u{1b}]0;title\u{7}b\u{1b}[2Jc\u{1b}[31md\u{9b}5n\r\u{202e}";
        let tame = "a␛]0;title␇b␛[2Jc␛[31md\u{fffd}5n␍\u{fffd}";
        assert_eq!(safe_for_terminal(evil), tame);
        assert_eq!(safe_for_terminal(&red(evil)), format!("\u{1b}[31m{tame}\u{1b}[0m"));
        assert_eq!(safe_for_terminal(&format!("{} {evil}\n\t", red("x"))), format!("\u{1b}[31mx\u{1b}[0m {tame}\n\t"));
        let nested = style(red("x")).with(|style| style.force_styling(true)).bold().to_string();
        assert_eq!(safe_for_terminal(&nested), "\u{1b}[1m\u{1b}[31mx\u{1b}[0m\u{1b}[0m");
        assert_eq!(safe_for_terminal(&mark_colours("\u{1b}[1;91mx\u{1b}[0m\u{1b}[H")), "\u{1b}[1;91mx\u{1b}[0m␛[H");
    }

    /// Other modules must not use the styles of `console`: without the mark, their colour codes would be shown and not obeyed.
    #[test]
    fn all_colours_are_given_here() {
        let mut directories = vec![std::path::PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/src"))];
        while let Some(directory) = directories.pop() {
            for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    directories.push(path);
                } else if !path.ends_with("src/paint.rs") {
                    let text = std::fs::read_to_string(&path).unwrap();
                    let line = text.lines().find(|line| line.contains("console::") && line.contains("style"));
                    assert_eq!(line, None, "{} is to use crate::paint::style", path.display());
                }
            }
        }
    }

    #[test]
    fn marked_colours_have_zero_width() {
        assert_eq!(console::measure_text_width(&red("four")), 4);
        let cut = console::truncate_str(&red("a long text"), 4, "…").into_owned();
        assert_eq!(safe_for_terminal(&cut), "\u{1b}[31ma l…\u{1b}[0m");
    }

    #[test]
    fn programs_may_colour_their_lines_and_no_more() {
        assert_eq!(safe_program_line("plain"), "plain");
        assert_eq!(safe_program_line("\u{1b}[32mok\u{1b}[8;1H\u{1b}[K"), "\u{1b}[32mok␛[8;1H␛[K\u{1b}[0m");
    }

    #[test]
    fn json_stays_the_same_value() {
        let value = serde_json::json!({ "a\u{9b}b": "\u{7f}\u{202e}\n\u{1b}" });
        let text = escaped_json(&serde_json::to_string_pretty(&value).unwrap());
        assert!(!text.contains(controls_terminal), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }
}
