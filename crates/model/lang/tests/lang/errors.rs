//! Tests the messages for typical errors. Each file in `errors/` has its snapshot beside it.

use std::path::Path;

use crate::common::{rendered, run};

#[test]
fn each_error_is_explained() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/errors");
    let mut files: Vec<_> = std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "star"));
    files.sort();
    assert!(files.len() >= 35, "only {} files", files.len());

    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path(&directory);
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    for path in files {
        let text = std::fs::read_to_string(&path).unwrap();
        let vars: Vec<(&str, &str)> =
            text.lines().filter_map(|line| line.strip_prefix("# given: ")?.split_once('=')).collect();
        // The worker has a large stack, too: without optimisation, the deepest recursion needs more than a test's.
        let thread = std::thread::Builder::new().stack_size(64 << 20);
        let evaluation =
            std::thread::scope(|scope| thread.spawn_scoped(scope, || run(&text, &vars)).unwrap().join().unwrap());
        let name = path.file_stem().unwrap().to_str().unwrap();
        settings.bind(|| insta::assert_snapshot!(name, rendered(&evaluation)));
    }
}
