//! Chooses the tag of a language's image.

use std::cmp::Ordering;

use super::Project;
use crate::propose::ProposeError;

/// Returns the version in the first of `files` that exists, or in the line for one of `tools` in `.tool-versions`.
pub(super) fn pinned(project: &Project<'_>, files: &[&str], tools: &[&str]) -> Result<Option<String>, ProposeError> {
    let first_word = |text: &str| {
        text.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace).next().map(str::to_owned)
    };
    let of_tool = |line: &str| {
        let (tool, versions) = line.split_once([' ', '\t'])?;
        first_word(versions).filter(|_| tools.contains(&tool))
    };
    let found = files.iter().find_map(|file| Some((*file, first_word(&project.text(file))?)));
    let found = found.or_else(|| Some((".tool-versions", project.text(".tool-versions").lines().find_map(of_tool)?)));
    let Some((file, written)) = found else { return Ok(None) };
    let is_number = |text: &&str| text.split('.').all(|part| part.parse::<u16>().is_ok());
    let tag = match written.strip_prefix("lts/") {
        Some("*") => Some("lts"),
        Some(name) => Some(name).filter(|name| name.bytes().all(|byte| byte.is_ascii_lowercase())),
        None if ["node", "latest", "stable"].contains(&written.as_str()) => return Ok(None),
        None => {
            Some(written.trim_start_matches("python-").trim_start_matches('v').trim_end_matches(".x")).filter(is_number)
        }
    };
    let unknown = || ProposeError::new(format!("{file} names a version without an official image; add a Dockerfile"));
    tag.map(|tag| Some(tag.to_owned())).ok_or_else(unknown)
}

/// Returns the first of the release lines `candidates`, such as `22` or `3.13`, that has a version in `range`; else the very first. The
/// range is in the syntax of npm, Poetry or PEP 440.
pub(super) fn allowed<'a>(range: &str, candidates: &[&'a str]) -> &'a str {
    let is_allowed =
        |candidate: &&&str| range.split("||").any(|alternative| satisfies(&numbers(candidate), alternative));
    candidates.iter().find(is_allowed).unwrap_or(&candidates[0])
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// True if a release line meets all comparisons in `range`.
fn satisfies(line: &[u32], range: &str) -> bool {
    let mut operator = "";
    range.split([' ', ',']).filter(|word| !word.is_empty()).all(|word| {
        let version = word.trim_start_matches(['<', '>', '=', '~', '^', '!']);
        if version.len() < word.len() {
            operator = &word[..word.len() - version.len()];
        }
        if version.is_empty() {
            return true;
        }
        let version = numbers(version.trim_start_matches('v'));
        let (compared, rest) = version.split_at(version.len().min(line.len()));
        let order = line[..compared.len()].cmp(compared);
        let is_compatible = order.is_ge() && line.first() == version.first();
        match (std::mem::take(&mut operator), order) {
            (">=", _) => order.is_ge(),
            ("<=", _) => order.is_le(),
            (">" | "!=", Ordering::Equal) => !rest.is_empty(),
            ("<", Ordering::Equal) => rest.iter().any(|part| *part > 0),
            (">", _) => order.is_gt(),
            ("<", _) => order.is_lt(),
            ("!=", _) => true,
            ("^", _) => is_compatible,
            ("~=", _) if rest.is_empty() => is_compatible,
            _ => order.is_eq(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::allowed;

    #[test]
    fn ranges_of_npm_and_python_choose_the_preferred_release_line() {
        for (range, expected) in
            [("", "24"), (">=18", "24"), ("20.x", "20"), ("^18.17.0 || ^20.3.0", "20"), (">= 18 < 22.0.0", "20")]
        {
            assert_eq!(allowed(range, &["24", "22", "20", "18"]), expected, "{range}");
        }
        for (range, expected) in
            [("^3.9", "3.13"), (">=3.9,<3.12", "3.11"), ("~=3.11.2", "3.11"), ("==3.12.*", "3.12"), (">=3.14", "3.14")]
        {
            assert_eq!(allowed(range, &["3.13", "3.12", "3.11", "3.14"]), expected, "{range}");
        }
    }
}
