//! The inputs of an evaluation: all files that an expression can reach through the paths written in it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};

use icefield_spec::{NixModule, StorePath};
use rnix::SyntaxKind::{
    self, TOKEN_IDENT, TOKEN_INTERPOL_END, TOKEN_INTERPOL_START, TOKEN_PATH_ABS, TOKEN_PATH_HOME, TOKEN_PATH_REL,
    TOKEN_PATH_SEARCH,
};
use rnix::SyntaxNode;

use crate::fetchers;

/// The hashed input files of one or more expressions.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    /// The hash of each file, or another description of what is at its path.
    pub(crate) hashes: BTreeMap<String, String>,
    /// Every file and directory that was examined.
    pub(crate) watched: BTreeSet<PathBuf>,
    /// The reason why the same files may give another result next time. If there is one, the result is not cached.
    pub(crate) uncacheable: Option<String>,
    bytes: u64,
}

/// Limits on the collected inputs. Beyond them, hashing is slower than evaluating again.
const MAX_FILES: usize = 50_000;
const MAX_BYTES: u64 = 1 << 30;
/// Built-in functions whose result depends on the clock or on the environment.
const IMPURE_BUILTINS: [&str; 2] = ["currentTime", "getEnv"];

impl Inputs {
    /// Adds a Nix file and everything that it can reach.
    pub(crate) fn nix_file(&mut self, path: &Path, search_path: Option<&str>) {
        if self.hashes.contains_key(&*path.to_string_lossy()) {
            return;
        }
        let Some(bytes) = self.file(path) else { return };
        let Ok(text) = String::from_utf8(bytes) else { return };
        let directory = path.parent().unwrap_or(Path::new("/"));
        self.expression(&text, directory, &path.display().to_string(), search_path);
    }

    /// Adds everything that an inline expression can reach.
    pub(crate) fn text(&mut self, text: &str, search_path: Option<&str>) {
        self.expression(text, Path::new("/"), "the expression", search_path);
    }

    /// Adds everything that a module from a file can reach. Its path is relative to `directory`.
    pub(crate) fn module(&mut self, module: &NixModule, directory: &Path, search_path: Option<&str>) {
        if let Some(path) = &module.path {
            self.expression(&module.text, directory.join(path).parent().unwrap_or(directory), path, search_path);
        }
    }

    fn expression(&mut self, text: &str, directory: &Path, place: &str, search_path: Option<&str>) {
        let (paths, impure) = literals(text);
        if let Some(function) = impure {
            self.mark_uncacheable(format!("{place} uses {function}"));
        }
        for literal in paths {
            match literal {
                Literal::Search(name) => self.search(&name, search_path),
                Literal::Path(path) if path.starts_with('~') => {
                    self.mark_uncacheable(format!("{path} depends on the user's home directory"))
                }
                Literal::Path(path) => self.path(&normalize(&directory.join(path)), search_path),
            }
        }
    }

    /// Adds a file or a whole directory.
    pub(crate) fn path(&mut self, path: &Path, search_path: Option<&str>) {
        let shown = path.to_string_lossy().into_owned();
        // Files in a store never change.
        if is_in_store(path) {
            self.hashes.insert(shown, "store".into());
            return;
        }
        if self.is_full() {
            return;
        }
        match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() && !is_small(path) => {
                self.mark_uncacheable(format!("{shown} is a checkout of nixpkgs"))
            }
            Ok(metadata) if metadata.is_dir() => self.directory(path, search_path),
            Ok(metadata) if metadata.is_symlink() => {
                let target = fs::read_link(path).unwrap_or_default();
                self.watched.insert(path.to_path_buf());
                let before = self.hashes.insert(shown, format!("link {}", target.display()));
                if before.is_none() && !is_in_store(&target) {
                    let directory = path.parent().unwrap_or(Path::new("/"));
                    self.path(&normalize(&directory.join(target)), search_path);
                }
            }
            Ok(_) if path.extension().is_some_and(|extension| extension == "nix") => self.nix_file(path, search_path),
            Ok(metadata) if metadata.is_file() => {
                self.file(path);
            }
            Ok(_) => {
                self.hashes.insert(shown, "special".into());
            }
            Err(_) => {
                self.watched.insert(path.to_path_buf());
                self.hashes.insert(shown, "missing".into());
            }
        }
    }

    fn directory(&mut self, path: &Path, search_path: Option<&str>) {
        let shown = path.to_string_lossy().into_owned();
        if self.hashes.insert(shown, "directory".into()).is_some() {
            return;
        }
        self.watched.insert(path.to_path_buf());
        let Ok(entries) = fs::read_dir(path) else { return };
        let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name()).collect();
        names.sort();
        for name in names.into_iter().filter(|name| *name != *".git") {
            self.path(&path.join(name), search_path);
        }
    }

    /// Records a file, and returns its content.
    fn file(&mut self, path: &Path) -> Option<Vec<u8>> {
        use std::os::unix::fs::PermissionsExt as _;
        self.watched.insert(path.to_path_buf());
        let shown = path.to_string_lossy().into_owned();
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file);
        let size = metadata.as_ref().map_or(0, fs::Metadata::len);
        self.bytes = self.bytes.saturating_add(size);
        if self.is_full() {
            return None;
        }
        // Reading something other than a regular file could block.
        let bytes = if metadata.is_some() { read_at_most(path, size).ok() } else { None };
        let (Some(metadata), Some(bytes)) = (metadata, bytes) else {
            self.hashes.insert(shown, "missing".into());
            return None;
        };
        let executable = metadata.permissions().mode() & 0o100;
        self.hashes.insert(shown, format!("{} {executable:o}", blake3::hash(&bytes).to_hex()));
        Some(bytes)
    }

    pub(crate) fn is_full(&mut self) -> bool {
        let full = self.hashes.len() > MAX_FILES || self.bytes > MAX_BYTES;
        if full {
            self.mark_uncacheable("the Nix expression references too many files to check for changes".into());
        }
        full
    }

    /// Records a reason why the result must not be cached. Only the first one is kept.
    fn mark_uncacheable(&mut self, reason: String) {
        self.uncacheable.get_or_insert(reason);
    }

    /// Adds the result of a search like `<nixpkgs>`. It is reproducible as long as the search path leads into a store.
    fn search(&mut self, name: &str, search_path: Option<&str>) {
        let Some(search_path) = search_path else {
            return self.mark_uncacheable(format!("<{name}> is looked up on Nix's default search path"));
        };
        for entry in search_path.split(':').filter(|entry| !entry.is_empty()) {
            let path = entry.split_once('=').map_or(entry, |(_, path)| path);
            match fs::canonicalize(path) {
                Ok(found) if is_in_store(&found) => {
                    self.hashes.insert(format!("NIX_PATH {entry}"), found.to_string_lossy().into_owned());
                }
                Ok(found) if found.exists() && is_small(&found) => self.path(&found, Some(search_path)),
                _ => self.mark_uncacheable(format!("<{name}> is looked up outside the store ({entry})")),
            }
        }
    }
}

/// Reads a file up to its `stat` size. Files in `/proc` report none, and may be endless or block.
fn read_at_most(path: &Path, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(size).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// True unless the directory is a checkout of nixpkgs, which has tens of thousands of files.
fn is_small(path: &Path) -> bool {
    !path.join("pkgs/top-level").exists()
}

/// Normalizes a path lexically, without following symlinks.
fn normalize(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                out.pop();
            }
            part => out.push(part),
        }
    }
    out
}

/// True if the path is a store path, or is within one.
fn is_in_store(path: &Path) -> bool {
    path.ancestors().any(|path| path.to_str().is_some_and(|path| path.parse::<StorePath>().is_ok()))
}

/// A path literal in a Nix expression.
enum Literal {
    Path(String),
    Search(String),
}

/// Returns the path literals in `text`, and its first impure function.
fn literals(text: &str) -> (Vec<Literal>, Option<String>) {
    let root = rnix::Root::parse(text).syntax();
    let tokens = tokens(&root);
    let is_impure =
        |(kind, name): &&(SyntaxKind, String)| *kind == TOKEN_IDENT && IMPURE_BUILTINS.contains(&name.as_str());
    let impure = match tokens.iter().find(is_impure) {
        Some((_, name)) => Some(name.clone()),
        None => fetchers::find_unpinned_fetcher(&root),
    };
    let mut found = Vec::new();
    for (at, (kind, written)) in tokens.iter().enumerate() {
        match *kind {
            TOKEN_PATH_SEARCH => {
                let name = written.trim_matches(['<', '>']);
                // `<nix/fetchurl.nix>` is part of Nix.
                if !name.starts_with("nix/") {
                    found.push(Literal::Search(name.to_owned()));
                }
            }
            // This is the tail of an interpolated path.
            _ if at > 0 && tokens[at - 1].0 == TOKEN_INTERPOL_END => {}
            TOKEN_PATH_REL | TOKEN_PATH_ABS | TOKEN_PATH_HOME => {
                let goes_on = tokens.get(at + 1).is_some_and(|(next, _)| *next == TOKEN_INTERPOL_START);
                let path =
                    if goes_on { written.rsplit_once('/').map_or("", |(directory, _)| directory) } else { written };
                found.push(Literal::Path(if path.is_empty() { "/".into() } else { path.to_owned() }));
            }
            _ => {}
        }
    }
    (found, impure)
}

/// Returns the first relative path in `text`. Such a path has no meaning if the text does not come from a file.
pub(crate) fn relative_path(text: &str) -> Option<String> {
    let is_first = |at: usize, all: &[(SyntaxKind, String)]| at == 0 || all[at - 1].0 != TOKEN_INTERPOL_END;
    let tokens = tokens(&rnix::Root::parse(text).syntax());
    let found = (0..tokens.len()).find(|at| tokens[*at].0 == TOKEN_PATH_REL && is_first(*at, &tokens));
    found.map(|at| tokens[at].1.clone())
}

/// Returns the tokens of an expression, which may have syntax errors.
fn tokens(root: &SyntaxNode) -> Vec<(SyntaxKind, String)> {
    let tokens = root.descendants_with_tokens().filter_map(rnix::NodeOrToken::into_token);
    tokens.map(|token| (token.kind(), token.text().to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, name: &str, text: &str) {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn gather(directory: &Path) -> (BTreeMap<String, String>, Option<String>) {
        let mut inputs = Inputs::default();
        inputs.nix_file(&directory.join("web.nix"), None);
        (inputs.hashes, inputs.uncacheable)
    }

    #[test]
    fn inputs_are_exactly_the_reachable_files() {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        write(at, "web.nix", "let lib = import ./lib; in derivation { src = ./src/web.sh; x = ./conf/${lib.name}; }");
        write(at, "lib/default.nix", "import ../shared.nix");
        write(at, "shared.nix", "{ name = \"a\"; }");
        write(at, "src/web.sh", "echo web");
        write(at, "conf/a", "a");
        write(at, "other.nix", "1");
        let before = gather(at);
        assert_eq!(before.1, None);
        for name in ["other.nix", "src/other.sh"] {
            write(at, name, "changed");
            assert_eq!(gather(at), before, "{name}");
        }
        for name in ["web.nix", "lib/default.nix", "shared.nix", "src/web.sh", "conf/a", "conf/b"] {
            let text = fs::read_to_string(at.join(name)).unwrap_or_default();
            write(at, name, &format!("{text} "));
            assert_ne!(gather(at).0, before.0, "{name}");
            write(at, name, &text);
        }
    }

    #[test]
    fn a_file_without_end_is_not_read() {
        let mut inputs = Inputs::default();
        inputs.text("/proc/self/pagemap", None);
        assert!(inputs.hashes["/proc/self/pagemap"].starts_with(blake3::hash(b"").to_hex().as_str()));
    }

    #[test]
    fn impure_expressions_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        for (text, uncacheable) in [
            ("{ t = builtins.currentTime; }", true),
            ("builtins.getEnv \"HOME\"", true),
            ("import <nixpkgs> { }", true),
            ("builtins.fetchTarball \"https://x\"", true),
            ("builtins.fetchTarball { url = \"https://x\"; sha256 = \"0\"; }", false),
            ("[ (builtins.fetchGit \"https://x\") (builtins.fetchGit { url = \"https://y\"; rev = \"0\"; }) ]", true),
            ("{ rev = 1; src = builtins.fetchGit { url = \"https://x\"; }; }", true),
            ("import <nix/fetchurl.nix> { }", false),
            ("import ~/x.nix", true),
            ("import ./web.nix", false),
        ] {
            write(directory.path(), "web.nix", text);
            assert_eq!(gather(directory.path()).1.is_some(), uncacheable, "{text}");
        }
    }
}
