use crate::{Name, Revision};

/// The maximum length of the readable part of a key.
const MAX_SLUG_LEN: usize = 44;

/// Returns the key of a volume that the build adds for a relative path: `image-var-lib-mysql` for `image-` and `var/lib/mysql`. A hash tells
/// apart the paths that a name cannot spell. Existing data is found by this key, so it must never change.
pub fn volume_key(prefix: &'static str, path: &str) -> Name {
    let lowercase = path.to_ascii_lowercase();
    let words: Vec<&str> =
        lowercase.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let slug = words.join("-");
    let key = if slug.is_empty() {
        format!("{prefix}{:.8}", Revision::of(path).to_string())
    } else if words.join("/") == path && slug.len() <= MAX_SLUG_LEN {
        format!("{prefix}{slug}")
    } else {
        format!("{prefix}{slug:.MAX_SLUG_LEN$}-{:.8}", Revision::of(path).to_string())
    };
    Name::new(&key).expect("it is short, and has only letters, digits and inner hyphens")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn different_paths_have_different_keys() {
        assert_eq!(volume_key("image-", "var/lib/mysql"), "image-var-lib-mysql");
        let paths = ["a/b", "a-b", "a_b", "A/b", ".", "ü", "", &"x/".repeat(90), &"x/".repeat(91)];
        assert_eq!(BTreeSet::from(paths.map(|path| volume_key("image-", path))).len(), paths.len());
    }
}
