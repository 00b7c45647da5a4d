use serde::Serialize;

/// The result of one item of the hardening list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// Its number in the list, such as `1.2`. The meaning of a number never changes.
    pub(crate) id: &'static str,
    /// The desired state, as a sentence.
    pub(crate) title: &'static str,
    /// The result of the check.
    pub(crate) outcome: Outcome,
    /// The problems that were found, a line each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) details: Vec<String>,
    /// The remediation; empty if there are no problems.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) remedy: &'static str,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    /// The check passed.
    Pass,
    /// The setting deserves review, but may be intentional.
    Warn,
    /// The check failed.
    Fail,
    /// The check was skipped; the details say why.
    Skipped,
}

/// The maximum number of lines that a finding shows.
const MAX_SHOWN: usize = 10;

impl Finding {
    /// Creates a finding with `outcome` if there are `details`, and one that passes if there are none.
    pub(crate) fn new(
        id: &'static str,
        title: &'static str,
        outcome: Outcome,
        mut details: Vec<String>,
        remedy: &'static str,
    ) -> Self {
        if details.is_empty() {
            return Self { id, title, outcome: Outcome::Pass, details, remedy: "" };
        }
        let more = details.len().saturating_sub(MAX_SHOWN);
        if more > 0 {
            details.truncate(MAX_SHOWN);
            details.push(format!("and {more} more"));
        }
        Self { id, title, outcome, details, remedy }
    }

    /// Creates a finding for an item that could not be checked.
    pub(crate) fn skipped(id: &'static str, title: &'static str, reason: impl Into<String>) -> Self {
        Self { id, title, outcome: Outcome::Skipped, details: vec![reason.into()], remedy: "" }
    }
}
