//! Checks of what comes with the program: the examples, and the links between the documents.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// Returns a path in the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

/// Runs `icefield` without a cluster and without the settings of the user who runs the test.
fn icefield(arguments: &[&str], file: &Path) -> Output {
    let home = tempfile::tempdir().unwrap();
    Command::new(env!("CARGO_BIN_EXE_icefield"))
        .args(arguments)
        .arg(file)
        .env("ICEFIELD_HOME", home.path())
        .env_remove("ICEFIELD_SERVER")
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

#[test]
fn every_example_can_be_checked_and_planned() {
    let mut count = 0;
    for entry in fs::read_dir(repository("examples")).unwrap() {
        let example = entry.unwrap().path();
        // A flake is deployed by a push, which tests/platforms does.
        if example.ends_with("flake") {
            continue;
        }
        let checked = icefield(&["check"], &example);
        assert_eq!(checked.status.code(), Some(0), "{}: {checked:?}", example.display());
        // 2 says that there are changes, and 1 that something is unschedulable.
        let planned = icefield(&["plan", "--offline"], &example);
        assert_eq!(planned.status.code(), Some(2), "{}: {planned:?}", example.display());
        count += 1;
    }
    assert!(count >= 8, "there are {count} examples");
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut links = 0;
    let mut broken = Vec::new();
    for page in [pages("docs"), pages("")].concat() {
        for link in links_of(&prose(&page)) {
            links += 1;
            let (file, heading) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let target = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let is_there = target.exists() && (heading.is_empty() || anchors(&prose(&target)).contains(heading));
            if !is_there {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(links > 100, "there are only {links} links");
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn the_site_has_every_page() {
    let listed = links_of(&prose(&repository("docs/SUMMARY.md")));
    for page in pages("docs").iter().filter(|page| !page.ends_with("SUMMARY.md")) {
        assert!(listed.iter().any(|link| page.ends_with(link)), "add {} to docs/SUMMARY.md", page.display());
    }
}

/// Returns the Markdown files in a directory of the repository, without those in directories below.
fn pages(directory: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(repository(directory)).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "md")).collect()
}

/// Returns the lines of a page that are not in code blocks.
fn prose(page: &Path) -> Vec<String> {
    let mut is_code = false;
    let mut lines = Vec::new();
    for line in fs::read_to_string(page).unwrap().lines() {
        if line.starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push(line.to_owned());
        }
    }
    lines
}

/// Returns the targets of the links to other files and headings.
fn links_of(lines: &[String]) -> Vec<String> {
    let text = lines.join("\n");
    // Every second part is code.
    let text: String = text.split('`').step_by(2).collect();
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).filter(|target| !target.contains(':')).collect()
}

/// Returns the names by which links refer to the headings: in lower case, with dashes for spaces, and without other signs.
fn anchors(lines: &[String]) -> BTreeSet<String> {
    let headings = lines.iter().filter(|line| line.starts_with('#'));
    let anchor = |line: &String| {
        let kept = line
            .trim_start_matches('#')
            .trim()
            .chars()
            .filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    headings.map(anchor).collect()
}
