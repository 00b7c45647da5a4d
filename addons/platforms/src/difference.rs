use std::fmt::Display;

/// A setting that has no exact counterpart on a platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The service, job or namespace with the setting; empty for the whole spec.
    pub subject: String,
    /// The setting, as it is written in a file.
    pub setting: &'static str,
    /// The behaviour on the platform. For a rejection, the reason and the remedy.
    pub effect: String,
}

/// The error for a spec with settings that the platform can neither support nor safely ignore.
#[derive(Debug, thiserror::Error)]
#[error("{}", summary(.0).join("\n"))]
pub struct Rejected(pub Vec<Difference>);

/// Returns a line for each kind of difference, with all subjects that have it.
pub fn summary(differences: &[Difference]) -> Vec<String> {
    const MAX_NAMES_SHOWN: usize = 8;
    let mut sorted: Vec<&Difference> = differences.iter().collect();
    sorted.sort_by_key(|difference| (difference.setting, &difference.effect, &difference.subject));
    sorted.dedup();
    let line = |same: &[&Difference]| {
        let Difference { setting, effect, subject } = same[0];
        let names: Vec<&str> =
            same.iter().take(MAX_NAMES_SHOWN).map(|difference| difference.subject.as_str()).collect();
        match same.len().saturating_sub(MAX_NAMES_SHOWN) {
            _ if subject.is_empty() => format!("{setting}: {effect}"),
            0 => format!("{setting} of {}: {effect}", names.join(", ")),
            more => format!("{setting} of {} and {more} more: {effect}", names.join(", ")),
        }
    };
    sorted.chunk_by(|a, b| a.setting == b.setting && a.effect == b.effect).map(line).collect()
}

/// The differences and rejections of one compilation.
#[derive(Default)]
pub struct Findings {
    subject: String,
    differences: Vec<Difference>,
    rejections: Vec<Difference>,
}

impl Findings {
    /// Sets the subject of the findings that follow.
    pub fn about(&mut self, subject: impl Display) {
        self.subject = subject.to_string();
    }

    /// Reports a setting that behaves differently.
    pub fn differs(&mut self, setting: &'static str, effect: impl Into<String>) {
        self.differences.push(Difference { subject: self.subject.clone(), setting, effect: effect.into() });
    }

    /// Reports each of the settings that is declared, as (declared, setting, effect).
    pub fn differ<const N: usize>(&mut self, settings: [(bool, &'static str, &str); N]) {
        for (_, setting, effect) in settings.into_iter().filter(|(is_declared, ..)| *is_declared) {
            self.differs(setting, effect);
        }
    }

    /// Reports a setting that makes the compilation fail.
    pub fn reject(&mut self, setting: &'static str, reason: impl Into<String>) {
        self.rejections.push(Difference { subject: self.subject.clone(), setting, effect: reason.into() });
    }

    /// Returns the differences, unless something was rejected.
    pub fn finish(self) -> Result<Vec<Difference>, Rejected> {
        if self.rejections.is_empty() { Ok(self.differences) } else { Err(Rejected(self.rejections)) }
    }
}
