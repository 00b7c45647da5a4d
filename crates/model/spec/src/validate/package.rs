use super::Check;
use crate::Package;

/// The maximum number of exclude patterns, and their maximum length in bytes.
const MAX_PATTERNS: usize = 100;
const MAX_PATTERN_LEN: usize = 1_000;

impl Check<'_> {
    pub(super) fn package(&mut self, at: &str, package: &Package) {
        match package {
            Package::Directory { path, exclude } => {
                self.project_path(at, path);
                if exclude.len() > MAX_PATTERNS || exclude.iter().any(|pattern| pattern.len() > MAX_PATTERN_LEN) {
                    let message =
                        format!("exclude is limited to {MAX_PATTERNS} patterns of {MAX_PATTERN_LEN} bytes each");
                    self.report(at, message);
                }
            }
            Package::File { path } => self.project_path(at, path),
            Package::Download { url, sha256 } => {
                let is_web = url.starts_with("https://") || url.starts_with("http://");
                if !is_web || url.chars().any(|c| c.is_whitespace() || c.is_control()) {
                    self.report(at, format!("invalid URL {url:?}")).help =
                        Some("use a URL that begins with https://".into());
                }
                if let Some(hash) = sha256.as_ref().filter(|hash| !is_sha256(hash)) {
                    self.report(at, format!("{hash:?} is not a SHA-256 hash")).help =
                        Some("write the 64 digits that `sha256sum FILE` shows".into());
                }
            }
            Package::Stored { path } => {
                if !path.is_package() {
                    self.report(at, format!("invalid package path {path}")).help =
                        Some("name a directory; `icefield apply` stores its files".into());
                }
            }
        }
    }

    /// Reports a path that is not relative to the project directory. Leading `..` is confined to the repository when the files are packed.
    pub(super) fn project_path(&mut self, at: &str, path: &str) {
        let leads_out =
            path.starts_with('/') || path.split('/').skip_while(|part| *part == "..").any(|part| part == "..");
        if path.is_empty() || path.contains('\0') || leads_out {
            let problem = self.report(at, format!("{path:?} is outside the project directory"));
            problem.help = Some("use a relative path inside the project directory".into());
        }
    }
}

/// True if a string has the form of a SHA-256 hash: 64 hexadecimal digits, or `sha256-` and 44 characters in base 64.
fn is_sha256(text: &str) -> bool {
    match text.strip_prefix("sha256-") {
        Some(digits) => digits.len() == 44 && digits.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b)),
        None => text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_known_by_its_form() {
        assert!(is_sha256("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"));
        assert!(is_sha256("sha256-47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="));
        for text in ["", "sha256-", "e3b0", "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"] {
            assert!(!is_sha256(text), "{text}");
        }
    }
}
