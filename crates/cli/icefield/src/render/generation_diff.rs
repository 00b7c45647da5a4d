use std::collections::{BTreeMap, BTreeSet};

use icefield_api::PastGeneration;
use icefield_plan::{ConfigDiff, PlannedSystem, ReplicaChange};
use icefield_spec::{Bytes, StorePath, Timestamp};

use crate::render::{amount, time};

/// Returns a line for each difference between two generations.
pub(crate) fn generation_diff(old: &PastGeneration, new: &PastGeneration, plans: &ConfigDiff) -> String {
    let mut lines = Vec::new();
    let mut pair = |what: &str, pair: Option<(String, String)>| {
        lines.extend(pair.map(|(old, new)| format!("~ {what}  {old} → {new}")));
    };
    let or_none = |name: Option<String>| name.unwrap_or_else(|| "none".into());
    let base = plans
        .base
        .clone()
        .map(|(old, new)| (or_none(old.map(|name| name.to_string())), or_none(new.map(|name| name.to_string()))));
    pair("base", base);
    pair("address", plans.address.clone());
    pair("platform", plans.system.clone());
    let short = |system: Option<StorePath>| or_none(system.as_ref().map(StorePath::short));
    pair("system", plans.nixos.clone().map(|(old, new)| (short(old), short(new))));
    if let Some((before, after)) = &plans.activation {
        lines.extend(activation(before, after));
    }
    for (replica, change) in &plans.replicas {
        let revision = |one: &PastGeneration| {
            let planned = one.generation.config.replicas.get(replica);
            planned.map(|planned| planned.revision.short()).unwrap_or_default()
        };
        lines.push(match change {
            ReplicaChange::Added => format!("+ {replica}  at revision {}", revision(new)),
            ReplicaChange::Removed => format!("- {replica}  at revision {}", revision(old)),
            ReplicaChange::Revised => format!("~ {replica}  revision {} → {}", revision(old), revision(new)),
            ReplicaChange::Rewired => format!("~ {replica}  ports changed"),
            ReplicaChange::Remounted => format!("~ {replica}  volumes changed"),
            ReplicaChange::Restarted => format!("~ {replica}  restarted"),
        });
    }
    match (&old.closure, &new.closure) {
        (Some(before), Some(after)) if before != after => {
            lines.extend(packages(before, after));
            let total = |closure: &BTreeMap<String, u64>| amount(Bytes::new(closure.values().sum()));
            lines.push(format!("= {} → {} in total", total(before), total(after)));
        }
        (None, None) | (Some(_), Some(_)) => {}
        _ => lines.push("? one of the two systems is not in the node's store, so packages cannot be compared".into()),
    }
    if lines.is_empty() {
        return "the two generations are the same\n".into();
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Returns a line for each changed setting of the activation of a NixOS system.
fn activation(before: &PlannedSystem, after: &PlannedSystem) -> Vec<String> {
    let yes_or_no = |is: bool| if is { "yes" } else { "no" }.to_owned();
    let date = |at: Timestamp| time(at, "%Y-%m-%d %H:%M:%S");
    let settings = [
        ("system reboots", format!("{:?}", before.reboot).to_lowercase(), format!("{:?}", after.reboot).to_lowercase()),
        ("system may reboot now", yes_or_no(before.drained), yes_or_no(after.drained)),
        ("system must be healthy for", before.healthy_for.to_string(), after.healthy_for.to_string()),
        ("system must be confirmed within", before.confirm.to_string(), after.confirm.to_string()),
    ];
    let changed = settings.into_iter().filter(|(_, old, new)| old != new);
    let mut lines: Vec<String> = changed.map(|(setting, old, new)| format!("~ {setting}  {old} → {new}")).collect();
    // Another system always comes with another request, so the times matter only for the same system.
    if before.path == after.path && before.requested_at != after.requested_at {
        lines.push(format!("~ system requested at  {} → {}", date(before.requested_at), date(after.requested_at)));
    }
    if before.health != after.health {
        lines.push("~ system health check  changed".into());
    }
    lines
}

/// Returns a line for each package that differs between two closures. A package is the name of a path without its hash.
fn packages(before: &BTreeMap<String, u64>, after: &BTreeMap<String, u64>) -> Vec<String> {
    let old = by_name(before, after);
    let new = by_name(after, before);
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let size = |parts: &BTreeMap<String, u64>| amount(Bytes::new(parts.values().sum()));
    let versions = |parts: &BTreeMap<String, u64>| {
        let versions: Vec<&str> = parts.keys().map(String::as_str).filter(|version| !version.is_empty()).collect();
        if versions.is_empty() { String::new() } else { format!(" {}", versions.join(", ")) }
    };
    let line = |name: &String| match (old.get(name), new.get(name)) {
        (None, Some(new)) => format!("+ package {name}{}  {}", versions(new), size(new)),
        (Some(old), None) => format!("- package {name}{}  {}", versions(old), size(old)),
        (Some(old), Some(new)) if versions(old) != versions(new) => {
            format!("~ package {name} {} →{}  {} → {}", versions(old).trim(), versions(new), size(old), size(new))
        }
        (Some(old), Some(new)) => format!("~ package {name}{}  {} → {}", versions(new), size(old), size(new)),
        (None, None) => String::new(),
    };
    names.into_iter().map(line).collect()
}

/// Returns a line for each package whose set of versions differs between two closures, like `nix store diff-closures`.
pub(crate) fn version_changes(before: &BTreeMap<String, u64>, after: &BTreeMap<String, u64>) -> Vec<String> {
    let closures = [before, after].map(|closure| by_name(closure, &BTreeMap::new()));
    let names: BTreeSet<&String> = closures.iter().flat_map(BTreeMap::keys).collect();
    let line = |name: &String| {
        let [old, new] = closures.each_ref().map(|closure| {
            let versions =
                closure.get(name).into_iter().flat_map(BTreeMap::keys).filter(|version| is_version(name, version));
            Vec::from_iter(versions.map(|version| without_output(version)).collect::<BTreeSet<_>>()).join(", ")
        });
        match (old.as_str(), new.as_str()) {
            _ if old == new => None,
            ("", new) => Some(format!("+ {name} {new}")),
            (old, "") => Some(format!("- {name} {old}")),
            (old, new) => Some(format!("~ {name} {old} → {new}")),
        }
    };
    names.into_iter().filter_map(line).collect()
}

/// False for what only looks like a version in the name of a generated file, such as `unit-40-eth0.network`.
fn is_version(name: &str, version: &str) -> bool {
    const EXTENSIONS: [&str; 7] = ["conf", "json", "link", "network", "rules", "service", "sh"];
    version.starts_with(|first: char| first.is_ascii_digit())
        && name.split('-').next() != Some("unit")
        && !version.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
}

/// Removes the name of a derivation's output from a version such as `3.2-bin`.
fn without_output(version: &str) -> &str {
    version
        .rsplit_once('-')
        .filter(|(_, last)| last.bytes().all(|byte| byte.is_ascii_lowercase()))
        .map_or(version, |(version, _)| version)
}

/// Returns the paths of `closure` that are not in `other`: their sizes in bytes by name and version.
fn by_name(closure: &BTreeMap<String, u64>, other: &BTreeMap<String, u64>) -> BTreeMap<String, BTreeMap<String, u64>> {
    let mut packages: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
    for (path, size) in closure.iter().filter(|(path, _)| !other.contains_key(*path)) {
        let last = path.rsplit('/').next().unwrap_or_default();
        let (name, version) = name_and_version(last.split_once('-').map_or(last, |(_, name)| name));
        *packages.entry(name.into()).or_default().entry(version.into()).or_default() += size;
    }
    packages
}

/// Splits a package's name from its version like Nix: the version begins after the first `-` that no letter follows.
fn name_and_version(text: &str) -> (&str, &str) {
    let at = text.match_indices('-').find(|(at, _)| text[at + 1..].starts_with(|c: char| !c.is_ascii_alphabetic()));
    at.map_or((text, ""), |(at, _)| (&text[..at], &text[at + 1..]))
}

#[cfg(test)]
mod tests {
    use icefield_plan::{Generation, GenerationNumber, NodeConfig};

    use super::*;

    /// Returns the lines for two generations whose plans differ by `change`: from the first to the second, and back.
    fn both_ways(change: impl FnOnce(&mut NodeConfig)) -> [String; 2] {
        let plan = r#"{"schema": 1, "cluster": "shop", "node": "n1", "address": "n1", "system": "x86_64-linux",
            "nixos": {"path": "/nix/store/aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa-nixos", "requested_at": 1, "healthy_for": "1s", "confirm": "1m"},
            "replicas": {"web/0": {"revision": "REVISION"}}}"#;
        let plan = plan.replace("REVISION", &icefield_spec::Revision::of("web").to_string());
        let old: NodeConfig = serde_json::from_str(&plan).expect("a plan");
        let mut new = old.clone();
        change(&mut new);
        let past = |number, plan| PastGeneration {
            schema: 1,
            generation: Generation::new(GenerationNumber::new(number), plan),
            closure: None,
        };
        let old = past(1, old);
        let new = past(2, new);
        let lines = |old: &PastGeneration, new: &PastGeneration| {
            generation_diff(old, new, &icefield_plan::diff(&old.generation.config, &new.generation.config))
        };
        [lines(&old, &new), lines(&new, &old)]
    }

    #[test]
    fn generated_files_are_no_packages() {
        let closure = |names: &[&str]| names.iter().map(|name| (format!("/nix/store/hash-{name}"), 1)).collect();
        let before = closure(&["htop-3.3", "unit--.slice", "unit-40-eth0.network", "etc-10-a.conf"]);
        let after = closure(&["htop-3.4", "unit--.slice", "unit-50-eth1.netdev", "etc-20-b.conf"]);
        assert_eq!(version_changes(&before, &after), ["~ htop 3.3 → 3.4"]);
    }

    #[test]
    fn a_restart_is_shown_in_both_directions() {
        let lines = both_ways(|plan| plan.replicas.values_mut().for_each(|replica| replica.restart = 1));
        assert_eq!(lines, ["~ web/0  restarted\n", "~ web/0  restarted\n"]);
    }

    #[test]
    fn a_setting_of_the_system_is_shown() {
        let lines = both_ways(|plan| {
            if let Some(system) = &mut plan.nixos {
                system.reboot = icefield_spec::RebootPolicy::Always;
            }
        });
        assert_eq!(lines, ["~ system reboots  auto → always\n", "~ system reboots  always → auto\n"]);
    }

    #[test]
    fn names_and_versions_are_parted_as_nix_does() {
        assert_eq!(name_and_version("openssl-3.0.14-bin"), ("openssl", "3.0.14-bin"));
        assert_eq!(name_and_version("unit-app.service"), ("unit-app.service", ""));
        assert_eq!(name_and_version("a-"), ("a-", ""));
    }

    #[test]
    fn packages_differ_by_version_and_size() {
        let closure = |paths: &[(&str, u64)]| {
            paths.iter().map(|(name, size)| (format!("/nix/store/{name}"), *size)).collect::<BTreeMap<_, _>>()
        };
        let before =
            closure(&[("aa-same-1", 1), ("ab-openssl-3.0", 1024), ("ac-htop-3", 5), ("ad-unit-app.service", 9)]);
        let after = closure(&[("aa-same-1", 1), ("bb-openssl-3.1", 2048), ("bc-vim-9", 7), ("bd-unit-app.service", 8)]);
        assert_eq!(
            packages(&before, &after),
            [
                "- package htop 3  5B",
                "~ package openssl 3.0 → 3.1  1KiB → 2KiB",
                "~ package unit-app.service  9B → 8B",
                "+ package vim 9  7B",
            ]
        );
    }
}
