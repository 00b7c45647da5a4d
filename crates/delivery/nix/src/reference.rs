use std::path::{Path, PathBuf};

/// A parsed installable: an attribute path, a local path or a flake reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reference {
    /// An attribute of nixpkgs: `redis`, `nixpkgs#redis`.
    Nixpkgs { attribute: String },
    /// A flake on this machine: `.#web`, `./web`, `path:web#x`. Where nixpkgs is expected, it can be any directory or file.
    Local { path: PathBuf, attribute: String },
    /// A remote flake: `github:o/r#name`.
    Remote { url: String, attribute: String },
}

impl Reference {
    /// Parses a reference. Relative paths are relative to `directory`.
    pub(crate) fn parse(text: &str, directory: &Path) -> Self {
        let (url, attribute) = match text.split_once('#') {
            Some((url, attribute)) => (url, attribute.to_owned()),
            None => (text, String::new()),
        };
        let path = url.strip_prefix("path:").unwrap_or(url);
        let is_path = url.starts_with("path:") || path.starts_with(['.', '/']) || text.starts_with('#');
        if is_path && !path.contains('?') {
            let path = directory.join(path);
            return Self::Local { path: path.components().collect(), attribute };
        }
        if url == "nixpkgs" {
            return Self::Nixpkgs { attribute };
        }
        if !text.contains(['#', ':', '/']) {
            return Self::Nixpkgs { attribute: text.to_owned() };
        }
        Self::Remote { url: url.to_owned(), attribute }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_reference_forms_are_parsed() {
        let parse = |text| Reference::parse(text, Path::new("/home/me/shop"));
        let local = |path: &str, attribute: &str| Reference::Local { path: path.into(), attribute: attribute.into() };
        assert_eq!(parse(".#web"), local("/home/me/shop", "web"));
        assert_eq!(parse("#web"), local("/home/me/shop", "web"));
        assert_eq!(parse("./web"), local("/home/me/shop/web", ""));
        assert_eq!(parse("path:web#x.y"), local("/home/me/shop/web", "x.y"));
        assert_eq!(parse("/srv/web#x"), local("/srv/web", "x"));
        assert_eq!(parse("redis"), Reference::Nixpkgs { attribute: "redis".into() });
        assert_eq!(parse("nixpkgs#redis"), Reference::Nixpkgs { attribute: "redis".into() });
        let remote = Reference::Remote { url: "github:o/r".into(), attribute: "a".into() };
        assert_eq!(parse("github:o/r#a"), remote);
        assert!(matches!(parse("git+file:///srv/web?rev=1#a"), Reference::Remote { .. }));
    }
}
