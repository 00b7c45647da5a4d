use std::collections::BTreeMap;
use std::path::PathBuf;

use icefield_plan::ReplicaId;
use icefield_spec::{Name, Revision, ServiceName};

/// The settings whose values are names of units.
const NAMING: [&str; 27] = [
    "After",
    "Before",
    "BindsTo",
    "Conflicts",
    "JoinsNamespaceOf",
    "OnFailure",
    "OnSuccess",
    "PartOf",
    "PropagatesReloadTo",
    "PropagatesStopTo",
    "ReloadPropagatedFrom",
    "Requires",
    "Requisite",
    "Service",
    "Sockets",
    "StopPropagatedFrom",
    "Unit",
    "Upholds",
    "Wants",
    "Also",
    "WantedBy",
    "RequiredBy",
    "UpheldBy",
    "Alias",
    "Slice",
    "DefaultInstance",
    "RequiresOverridable",
];

/// Returns the prefix for the units of one replica at one revision. It is unique, even if several nodes share a manager because
/// they run on one machine.
pub(super) fn stem(node: &Name, id: &ReplicaId, revision: &Revision) -> String {
    format!("icefield-{node}-{}-{}", id.file_name(), revision.short())
}

/// Returns the name of the slice for the units of one replica at one revision.
pub(super) fn slice(node: &Name, id: &ReplicaId, revision: &Revision) -> String {
    format!("{}-{}-{}.slice", slice_levels(node, &id.service).join("-"), id.index, revision.short())
}

/// Returns the control group that holds the slices of a service's replicas and nothing else, as a path below that of the manager.
pub(crate) fn service_group(node: &Name, service: &ServiceName) -> PathBuf {
    let levels = slice_levels(node, service);
    (1..=levels.len()).map(|count| levels[..count].join("-") + ".slice").collect()
}

/// Returns the parts of the name of a service's slice. Each dash in a slice's name separates it from a parent slice, so the slice of
/// `web-0` would be inside that of `web`. Names contain no underscores, so these can stand for their dashes.
fn slice_levels(node: &Name, service: &ServiceName) -> [String; 3] {
    ["icefield", node.as_str(), &service.file_name()].map(|name| name.replace('-', "_"))
}

/// Returns the name of the service for a replica that is a single service. The replica's index is the instance.
pub(super) fn instance(node: &Name, id: &ReplicaId, revision: &Revision) -> String {
    format!("icefield-{node}-{}-{}@{}.service", id.service.file_name(), revision.short(), id.index)
}

/// Returns the `text` of a unit with the new names of the tree's units, which are in `names`.
///
/// Units refer to each other by name. References to units of the machine stay as they are.
pub(super) fn renamed(text: &str, names: &BTreeMap<String, String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut goes_on = false;
    for line in text.split_inclusive('\n') {
        let (head, values) = match line.split_once('=') {
            _ if goes_on => ("", line),
            Some((key, values)) if NAMING.contains(&key.trim()) => (&line[..=key.len()], values),
            _ => {
                out.push_str(line);
                continue;
            }
        };
        out.push_str(head);
        for word in values.split_inclusive(char::is_whitespace) {
            let name = word.trim_end();
            match new_name(name, names) {
                Some(new) => {
                    out.push_str(&new);
                    out.push_str(&word[name.len()..]);
                }
                None => out.push_str(word),
            }
        }
        goes_on = line.trim_end().ends_with('\\');
    }
    out
}

/// Returns the new name of the tree's unit `name`, which may also be an instance of one of its templates.
fn new_name(name: &str, names: &BTreeMap<String, String>) -> Option<String> {
    if let Some(new) = names.get(name) {
        return Some(new.clone());
    }
    let (before, after) = name.split_once('@')?;
    let (instance, kind) = after.rsplit_once('.')?;
    let template = names.get(&format!("{before}@.{kind}"))?;
    Some(template.replacen('@', &format!("@{instance}"), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slice_of_a_service_holds_no_other_service() {
        let (node, revision) = (Name::new("n-1").unwrap(), Revision::of(&1));
        let of = |id: &str| slice(&node, &id.parse().unwrap(), &revision).replace(&revision.short().to_string(), "ab");
        assert_eq!(
            [of("db/0"), of("db-0/1"), of("xn--a/0")],
            ["icefield-n_1-db-0-ab.slice", "icefield-n_1-db_0-1-ab.slice", "icefield-n_1-xn__a-0-ab.slice"]
        );
        let group = service_group(&node, &"db".parse().unwrap());
        assert_eq!(group.to_str(), Some("icefield.slice/icefield-n_1.slice/icefield-n_1-db.slice"));
    }

    #[test]
    fn only_names_of_the_tree_are_other_ones() {
        let names =
            [("web.service", "x-web.service"), ("job@.service", "x-job@.service"), ("web.socket", "x-web.socket")];
        let names = names.map(|(old, new)| (old.to_owned(), new.to_owned())).into();
        let text = "[Unit]\nAfter=network.target web.service \\\n  job@a.service\nDescription=web.service of web.socket\n\n\
                    [Service]\nSockets=web.socket\nExecStart=/bin/x web.service\n";
        let expected = "[Unit]\nAfter=network.target x-web.service \\\n  x-job@a.service\nDescription=web.service of web.socket\n\n\
                        [Service]\nSockets=x-web.socket\nExecStart=/bin/x web.service\n";
        assert_eq!(renamed(text, &names), expected);
    }
}
