use parking_lot::Mutex;

/// The prefixes of `lib.warn`, in several versions of Nix and nixpkgs.
const PREFIXES: [&str; 3] = ["evaluation warning: ", "trace: evaluation warning: ", "trace: warning: "];

const MAX_LINES: usize = 200;

/// Collects the warnings of expressions from the stderr of Nix.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<Collected>);

#[derive(Debug, Default)]
struct Collected {
    warnings: Vec<String>,
    lines: usize,
    /// True if an indented line would continue the last warning.
    is_open: bool,
}

impl Warnings {
    pub(crate) fn read(&self, line: &str) {
        let mut all = self.0.lock();
        if all.lines >= MAX_LINES || line.trim().is_empty() {
            return;
        }
        let start = PREFIXES.iter().find_map(|prefix| line.strip_prefix(prefix));
        all.is_open = start.is_some() || all.is_open && line.starts_with(' ');
        if !all.is_open {
            return;
        }
        all.lines += 1;
        if let Some(start) = start {
            all.warnings.push(start.to_owned());
        } else if let Some(last) = all.warnings.last_mut() {
            last.extend([" ", line.trim()]);
        }
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().warnings)
    }
}
