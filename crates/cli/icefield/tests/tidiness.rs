//! Checks of the source code that neither the compiler nor Clippy makes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Words that no documentation begins with. "The size in bytes" says more than "How large it is".
const QUESTIONS: [&str; 8] = ["What", "Whether", "Who", "How", "When", "Where", "Which", "Why"];

/// A Rust file of the repository.
struct Source {
    /// The path from the root of the repository.
    path: String,
    text: String,
}

/// Returns all Rust files of the repository.
fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize().unwrap();
    let mut sources = Vec::new();
    let mut directories: Vec<PathBuf> =
        ["addons", "crates", "testing", "tests"].map(|directory| root.join(directory)).into();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                sources.push(Source { path: path.strip_prefix(&root).unwrap().display().to_string(), text });
            }
        }
    }
    assert!(sources.len() > 500, "there are only {} files", sources.len());
    sources
}

#[test]
fn documentation_begins_with_no_question() {
    let mut questions = Vec::new();
    for source in sources() {
        let mut before = None;
        for (number, line) in (1..).zip(source.text.lines()) {
            let text = line.trim_start();
            let text = text.strip_prefix("///").or_else(|| text.strip_prefix("//!"));
            let first = text.and_then(|text| text.split_whitespace().next());
            if before.is_none() && first.is_some_and(|word| QUESTIONS.contains(&word)) {
                questions.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
            before = text;
        }
    }
    assert!(
        questions.is_empty(),
        "begin these comments with a verb or with the name of the thing:\n{}",
        questions.join("\n")
    );
}

#[test]
fn no_two_types_of_a_crate_have_one_name() {
    let mut types: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for source in sources() {
        let Some((directory, _)) = source.path.split_once("/src/") else { continue };
        for (number, line) in (1..).zip(source.text.lines()) {
            if let Some(name) = declared_type(line) {
                let places = types.entry((directory.to_owned(), name.to_owned())).or_default();
                places.push(format!("{}:{number}: {name}", source.path));
            }
        }
    }
    assert!(types.len() > 300, "there are only {} types", types.len());
    let twice: Vec<String> = types.into_values().filter(|places| places.len() > 1).flatten().collect();
    assert!(twice.is_empty(), "give these types different names:\n{}", twice.join("\n"));
}

fn cargo(arguments: &str) -> String {
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo.args(arguments.split(' ')).current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn metadata() -> Value {
    serde_json::from_str(&cargo("metadata --format-version=1 --no-deps --offline")).unwrap()
}

#[test]
fn subsystems_depend_only_on_lower_layers() {
    /// The directories in `crates/`, from the bottom. ARCHITECTURE.md draws them.
    const LAYERS: [&[&str]; 8] = [
        &["os"],
        &["model"],
        &["scheduler", "common"],
        &["network"],
        &["delivery"],
        &["control", "node"],
        &["machines"],
        &["cli"],
    ];
    let metadata = metadata();
    let crates = Path::new(metadata["workspace_root"].as_str().unwrap()).join("crates");
    let subsystem =
        |path: &Value| Some(Path::new(path.as_str()?).strip_prefix(&crates).ok()?.iter().next()?.to_str()?.to_owned());
    let layer = |name: &str| LAYERS.iter().position(|layer| layer.contains(&name)).expect("a subsystem has a layer");
    let mut checked = 0;
    for package in metadata["packages"].as_array().unwrap() {
        let Some(own) = subsystem(&package["manifest_path"]) else { continue };
        // Tests may use anything.
        for dependency in
            package["dependencies"].as_array().unwrap().iter().filter(|dependency| dependency["kind"] != "dev")
        {
            let Some(other) = subsystem(&dependency["path"]).filter(|other| *other != own) else { continue };
            assert!(
                layer(&other) < layer(&own),
                "{} in {own}/ depends on {} in {other}/",
                package["name"],
                dependency["name"]
            );
            checked += 1;
        }
    }
    assert!(checked > 50, "there are only {checked} dependencies");
}

#[test]
fn addons_build_neither_the_server_nor_the_agent() {
    let daemons = |package: &str| {
        let tree = cargo(&format!("tree --locked --edges=normal --prefix=none --package={package}"));
        ["server", "agent"].map(|daemon| tree.contains(&format!("\nicefield-{daemon} v")))
    };
    assert_eq!(daemons("icefield"), [true; 2]);
    for addon in ["icefield-kubernetes", "icefield-nomad", "icefield-quantum"] {
        assert_eq!(daemons(addon), [false; 2], "{addon}");
    }
}

#[test]
fn no_core_crate_depends_on_an_addon() {
    let metadata = metadata();
    let root = Path::new(metadata["workspace_root"].as_str().unwrap());
    let is_in =
        |directory, path: &Value| path.as_str().is_some_and(|path| Path::new(path).starts_with(root.join(directory)));
    let packages = metadata["packages"].as_array().unwrap().iter();
    let core: Vec<&Value> = packages.filter(|package| is_in("crates", &package["manifest_path"])).collect();
    assert!(!core.is_empty());
    for package in core {
        // These include the dependencies of tests and build scripts.
        for dependency in package["dependencies"].as_array().unwrap() {
            let name = dependency["name"].as_str().unwrap();
            let is_for_addons =
                is_in("addons", &dependency["path"]) || ["k8s-openapi", "kube", "prism-q"].contains(&name);
            assert!(!is_for_addons, "{} depends on {name}", package["name"]);
        }
    }
}

/// Returns the name of the type that a line declares at the top level of a file.
fn declared_type(line: &str) -> Option<&str> {
    let declared = match line.strip_prefix("pub(") {
        Some(rest) => rest.split_once(") ")?.1,
        None => line.strip_prefix("pub ").unwrap_or(line),
    };
    let name = ["struct ", "enum ", "trait ", "type ", "union "].iter().find_map(|kind| declared.strip_prefix(kind))?;
    name.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()
}
