//! Data from development builds before the first release is refused, and left untouched.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::common::{TestEnvironment, example};

/// Returns the permissions, modification time and content of `path` and of everything below it.
fn contents(path: &Path) -> BTreeMap<PathBuf, (Permissions, SystemTime, Vec<u8>)> {
    let metadata = fs::metadata(path).unwrap();
    let mut found = BTreeMap::new();
    let mut bytes = Vec::new();
    if metadata.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            found.extend(contents(&entry.unwrap().path()));
        }
    } else {
        bytes = fs::read(path).unwrap();
    }
    found.insert(path.into(), (metadata.permissions(), metadata.modified().unwrap(), bytes));
    found
}

/// Asserts that a command refuses a `--data` directory with `files`, and changes nothing in or beside it.
fn assert_refused(files: &[(&str, &str)], arguments: &[&str]) {
    let environment = TestEnvironment::new();
    let parent = environment.path("old");
    let data = parent.join("data");
    for (name, content) in files {
        let path = data.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    // A successful start would open the directory to the users of services.
    fs::set_permissions(&data, Permissions::from_mode(0o700)).unwrap();
    let before = contents(&parent);
    let outcome = environment.run([arguments, &["--data", data.to_str().unwrap()]].concat());
    assert_eq!(outcome.code, Some(1), "{arguments:?}: {outcome:#?}");
    for expected in ["before the first release", "move the directory away"] {
        assert!(outcome.stderr.contains(expected), "{arguments:?}: {outcome:#?}");
    }
    assert_eq!(contents(&parent), before, "{arguments:?}");
}

#[test]
fn an_old_server_directory_is_refused_and_left_untouched() {
    for format in [1, 3] {
        let label = format!(r#"{{"format": {format}, "server": "s1", "number": 1, "group": "g", "founders": ["s1"]}}"#);
        let files = [("server.json", label.as_str()), ("log-00000001", "a torn write")];
        assert_refused(&files, &["server", "--name", "s1", "--listen", "127.0.0.1:0"]);
        assert_refused(&files, &["server", "--name", "s1", "--listen", "127.0.0.1:0", "--new-cluster"]);
        assert_refused(&files, &["cluster", "recover", "--listen", "127.0.0.1:7700", "--yes"]);
    }
}

#[test]
fn an_old_agent_directory_is_refused_and_left_untouched() {
    let files = [("agent.lock", ""), ("volumes/.removed/1-db-0/data/rows", "a start would delete this")];
    assert_refused(&files, &["agent", "--node", "n1", "--address", "127.0.0.1", "--server", "https://127.0.0.1:1"]);
    assert_refused(&files, &["machine", "join", "--no-setup"]);
}

#[test]
fn an_old_dev_cluster_is_refused_and_left_untouched() {
    let hello = example("hello");
    for old in [("servers/s1/server.json", r#"{"format": 3}"#), ("nodes/n1/agent.lock", "")] {
        let files = [old, ("dev.log", "a start would truncate this")];
        assert_refused(&files, &["dev", hello.to_str().unwrap()]);
        assert_refused(&files, &["dev", hello.to_str().unwrap(), "--detach"]);
    }
}
