use std::fmt::Write as _;

use icefield_command::paint::{one_line, style};

use super::count;
use crate::hardening::{Finding, Outcome};

/// Returns the findings of the hardening list, with their counts at the end.
pub(crate) fn hardening(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let mark = match finding.outcome {
            Outcome::Pass => style("pass").green(),
            Outcome::Warn => style("warn").yellow(),
            Outcome::Fail => style("FAIL").red().bold(),
            Outcome::Skipped => style("skip").dim(),
        };
        let _ = writeln!(text, "{mark}  {:<4} {}", finding.id, finding.title);
        for detail in &finding.details {
            let _ = writeln!(text, "           {}", one_line(detail.clone()));
        }
        if !finding.remedy.is_empty() {
            let _ = writeln!(text, "           {} {}", style("→").cyan(), finding.remedy);
        }
    }
    let number = |outcome| findings.iter().filter(|finding| finding.outcome == outcome).count() as u64;
    let _ = writeln!(
        text,
        "\n{} passed, {}, {}, {} skipped",
        number(Outcome::Pass),
        count(number(Outcome::Warn), "warning"),
        count(number(Outcome::Fail), "failure"),
        number(Outcome::Skipped)
    );
    text
}
