//! The merge rules of override files and `extends`, on trees in the long syntax.

use std::collections::BTreeMap;

use crate::yaml::Yaml;

/// Merges `over` into `base`. `path` is the location of both, such as `["services", "web"]`.
pub(super) fn merge(base: &mut Yaml, over: Yaml, path: &[&str]) {
    let key = if let ["services", _, key @ ..] = path { key } else { &[] };
    // Here even a null replaces the earlier value.
    if matches!(
        key,
        ["command" | "entrypoint"]
            | ["healthcheck", "test"]
            | ["environment" | "ulimits" | "x-icefield", _]
            | ["build", "args", _]
    ) {
        *base = over;
        return;
    }
    match (base, over) {
        (_, Yaml::Null) => {}
        (Yaml::Map(entries), Yaml::Map(others)) => {
            let mut merged: BTreeMap<String, Yaml> = entries.drain(..).collect();
            for (name, value) in others {
                merge(merged.entry(name.clone()).or_default(), value, &[path, &[name.as_str()]].concat());
            }
            entries.extend(merged);
        }
        (Yaml::List(items), Yaml::List(others)) => items.extend(others),
        (base, over) => *base = over,
    }
}

/// Keeps only the last of a service's mounts at each target, and of its equal ports.
pub(super) fn remove_duplicates(service: &mut Yaml) {
    for (key, fields) in [
        ("volumes", &["target"][..]),
        ("secrets", &["target"]),
        ("configs", &["target"]),
        ("devices", &["target"]),
        ("env_file", &["path"]),
        ("ports", &["host_ip", "published", "target", "protocol"]),
    ] {
        let Some(Yaml::List(items)) = service.get_mut(key) else { continue };
        let mut positions = BTreeMap::new();
        for item in std::mem::take(items) {
            let identity: Vec<String> = fields.iter().map(|field| item.at(field).as_text().to_owned()).collect();
            let position = *positions.entry(identity).or_insert(items.len());
            if position == items.len() {
                items.push(item);
            } else {
                items[position] = item;
            }
        }
    }
}
