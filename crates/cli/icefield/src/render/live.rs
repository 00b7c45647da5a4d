use console::{Term, truncate_str};
use icefield_command::CommandError;
use icefield_command::paint::safe_for_terminal;

/// Text that is redrawn in place on a terminal. Elsewhere, it is written again after each change.
#[derive(Debug)]
pub struct LiveText {
    term: Term,
    shown: Vec<String>,
}

impl LiveText {
    /// Creates an empty display.
    pub fn new(term: Term) -> Self {
        Self { term, shown: Vec::new() }
    }

    /// Returns true if text is redrawn in place.
    pub fn is_live(&self) -> bool {
        self.term.is_term()
    }

    /// Returns the number of lines that fit.
    pub(crate) fn rows(&self) -> usize {
        if self.is_live() { usize::from(self.term.size().0).saturating_sub(1) } else { usize::MAX }
    }

    /// Replaces the text that is shown.
    pub fn show(&mut self, text: &str) -> Result<(), CommandError> {
        let width = if self.is_live() { usize::from(self.term.size().1) } else { usize::MAX };
        let lines: Vec<String> = text.lines().map(|line| truncate_str(line, width, "…").into_owned()).collect();
        if lines == self.shown {
            return Ok(());
        }
        if self.is_live() {
            self.term.clear_last_lines(self.shown.len())?;
        }
        self.write(&lines)?;
        self.shown = lines;
        Ok(())
    }

    /// Prints a permanent line above the live display.
    pub(crate) fn note(&mut self, line: &str) -> Result<(), CommandError> {
        if self.is_live() {
            self.term.clear_last_lines(self.shown.len())?;
        }
        self.term.write_line(&safe_for_terminal(line))?;
        if self.is_live() {
            self.write(&self.shown)?;
        }
        Ok(())
    }

    fn write(&self, lines: &[String]) -> Result<(), CommandError> {
        self.term.write_str(&lines.iter().map(|line| format!("{}\n", safe_for_terminal(line))).collect::<String>())?;
        Ok(())
    }
}
