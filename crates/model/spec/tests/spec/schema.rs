//! Checks that the committed schema matches the code.

use std::path::Path;

#[test]
fn the_schema_of_a_spec_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/spec.schema.json");
    let made = format!("{}\n", serde_json::to_string_pretty(&icefield_spec::json_schema()).unwrap());
    if std::env::var_os("UPDATE_SCHEMAS").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &made).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == made,
        "docs/spec.schema.json is not what the code makes; update it with: UPDATE_SCHEMAS=1 ./test schema::"
    );
}
