//! Ranked notes on the differences between an imported project and its conversion.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::starlark::{comment, one_line};

/// The exit status of `icefield import` when it wrote a file, but a note is [`Severity::Blocking`].
pub const BLOCKED_EXIT_STATUS: u8 = 3;

/// The number of subjects that a note names, unless it is blocking. The others are counted.
const MAX_SUBJECTS: usize = 6;

/// The consequence of a difference, from the mildest to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The application behaves the same.
    Info,
    /// The application runs, but something observable differs.
    Changed,
    /// The conversion has guessed something that the user should confirm.
    Doubtful,
    /// The application, or a part of it, will not work until the user acts.
    Blocking,
}

impl Severity {
    fn heading(self) -> &'static str {
        match self {
            Self::Info => "For information",
            Self::Changed => "Behaves differently",
            Self::Doubtful => "Check this",
            Self::Blocking => "Will not work",
        }
    }
}

/// The notes of one import. Equal messages are merged into one note that lists their subjects.
///
/// `Display` writes a section for each severity, with the blocking notes last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes(BTreeMap<Severity, BTreeMap<String, BTreeSet<String>>>);

impl Notes {
    /// Adds a note about `subject`, such as a service; empty for the whole project. Control characters are replaced.
    pub fn add(&mut self, severity: Severity, subject: &str, message: impl AsRef<str>) {
        let subjects = self.0.entry(severity).or_default().entry(one_line(message.as_ref())).or_default();
        if !subject.is_empty() {
            subjects.insert(one_line(subject));
        }
    }

    /// True if something will not work.
    pub fn is_blocking(&self) -> bool {
        self.0.contains_key(&Severity::Blocking)
    }

    /// Returns the exit status of an import with these notes: 0 or [`BLOCKED_EXIT_STATUS`].
    pub fn exit_status(&self) -> u8 {
        if self.is_blocking() { BLOCKED_EXIT_STATUS } else { 0 }
    }

    /// Returns the notes of one severity, sorted, each like `db, web: message`.
    pub fn lines(&self, severity: Severity) -> Vec<String> {
        let limit = if severity == Severity::Blocking { usize::MAX } else { MAX_SUBJECTS };
        let mut lines = Vec::new();
        for (message, subjects) in self.0.get(&severity).into_iter().flatten() {
            let mut line = subjects.iter().take(limit).map(String::as_str).collect::<Vec<_>>().join(", ");
            if subjects.len() > limit {
                line += &format!(" and {} more", subjects.len() - limit);
            }
            if !line.is_empty() {
                line += ": ";
            }
            lines.push(line + message);
        }
        lines.sort();
        lines
    }

    /// Returns the notes of one severity below their heading; empty if there are none.
    pub fn section(&self, severity: Severity) -> String {
        let lines = self.lines(severity);
        if lines.is_empty() {
            return String::new();
        }
        format!("{}:\n  - {}\n", severity.heading(), lines.join("\n  - "))
    }

    /// Returns the sections that a deployment shows, unless it is blocked.
    pub fn warnings(&self) -> String {
        self.section(Severity::Changed) + &self.section(Severity::Doubtful)
    }

    /// Returns all notes as Starlark comments, for the end of the generated file.
    pub fn comments(&self) -> String {
        let mut text = String::new();
        for severity in self.0.keys() {
            text += &format!("\n# {}:\n", severity.heading());
            text.extend(self.lines(*severity).iter().map(|line| comment(line)));
        }
        text
    }
}

impl fmt::Display for Notes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.keys().try_for_each(|severity| formatter.write_str(&self.section(*severity)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_notes_are_merged_and_blocking_ones_come_last() {
        let mut notes = Notes::default();
        for service in "abcdefgh".chars() {
            notes.add(Severity::Info, &service.to_string(), "labels are dropped");
        }
        assert_eq!(notes.exit_status(), 0);
        notes.add(Severity::Blocking, "proxy", "needs\nDocker");
        notes.add(Severity::Changed, "", "no IPv6");
        assert_eq!(notes.exit_status(), BLOCKED_EXIT_STATUS);
        assert_eq!(
            notes.to_string(),
            "For information:\n  - a, b, c, d, e, f and 2 more: labels are dropped\n\
             Behaves differently:\n  - no IPv6\nWill not work:\n  - proxy: needs Docker\n"
        );
    }
}
