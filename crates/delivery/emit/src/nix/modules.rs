//! User-written NixOS modules, each as a file.

use std::collections::BTreeSet;

use icefield_spec::NixModule;

use crate::File;

/// The subdirectory of a base's or service's modules that mirrors the project directory.
pub const MODULE_SOURCES: &str = "source";

/// Returns the module's source path, unless it escapes its directory or is not a valid Nix path literal.
fn source_path(module: &NixModule) -> Option<&str> {
    let is_plain = |part: &str| {
        !matches!(part, "" | "." | "..")
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
    };
    module.path.as_deref().filter(|path| path.split('/').all(is_plain))
}

/// Returns a sanitized, unique file name for each module.
pub(super) fn file_names(modules: &[NixModule]) -> Vec<String> {
    let mut taken = BTreeSet::new();
    let name = |module: &NixModule| {
        if let Some(path) = source_path(module) {
            return format!("{MODULE_SOURCES}/{path}");
        }
        let stem = stem(&module.name);
        let mut name = format!("{stem}.nix");
        let mut number = 2;
        while !taken.insert(name.to_ascii_lowercase()) {
            name = format!("{stem}-{number}.nix");
            number += 1;
        }
        name
    };
    modules.iter().map(name).collect()
}

/// Returns the modules as files in `directory`.
pub fn files(directory: &str, modules: &[NixModule]) -> Vec<File> {
    let names = file_names(modules);
    modules
        .iter()
        .zip(names)
        .map(|(module, name)| File::new(format!("{directory}/{name}"), module.text.as_str()))
        .collect()
}

/// Returns the file stem, sanitized for use in a Nix path.
fn stem(name: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or(name);
    let kept = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' };
    let stem: String = last.strip_suffix(".nix").unwrap_or(last).chars().map(kept).take(100).collect();
    let stem = stem.trim_start_matches(['.', '-']);
    if stem.is_empty() { "module".to_owned() } else { stem.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_safe_and_none_is_taken_twice() {
        let modules = |names: &[&str]| {
            names
                .iter()
                .map(|name| NixModule { name: (*name).into(), text: "{ }".into(), path: None })
                .collect::<Vec<_>>()
        };
        let names = file_names(&modules(&["base.nix", "lib/base.nix", "../../etc", "${x}.nix", "", "..", "BASE.nix"]));
        let expected = ["base.nix", "base-2.nix", "etc.nix", "x-.nix", "module.nix", "module-2.nix", "BASE-3.nix"];
        // "${x}" becomes "--x-", and the leading dashes are removed.
        assert_eq!(names, expected);
    }
}
