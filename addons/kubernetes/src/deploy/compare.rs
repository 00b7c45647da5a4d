use std::collections::BTreeSet;

use serde_json::Value;

use crate::manifests::{Object, keys};

/// Server-managed fields, which diffs ignore.
const IGNORED_FIELDS: [&str; 5] = ["status", "managedFields", "resourceVersion", "generation", keys::ROLLOUT];

/// Returns the paths of the fields in which two objects differ. Values are omitted because they may be secret.
pub(super) fn changed_fields(old: &Object, new: &Object) -> Vec<String> {
    let mut fields = BTreeSet::new();
    compare(&old.0, &new.0, &[], &mut fields);
    let has_reason = fields.iter().any(|field| !field.ends_with(keys::REVISION));
    fields.into_iter().filter(|field| !has_reason || !field.ends_with(keys::REVISION)).collect()
}

fn compare(old: &Value, new: &Value, path: &[&str], fields: &mut BTreeSet<String>) {
    let is_ignored = |key: &str| IGNORED_FIELDS.contains(&key) && matches!(path, [] | ["metadata", ..]);
    let name = |item: &Value| item["name"].as_str().map(str::to_owned);
    match (old, new) {
        _ if old == new => {}
        (Value::Object(_) | Value::Null, Value::Object(_) | Value::Null) => {
            let keys: BTreeSet<&String> =
                [old, new].into_iter().filter_map(Value::as_object).flat_map(|map| map.keys()).collect();
            for key in keys.into_iter().filter(|key| !is_ignored(key)) {
                compare(&old[key], &new[key], &[path, &[key]].concat(), fields);
            }
        }
        (Value::Array(old), Value::Array(new))
            if old.iter().map(name).eq(new.iter().map(name)) && old.iter().all(|item| name(item).is_some()) =>
        {
            for (old, new) in old.iter().zip(new) {
                compare(old, new, &[path, &[old["name"].as_str().unwrap_or_default()]].concat(), fields);
            }
        }
        _ => {
            let words =
                path.iter().filter(|word| !["spec", "template", "metadata", "containers", "value"].contains(word));
            fields.insert(words.copied().collect::<Vec<_>>().join("."));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_declared_fields_count_and_are_named() {
        let object = |title: &str, version: &str| {
            let containers = json!([{ "name": "web", "env": [{ "name": "TITLE", "value": title }] }]);
            let metadata = json!({ "resourceVersion": version, "annotations": { keys::ROLLOUT: version } });
            Object(json!({ "metadata": metadata, "spec": { "containers": containers }, "status": version }))
        };
        assert_eq!(changed_fields(&object("a", "1"), &object("a", "2")), [""; 0]);
        assert_eq!(changed_fields(&object("a", "1"), &object("b", "2")), ["web.env.TITLE"]);
    }
}
