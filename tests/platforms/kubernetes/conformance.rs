//! The comparison of the same systems on Icefield's own cluster and on Kubernetes, which is a table of docs/platforms.md.

use std::fs;
use std::path::Path;

/// The name of each workload, and its observed behaviour.
pub(super) type Observations = Vec<(&'static str, String)>;

/// Compares the observations with the table that follows the comment `name`. With `UPDATE_SCHEMAS`, writes that table.
pub(super) fn check_table(name: &str, own: &Observations, kubernetes: &Observations) {
    let mut table = String::from("| system | on Icefield | on Kubernetes |\n|---|---|---|\n");
    for ((system, own), (_, other)) in own.iter().zip(kubernetes) {
        table += &format!(
            "| {system} | {own} | {} |\n",
            if own == other { "the same".into() } else { format!("**{other}**") }
        );
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/platforms.md");
    // Another test may be writing its own table.
    let lock = fs::File::open(&path).unwrap();
    lock.lock().unwrap();
    let document = fs::read_to_string(&path).unwrap();
    let mark = format!("<!-- written by tests/platforms/kubernetes/{name}.rs -->\n");
    let (before, rest) = document.split_once(&mark).unwrap();
    let listed: String = rest.split_inclusive('\n').take_while(|line| line.starts_with('|')).collect();
    if std::env::var_os("UPDATE_SCHEMAS").is_some() {
        return fs::write(&path, format!("{before}{mark}{table}{}", &rest[listed.len()..])).unwrap();
    }
    assert!(listed == table, "docs/platforms.md says:\n{listed}\nbut this was seen:\n{table}");
}
