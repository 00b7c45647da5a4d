//! Resolves the symlinks of a checkout or a package without touching the file system.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// Linux's limit on the symlinks followed in one path.
pub const MAX_SYMLINK_HOPS: usize = 40;

/// Resolves `path` the way Linux does, given the target of each symlink. Returns `None` if it escapes the tree, and `path` itself for
/// a loop.
pub fn resolve(path: &Path, links: &BTreeMap<PathBuf, PathBuf>) -> Option<PathBuf> {
    let mut left: Vec<Component<'_>> = path.components().rev().collect();
    let mut resolved = PathBuf::new();
    let mut hops = 0;
    while let Some(component) = left.pop() {
        match component {
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => return None,
            Component::ParentDir => {
                if !resolved.pop() {
                    return None;
                }
            }
            Component::Normal(name) => {
                resolved.push(name);
                let Some(target) = links.get(&resolved) else { continue };
                hops += 1;
                if hops > MAX_SYMLINK_HOPS {
                    return Some(path.to_owned());
                }
                resolved.pop();
                left.extend(target.components().rev());
            }
        }
    }
    Some(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_as_linux_does() {
        let links = [
            ("inside", "a/b", Some("a/b")),
            ("a/up", "..", Some("")),
            ("loop", "loop/..", Some("loop")),
            ("absolute", "/etc/passwd", None),
            ("a/out", "../../x", None),
            ("through", "a/up/..", None),
            ("back", "../source/x", None),
        ];
        let all = links.iter().map(|(path, target, _)| (PathBuf::from(path), PathBuf::from(target))).collect();
        for (path, _, expected) in links {
            assert_eq!(resolve(Path::new(path), &all), expected.map(PathBuf::from), "{path}");
        }
    }
}
