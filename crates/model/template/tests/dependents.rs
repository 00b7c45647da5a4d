//! Servers and agents cannot evaluate tenant input in their own process, because they link no interpreter.

use std::process::Command;

/// Returns the interpreters among the direct and indirect dependencies of a package.
fn interpreters(package: &str) -> Vec<&'static str> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--edges=normal", "--prefix=none", "--package", package]);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    ["minijinja", "starlark"].into_iter().filter(|name| tree.contains(&format!("\n{name} v"))).collect()
}

#[test]
fn servers_and_agents_link_no_interpreter() {
    assert_eq!(interpreters("icefield-lang"), ["minijinja", "starlark"]);
    for package in ["icefield-server", "icefield-agent"] {
        assert_eq!(interpreters(package), [""; 0], "{package}");
    }
}
