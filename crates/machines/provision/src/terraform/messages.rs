//! The lines that `plan -json` and `apply -json` print.

use icefield_infra::MachineAddress;
use serde_json::Value;

use super::{Action, TerraformError};

/// A completed resource operation of an apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completed {
    /// The address of the resource.
    pub address: String,
    /// The machine that the resource belongs to, if any.
    pub machine: Option<MachineAddress>,
    /// The action. A replacement is reported as a destroy and a create.
    pub action: Action,
}

/// The errors of a run, deduplicated by summary because hundreds of machines can fail for the same reason.
pub(super) struct Messages {
    /// The secrets to redact. Providers and provisioners may echo them in errors.
    secrets: Vec<String>,
    errors: Vec<RepeatedError>,
    /// The number of errors dropped after the limit on distinct summaries was reached.
    dropped: usize,
}

#[derive(Debug)]
struct RepeatedError {
    summary: String,
    /// The detail and the resource of the first one.
    detail: String,
    address: Option<String>,
    count: usize,
}

impl Messages {
    const MAX_DISTINCT_ERRORS: usize = 5;
    const MAX_LEN: usize = 1_500;

    pub(super) const fn redacting(secrets: Vec<String>) -> Self {
        Self { secrets, errors: Vec::new(), dropped: 0 }
    }

    /// Parses an output line: records an error, or returns a completed operation.
    pub(super) fn read(&mut self, line: &[u8]) -> Option<Completed> {
        let message: Value = serde_json::from_slice(line).ok()?;
        let hidden =
            |text: &str| self.secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "(secret)"));
        let text = |value: &Value| {
            value.as_str().map(|text| hidden(text).trim().chars().take(Self::MAX_LEN).collect::<String>())
        };
        if message["type"] == "apply_complete" {
            let resource = &message["hook"]["resource"];
            let machine = resource["resource_name"].as_str().zip(resource["resource_key"].as_str());
            let machine = machine.and_then(|(name, key)| MachineAddress::parse(name, key));
            let action = Action::of(&[text(&message["hook"]["action"])?])?;
            return Some(Completed { address: text(&resource["addr"])?, machine, action });
        }
        let diagnostic = Some(&message["diagnostic"]).filter(|diagnostic| diagnostic["severity"] == "error")?;
        let summary = text(&diagnostic["summary"])?;
        if let Some(known) = self.errors.iter_mut().find(|known| known.summary == summary) {
            known.count += 1;
        } else if self.errors.len() < Self::MAX_DISTINCT_ERRORS {
            let detail = text(&diagnostic["detail"]).unwrap_or_default();
            let address = text(&diagnostic["address"]);
            let address = address.or_else(|| text(&diagnostic["snippet"]["context"]));
            self.errors.push(RepeatedError { summary, detail, address, count: 1 });
        } else {
            self.dropped += 1;
        }
        None
    }

    /// Builds the error for a failed run. `otherwise` is the fallback message.
    pub(super) fn into_error(self, command: &str, state: &str, otherwise: String) -> TerraformError {
        if let Some(lock) = self.errors.iter().find(|error| error.summary.contains("acquiring the state lock")) {
            let is_fact =
                |line: &&str| ["ID:", "Operation:", "Who:", "Created:"].iter().any(|key| line.starts_with(key));
            let facts: Vec<&str> = lock.detail.lines().map(str::trim).filter(is_fact).collect();
            let holder = if facts.is_empty() { lock.detail.clone() } else { facts.join("\n") };
            return TerraformError::Locked { state: state.into(), holder };
        }
        let reason = |RepeatedError { summary, detail, address, count }| {
            let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
            let subject = address.map(|address| format!("{address}{others}: ")).unwrap_or_default();
            format!("{subject}{summary}\n{detail}")
        };
        let mut reasons: Vec<String> = self.errors.into_iter().map(reason).collect();
        reasons.extend((self.dropped > 0).then(|| format!("and {} more errors", self.dropped)));
        reasons.extend(reasons.is_empty().then_some(otherwise));
        TerraformError::Failed { command: command.into(), state: state.into(), reasons }
    }
}
