//! The differences between two specs, field by field.
//!
//! They are read from the canonical JSON, so that no field can be forgotten. It contains no values of secrets, only the
//! numbers of their versions.

use icefield_api::FieldChange;
use icefield_spec::{BackupPolicy, StorePath};
use serde::Serialize;
use serde_json::{Map, Value};

/// The maximum number of changed fields reported per object.
const MAX_FIELDS: usize = 100;
/// The maximum number of characters that are shown of a value.
const MAX_WIDTH: usize = 60;
/// The maximum number of characters that are shown before the first difference of a long value.
const CONTEXT_CHARS: usize = 20;
/// The maximum number of changed lines shown for a string.
const MAX_LINES: usize = 12;
/// JSON keys that are omitted from field paths, because they mean nothing to users.
const OMITTED_KEYS: [&str; 10] =
    ["unit", "gateway", "machine", "rules", "content", "text", "command", "probe", "fixed", "in"];

/// Returns the fields that differ from `old` to `new`.
pub(super) fn fields(old: &impl Serialize, new: &impl Serialize) -> Vec<FieldChange> {
    let mut found = Vec::new();
    if let (Ok(old), Ok(new)) = (serde_json::to_value(old), serde_json::to_value(new)) {
        walk(&mut found, "", Some(&as_written(old)), Some(&as_written(new)));
    }
    found
}

/// Rewrites the fields that a spec stores differently from the user's file.
fn as_written(mut declared: Value) -> Value {
    if let Some(autoscale) = declared.get_mut("autoscale")
        && !autoscale["idle"].is_null()
    {
        // The stored minimum is that of the service while it is awake.
        autoscale["min"] = 0.into();
    }
    // Only a namespace that no file declares has a team.
    if let Some(fields) = declared.as_object_mut()
        && let Some(Value::String(team)) = fields.get("team").cloned()
    {
        fields.remove("team");
        fields.insert("implicit".into(), format!("created by deploying {team}").into());
    }
    with_auto(declared)
}

/// Writes the sizes of a service that the cluster chooses as they are in its file. The bare amount is only the one to begin with.
fn with_auto(mut declared: Value) -> Value {
    let Some(unit) = declared.get_mut("unit").and_then(Value::as_object_mut) else { return declared };
    let auto = unit.remove("autosize").unwrap_or_default();
    for resource in ["cpu", "memory"] {
        let (Some(bounds), Some(start)) = (auto.get(resource), unit.get_mut(resource)) else { continue };
        let mode = if bounds.get("recommend").is_some() { ", recommend" } else { "" };
        let [min, max, day, first] = [&bounds["min"], &bounds["max"], &auto["day"], &*start].map(text);
        *start = format!("auto({min} to {max}, start {first}, day {day}{mode})").into();
    }
    declared
}

fn walk(found: &mut Vec<FieldChange>, path: &str, old: Option<&Value>, new: Option<&Value>) {
    if old == new || found.len() >= MAX_FIELDS {
        return;
    }
    // Most fields of a backup policy that is added or removed are defaults, which the user never wrote.
    if let Some(summary) = old.xor(new).and_then(|policy| backup_summary(path, policy)) {
        let [old, new] = [old, new].map(|side| side.map(|_| summary.clone()));
        found.push(FieldChange { field: path.into(), old, new, lines: Vec::new() });
        return;
    }
    match (old, new) {
        (Some(Value::Object(_)) | None, Some(Value::Object(_)) | None) => {
            let none = Map::new();
            let entries = |value: Option<&Value>| value.and_then(Value::as_object).cloned().unwrap_or_default();
            let old_entries = entries(old);
            let new_entries = entries(new);
            if old_entries == none && new_entries == none {
                found.push(change(path, old, new));
            }
            let added = new_entries.keys().filter(|key| !old_entries.contains_key(*key));
            // Another digest says that the layers of an image are others.
            let is_other_image = path.ends_with(".stored") && old_entries.get("digest") != new_entries.get("digest");
            for key in old_entries.keys().chain(added).filter(|key| !is_other_image || *key != "systems") {
                walk(found, &join(path, key), old_entries.get(key), new_entries.get(key));
            }
        }
        // A command is shown as a whole; other lists are compared entry by entry.
        (Some(Value::Array(_)) | None, Some(Value::Array(_)) | None) if path != "run" => {
            let entries = |value: Option<&Value>| value.and_then(Value::as_array).cloned().unwrap_or_default();
            let old_entries = entries(old);
            let new_entries = entries(new);
            let gone: Vec<&Value> = old_entries.iter().filter(|entry| !new_entries.contains(entry)).collect();
            let added: Vec<&Value> = new_entries.iter().filter(|entry| !old_entries.contains(entry)).collect();
            // An entry mostly replaces the one in its place, so long ones are cut where these two differ.
            let same = |at: usize| match (gone.get(at), added.get(at)) {
                (Some(old), Some(new)) => common_prefix_len(&text(old), &text(new)),
                _ => 0,
            };
            for (at, entry) in gone.iter().enumerate() {
                found.push(change_after(same(at), path, Some(entry), None));
            }
            for (at, entry) in added.iter().enumerate() {
                found.push(change_after(same(at), path, None, Some(entry)));
            }
            if gone.is_empty() && added.is_empty() {
                found.push(change(path, old, new));
            }
        }
        _ => found.push(change(path, old, new)),
    }
}

/// Describes `value` in one line if `path` is that of a backup policy.
fn backup_summary(path: &str, value: &Value) -> Option<String> {
    if path != "backup" && path.strip_prefix("backups.").is_none_or(|key| key.contains('.')) {
        return None;
    }
    let BackupPolicy { schedule, target, .. } = serde_json::from_value(value.clone()).ok()?;
    let target = target.map(|target| format!(" to {target}")).unwrap_or_default();
    Some(format!("at {:?} {}{target}", schedule.cron, schedule.timezone))
}

fn join(path: &str, key: &str) -> String {
    match (path, OMITTED_KEYS.contains(&key)) {
        (_, true) => path.to_owned(),
        ("", false) => key.to_owned(),
        (_, false) => format!("{path}.{key}"),
    }
}

fn change(path: &str, old: Option<&Value>, new: Option<&Value>) -> FieldChange {
    let same = match (old, new) {
        (Some(old), Some(new)) => common_prefix_len(&text(old), &text(new)),
        _ => 0,
    };
    change_after(same, path, old, new)
}

/// Returns the change of a field whose value stays the same in its first `same` characters.
fn change_after(same: usize, path: &str, old: Option<&Value>, new: Option<&Value>) -> FieldChange {
    let version = |text: String| if path.starts_with("secrets.") { format!("version {text}") } else { text };
    let old = old.map(text).map(version);
    let new = new.map(text).map(version);
    let is_long = |text: &Option<String>| text.as_ref().is_some_and(|text| text.trim_end().contains('\n'));
    if is_long(&old) || is_long(&new) {
        let lines = match (&old, &new) {
            (Some(old), Some(new)) => changed_lines(old, new),
            _ => Vec::new(),
        };
        let size = |text: String| match text.lines().count() {
            1 => "1 line".to_owned(),
            lines => format!("{lines} lines"),
        };
        return FieldChange { field: path.into(), old: old.map(size), new: new.map(size), lines };
    }
    let cut = |text: String| cut(&text, same);
    FieldChange { field: path.into(), old: old.map(cut), new: new.map(cut), lines: Vec::new() }
}

/// Returns a value as text, on one line unless the value itself has several.
fn text(value: &Value) -> String {
    let all = |parts: Vec<String>, between: &str| parts.join(between);
    match value {
        // The whole hash of a package would say no more than its beginning.
        Value::String(text) => {
            let package = StorePath::new(text).ok().filter(StorePath::is_package);
            package.map_or_else(|| text.clone(), |path| path.short())
        }
        Value::Array(entries) => all(entries.iter().map(text).collect(), " "),
        Value::Object(entries) => {
            let entry = |(key, value): (&String, &Value)| match text(value) {
                value if OMITTED_KEYS.contains(&key.as_str()) => value,
                value => format!("{key} {value}"),
            };
            all(entries.iter().map(entry).collect(), ", ")
        }
        other => other.to_string(),
    }
}

/// Returns the length of the common prefix of two strings, in characters.
fn common_prefix_len(old: &str, new: &str) -> usize {
    old.chars().zip(new.chars()).take_while(|(old, new)| old == new).count()
}

/// Truncates a long string around its first difference, at character `same`.
fn cut(text: &str, same: usize) -> String {
    let length = text.chars().count();
    if length <= MAX_WIDTH {
        return text.to_owned();
    }
    let start = same.saturating_sub(CONTEXT_CHARS).min(length - MAX_WIDTH);
    let part: String = text.chars().skip(start).take(MAX_WIDTH).collect();
    let before = if start > 0 { "…" } else { "" };
    let after = if start + MAX_WIDTH < length { "…" } else { "" };
    format!("{before}{part}{after}")
}

/// Returns the lines from the first to the last that differ, old ones with `-` and new ones with `+`.
fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let old: Vec<&str> = old.lines().collect();
    let new: Vec<&str> = new.lines().collect();
    let start = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let old = &old[start..];
    let new = &new[start..];
    let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let old = &old[..old.len() - end];
    let new = &new[..new.len() - end];
    // A long line is cut where it differs from the one in its place.
    let signed = |sign: &str, lines: &[&str], others: &[&str]| -> Vec<String> {
        let same = |at: usize, line: &str| others.get(at).map_or(0, |other| common_prefix_len(line, other));
        lines.iter().enumerate().map(|(at, line)| format!("{sign} {}", cut(line, same(at, line)))).collect()
    };
    let removed = signed("-", old, new);
    let added = signed("+", new, old);
    let mut lines: Vec<String> = removed.iter().take(MAX_LINES / 2).cloned().collect();
    lines.extend(added.iter().take(MAX_LINES - lines.len()).cloned());
    match removed.len() + added.len() - lines.len() {
        0 => {}
        more => lines.push(format!("… and {more} more")),
    }
    lines
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Autoscale, Dependency, Quota, SecretVersion, Service, Spread};

    use super::*;
    use crate::state::sample::{name, service};

    fn old_and_new(change: impl FnOnce(&mut Service)) -> [String; 2] {
        let old = service("a", 2);
        let mut new = service("a", 2);
        change(&mut new);
        let old_and_new = |old, new| fields(old, new).iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        [old_and_new(&old, &new), old_and_new(&new, &old)]
    }

    #[test]
    fn shows_old_and_new_values_by_entry() {
        assert_eq!(old_and_new(|_| {}), ["", ""]);
        assert_eq!(old_and_new(|service| service.replicas = 3)[0], "replicas 2 → 3");
        assert_eq!(old_and_new(|service| service.unit = crate::state::sample::unit("b"))[0], "run serve a → serve b");
        let env = old_and_new(|service| drop(service.unit.env.insert("LOG_LEVEL".into(), "debug".into())));
        assert_eq!(env, ["+ env.LOG_LEVEL debug", "- env.LOG_LEVEL debug"]);
        let after = old_and_new(|service| service.after.push(Dependency::Service(name("db"))));
        assert_eq!(after[0], "+ after db");
        let spread = old_and_new(|service| service.rules.spread.push(Spread::over("zone")));
        assert_eq!(spread[0], "+ spread label zone");
        let secret = old_and_new(|service| service.unit.secrets.extend([(name("password"), SecretVersion::new(4))]));
        assert_eq!(secret[0], "+ secrets.password version 4");
        let backup = old_and_new(|service| service.backups.extend([(name("data"), Some(BackupPolicy::default()))]));
        assert_eq!(backup, [r#"+ backups.data at "0 3 * * *" UTC"#, r#"- backups.data at "0 3 * * *" UTC"#]);
    }

    #[test]
    fn long_values_are_cut_around_their_difference() {
        let long = |end: &str| format!("{}{end}{}", "a".repeat(200), "b".repeat(200));
        let [old, new] = ["X", "Y"].map(|end| Value::from(long(end)));
        let change = change("env.LONG", Some(&old), Some(&new));
        let old = change.old.unwrap();
        let new = change.new.unwrap();
        assert_eq!(
            (old.chars().count(), old.find('X').is_some(), new.find('Y').is_some()),
            (MAX_WIDTH + 2, true, true)
        );
        let lines = changed_lines(&format!("a\n{}\nb", long("X")), &format!("a\n{}\nb", long("Y")));
        assert!(lines.len() == 2 && lines[0].contains('X') && lines[1].contains('Y'), "{lines:?}");
        let [old, new] = ["X", "Y"].map(|end| Value::from(vec![long(end)]));
        let mut entries = Vec::new();
        walk(&mut entries, "list", Some(&old), Some(&new));
        let entries: Vec<String> = entries.iter().map(ToString::to_string).collect();
        assert!(entries.len() == 2 && entries[0].contains('X') && entries[1].contains('Y'), "{entries:?}");
    }

    #[test]
    fn another_image_is_one_line() {
        let image =
            |id: &str| serde_json::json!({"run": {"stored": {"digest": id, "systems": {"x": {"layers": [id]}}}}});
        let changes: Vec<String> = fields(&image("a"), &image("b")).iter().map(ToString::to_string).collect();
        assert_eq!(changes, ["run.stored.digest a → b"]);
    }

    #[test]
    fn multiline_strings_show_only_changed_lines() {
        let file = |port: u32| Value::from(format!("server {{\n  listen {port};\n  root /srv;\n}}\n"));
        let change = change("files.nginx.conf", Some(&file(80)), Some(&file(81)));
        assert_eq!(change.lines, ["-   listen 80;", "+   listen 81;"]);
        assert_eq!(change.to_string(), "files.nginx.conf 4 lines → 4 lines");
        let many = |text: &str| format!("{text}\n").repeat(100);
        assert_eq!(changed_lines(&many("a"), &many("b")).len(), MAX_LINES + 1);
        assert_eq!(changed_lines("a\na\n", "a\na\na\n"), ["+ a"]);
    }

    #[test]
    fn a_service_that_scales_to_zero_has_the_minimum_zero() {
        let [awake, sleeping] = [None, Some(Autoscale::IDLE)]
            .map(|idle| serde_json::json!({ "autoscale": Autoscale { idle, ..Autoscale::new(1, 3) } }));
        let changes = fields(&awake, &sleeping);
        let min = changes.iter().find(|change| change.field == "autoscale.min").unwrap();
        assert_eq!([min.old.as_deref(), min.new.as_deref()], [Some("1"), Some("0")]);
    }

    #[test]
    fn a_declared_namespace_is_no_longer_implicit() {
        let changes = fields(&Quota { team: Some(name("shop")), ..Quota::default() }, &Quota::default());
        let removed: Vec<_> = changes.iter().map(|change| (change.field.as_str(), change.old.as_deref())).collect();
        assert_eq!(removed, [("implicit", Some("created by deploying shop"))]);
    }
}
