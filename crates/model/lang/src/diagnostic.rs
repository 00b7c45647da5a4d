use annotate_snippets::{AnnotationKind, Element, Group, Level as Title, Origin, Renderer, Snippet};
use serde::{Deserialize, Serialize};

/// An error or warning with its source location and a hint.
///
/// It contains the line that it refers to, so it can be shown without the file, which may have changed since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnostic {
    /// The severity of the error.
    pub level: Level,
    /// The error, described in one line.
    pub message: String,
    /// The location of the error, or `None` if it belongs to no location in a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<SourceSpan>,
    /// A short label for the underlined text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// A hint for fixing the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    /// Related information, such as the calls that led to the error, or the first of two declarations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Note>,
}

/// The severity of a [`Diagnostic`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// An error that must be fixed before there is a spec.
    Error,
    /// A probable error. The spec is valid nevertheless.
    Warning,
}

/// Additional information for a [`Diagnostic`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The text of the note.
    pub message: String,
    /// The location that the note refers to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<SourceSpan>,
}

/// A range of text in a file. Lines and columns start at 1, and columns count characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceSpan {
    /// The file's path, relative to the root file's directory.
    pub file: String,
    /// The line of the first character.
    pub line: usize,
    /// The column of the first character.
    pub column: usize,
    /// The line of the last character.
    pub end_line: usize,
    /// The column after the last character.
    pub end_column: usize,
    /// The first line of the range, or `None` if it is too long to be shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excerpt: Option<Excerpt>,
}

/// A line of a file, and the part of it to underline.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Excerpt {
    /// The text of the line.
    pub text: String,
    /// The byte offset at which the part starts.
    pub start: usize,
    /// The byte offset after the end of the part.
    pub end: usize,
}

impl Diagnostic {
    /// Creates an error without a location.
    pub fn error(message: impl Into<String>) -> Self {
        Self { level: Level::Error, message: message.into(), place: None, label: None, help: None, notes: Vec::new() }
    }

    /// Returns the diagnostic with advice on how to fix the error.
    #[must_use]
    pub fn with_help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Limits the length of all strings, and moves further lines of the message into notes.
    pub(crate) fn normalize(&mut self) {
        let mut lines = self.message.lines().map(|line| clip(line, Self::MAX_TEXT)).filter(|line| !line.is_empty());
        let first = lines.next().unwrap_or_default();
        let further: Vec<Note> = lines.take(Self::MAX_LINES).map(|message| Note { message, place: None }).collect();
        self.message = first;
        self.notes.splice(0..0, further);
        for text in [&mut self.label, &mut self.help].into_iter().flatten() {
            *text = clip(text, Self::MAX_TEXT);
        }
    }

    const MAX_TEXT: usize = 600;
    const MAX_LINES: usize = 20;

    /// True if the error must be fixed before there is a spec.
    pub fn is_error(&self) -> bool {
        self.level == Level::Error
    }

    /// Renders the diagnostic: message, location, source snippet, help and notes, without a trailing newline.
    pub fn render(&self, colour: bool) -> String {
        let renderer = if colour { Renderer::styled() } else { Renderer::plain() };
        let title = match self.level {
            Level::Error => Title::ERROR,
            Level::Warning => Title::WARNING,
        };
        let main = Group::with_title(title.primary_title(clean(&self.message)));
        let Some(place) = &self.place else {
            // Without a source line, the renderer cannot group the parts, so each is rendered by itself.
            let help = self.help.iter().map(|help| Title::HELP.secondary_title(clean(help)));
            let notes = self.notes.iter().map(|note| Title::NOTE.secondary_title(clean(&note.message)));
            let parts = std::iter::once(main).chain(help.chain(notes).map(Group::with_title));
            let lines: Vec<String> = parts.map(|part| renderer.render(&[part])).collect();
            return lines.join("\n");
        };
        let (placed, plain): (Vec<&Note>, Vec<&Note>) = self.notes.iter().partition(|note| note.place.is_some());
        let main = main
            .element(element(place, self.label.as_deref()))
            .elements(self.help.iter().map(|help| Title::HELP.message(clean(help))))
            .elements(plain.iter().map(|note| Title::NOTE.message(clean(&note.message))));
        let mut groups = vec![main];
        groups.extend(placed.iter().map(|note| {
            let title = Title::NOTE.secondary_title(clean(&note.message));
            Group::with_title(title).elements(note.place.iter().map(|place| element(place, None)))
        }));
        // The renderer pads source lines with spaces, which only get in the way in terminals and diffs.
        let text = renderer.render(&groups);
        text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
    }
}

fn element<'a>(place: &'a SourceSpan, label: Option<&str>) -> Element<'a> {
    match &place.excerpt {
        Some(excerpt) => {
            let annotation = AnnotationKind::Primary.span(excerpt.start..excerpt.end).label(label.map(clean));
            Snippet::source(excerpt.text.as_str())
                .line_start(place.line)
                .path(place.file.as_str())
                .annotation(annotation)
                .into()
        }
        None => Origin::path(place.file.as_str()).line(place.line).char_column(place.column).into(),
    }
}

/// Removes control characters, because text from a file could use them to control the terminal.
fn clean(text: &str) -> String {
    annotate_snippets::normalize_untrusted_str(text)
}

impl SourceSpan {
    /// The longest line that is shown, in bytes. Longer lines are usually minified or generated.
    const MAX_LINE: usize = 2_000;

    /// Creates the location for the bytes from `start` to `end` of a file's `text`.
    pub(crate) fn new(file: &str, text: &str, start: usize, end: usize) -> Self {
        let start = floor_boundary(text, start);
        let end = floor_boundary(text, end).max(start);
        let line_start = text[..start].rfind('\n').map_or(0, |at| at + 1);
        let line_end = text[start..].find('\n').map_or(text.len(), |at| start + at);
        let last_line_start = text[..end].rfind('\n').map_or(0, |at| at + 1);
        let line = 1 + text[..line_start].matches('\n').count();
        let excerpt = (line_end - line_start <= Self::MAX_LINE).then(|| Excerpt {
            text: text[line_start..line_end].trim_end_matches('\r').to_owned(),
            start: start - line_start,
            end: end.min(line_end) - line_start,
        });
        Self {
            file: file.to_owned(),
            line,
            column: 1 + text[line_start..start].chars().count(),
            end_line: line + text[start..end].matches('\n').count(),
            end_column: 1 + text[last_line_start..end].chars().count(),
            excerpt,
        }
    }
}

fn clip(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.to_owned(),
    }
}

fn floor_boundary(text: &str, at: usize) -> usize {
    let mut at = at.min(text.len());
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_characters_and_shows_the_first_line() {
        let text = "a = 1\nπ = f(\n  2)\n";
        let place = SourceSpan::new("x.star", text, 11, 17);
        assert_eq!((place.line, place.column, place.end_line, place.end_column), (2, 5, 3, 4));
        let excerpt = place.excerpt.unwrap();
        assert_eq!(excerpt.text, "π = f(");
        assert_eq!(&excerpt.text[excerpt.start..excerpt.end], "f(");
    }

    #[test]
    fn is_bounded_and_of_one_line() {
        let mut diagnostic = Diagnostic::error(format!("first\nsecond {}", "x".repeat(10_000)));
        diagnostic.normalize();
        assert_eq!(diagnostic.message, "first");
        assert_eq!(diagnostic.notes[0].message.chars().count(), Diagnostic::MAX_TEXT + 1);
    }

    #[test]
    fn never_panics_on_odd_positions() {
        for (start, end) in [(0, 0), (1, 2), (3, 1), (90, 99)] {
            SourceSpan::new("x.star", "ππ\r\n", start, end);
        }
    }
}
