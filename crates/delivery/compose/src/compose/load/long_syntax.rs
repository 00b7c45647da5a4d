//! Rewrites the short forms of a service's keys to their long forms, and resolves its paths.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Budget;
use crate::compose::ComposeError;
use crate::compose::paths::{clean, is_remote, join};
use crate::starlark::one_line;
use crate::yaml::Yaml;

/// Converts a path of the current file to a path of the project.
pub(super) type Resolve<'a> = &'a dyn Fn(&str) -> String;

pub(super) fn expand_service(
    service: &mut Yaml,
    resolve: Resolve<'_>,
    budget: &mut Budget,
) -> Result<(), ComposeError> {
    for (key, value) in service.entries_mut() {
        if *value == Yaml::Null {
            continue;
        }
        match key.as_str() {
            "environment" | "labels" | "sysctls" | "networks" => list_to_map(value, &['='])?,
            "extra_hosts" => list_to_map(value, &['=', ':'])?,
            "tmpfs" => for_each_item(value, |_| {}),
            "extends" => wrap(value, "service"),
            "depends_on" if matches!(value, Yaml::List(_)) => {
                list_to_map(value, &[])?;
                for (_, options) in value.entries_mut() {
                    *options = fields([("condition", "service_started"), ("required", "true")]);
                }
            }
            "build" => {
                wrap(value, "context");
                if !is_remote(value.at("context").as_text()) {
                    resolve_field(value, "context", resolve);
                }
                if let Some(arguments) = value.get_mut("args") {
                    list_to_map(arguments, &['='])?;
                }
            }
            "pre_start" => {
                for environment in value.items_mut().iter_mut().filter_map(|hook| hook.get_mut("environment")) {
                    list_to_map(environment, &['='])?;
                }
            }
            "env_file" => for_each_item(value, |item| {
                wrap(item, "path");
                resolve_field(item, "path", resolve);
            }),
            "secrets" => for_each_item(value, |item| file_reference(item, "/run/secrets")),
            "configs" => for_each_item(value, |item| file_reference(item, "/")),
            "volumes" => for_each_item(value, |item| volume(item, resolve)),
            "devices" => for_each_item(value, device),
            "ports" => expand_ports(value, budget)?,
            "x-icefield" => value.get_mut("publish").map_or(Ok(()), |publish| expand_ports(publish, budget))?,
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn resolve_field(map: &mut Yaml, key: &str, resolve: Resolve<'_>) {
    if let Some(Yaml::Text(path)) = map.get_mut(key) {
        *path = resolve(path);
    }
}

/// Replaces a scalar by a map that has it under `key`.
pub(super) fn wrap(value: &mut Yaml, key: &str) {
    if let Yaml::Text(text) = value {
        *value = fields([(key, text.as_str())]);
    }
}

/// Builds a map from the fields that are not empty.
fn fields<const N: usize>(fields: [(&str, &str); N]) -> Yaml {
    let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
    Yaml::Map(present.map(|(key, value)| (key.to_owned(), value.into())).collect())
}

fn for_each_item(value: &mut Yaml, change: impl FnMut(&mut Yaml)) {
    *value = Yaml::List(std::mem::take(value).items());
    value.items_mut().iter_mut().for_each(change);
}

/// Converts a list of `NAME=value` and `NAME` to a map. The first of `separators` that an item contains splits it.
fn list_to_map(value: &mut Yaml, separators: &[char]) -> Result<(), ComposeError> {
    let Yaml::List(items) = value else { return Ok(()) };
    let mut entries = BTreeMap::new();
    for item in items {
        let Yaml::Text(text) = item else {
            let name = item.as_map().first().map_or("", |(name, _)| name.as_str());
            return Err(ComposeError::Invalid { key: "list item, which must be a string", value: one_line(name) });
        };
        match separators.iter().find_map(|separator| text.split_once(*separator)) {
            Some((name, value)) => entries.insert(name.to_owned(), value.into()),
            None => entries.insert(text.clone(), Yaml::Null),
        };
    }
    *value = Yaml::Map(entries.into_iter().collect());
    Ok(())
}

fn file_reference(item: &mut Yaml, directory: &str) {
    wrap(item, "source");
    let target = join(directory, item.get("target").unwrap_or_else(|| item.at("source")).as_text());
    item.insert("target", Yaml::Text(target));
}

fn device(item: &mut Yaml) {
    let Yaml::Text(text) = item else { return };
    let mut parts = text.splitn(3, ':');
    let source = parts.next().unwrap_or_default();
    let target = parts.next().unwrap_or(source);
    *item = fields([("source", source), ("target", target), ("permissions", parts.next().unwrap_or_default())]);
}

fn volume(item: &mut Yaml, resolve: Resolve<'_>) {
    if let Yaml::Text(text) = item {
        let (source, rest) = text.split_once(':').unwrap_or(("", text.as_str()));
        let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
        let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
        let mut long = fields([("type", kind), ("source", source), ("target", target)]);
        for option in options.split(',') {
            match option {
                "ro" => long.insert("read_only", "true".into()),
                "nocopy" => long.insert("volume", fields([("nocopy", "true")])),
                "shared" | "rshared" | "slave" | "rslave" => long.insert("bind", fields([("propagation", option)])),
                // The others are defaults, SELinux labels, or ignored by Compose on Linux.
                _ => {}
            }
        }
        *item = long;
    }
    resolve_field(item, "target", &clean);
    if item.at("type").as_text() == "bind" {
        resolve_field(item, "source", resolve);
    }
}

fn expand_ports(list: &mut Yaml, budget: &mut Budget) -> Result<(), ComposeError> {
    let mut expanded = Vec::new();
    for item in std::mem::take(list).items() {
        expanded.extend(ports(item, budget)?);
    }
    *list = Yaml::List(expanded);
    Ok(())
}

/// Expands `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` to one item for each port of the container.
fn ports(mut item: Yaml, budget: &mut Budget) -> Result<Vec<Yaml>, ComposeError> {
    let Yaml::Text(text) = &item else {
        if item.get("protocol").is_none() {
            item.insert("protocol", "tcp".into());
        }
        return Ok(vec![item]);
    };
    let invalid = || ComposeError::Invalid { key: "ports", value: one_line(text) };
    let (mapping, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let mut parts = mapping.rsplitn(3, ':');
    let targets = parts.next().and_then(port_range).ok_or_else(invalid)?;
    let published = parts.next().unwrap_or_default();
    let address = parts.next().unwrap_or_default().trim_matches(['[', ']']);
    let mut paired = None;
    if !published.is_empty() && targets.len() > 1 {
        paired = Some(port_range(published).filter(|range| range.len() == targets.len()).ok_or_else(invalid)?);
    }
    let mut expanded = Vec::new();
    for target in targets {
        let number = paired.as_mut().and_then(Iterator::next).map(|number| number.to_string());
        let port = fields([
            ("host_ip", address),
            ("published", number.as_deref().unwrap_or(published)),
            ("target", &target.to_string()),
            ("protocol", &protocol.to_ascii_lowercase()),
        ]);
        budget.charge_tree(&port)?;
        expanded.push(port);
    }
    Ok(expanded)
}

/// Parses `80` or `8000-8010`.
pub(in crate::compose) fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok()?..=last.parse().ok()?;
    if range.is_empty() { None } else { Some(range) }
}
