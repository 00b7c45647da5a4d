//! The plan of one state, read from `show -json`.

use std::collections::{BTreeMap, BTreeSet};

use icefield_infra::MachineAddress;
use icefield_spec::Name;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Arguments whose in-place update stops the machine. Terraform would do that to a whole pool at once.
const DISRUPTIVE_ARGUMENTS: [&str; 6] = ["instance_type", "server_type", "machine_type", "size", "cpu", "memory"];

/// The planned action for a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// No change.
    Keep,
    /// The resource is created.
    Create,
    /// The resource is updated in place.
    Update,
    /// The resource is destroyed and recreated.
    Replace,
    /// The resource is destroyed.
    Destroy,
}

impl Action {
    /// Parses Terraform's action list; `None` for a data source read.
    pub(super) fn of(words: &[String]) -> Option<Self> {
        Some(match words {
            [word] if word == "read" => return None,
            [word] if word == "no-op" || word == "noop" => Self::Keep,
            [word] if word == "create" => Self::Create,
            [word] if word == "update" => Self::Update,
            [_] => Self::Destroy,
            _ => Self::Replace,
        })
    }

    /// Returns true if the action destroys the existing resource.
    pub const fn destroys(self) -> bool {
        matches!(self, Self::Replace | Self::Destroy)
    }
}

/// A planned resource change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The resource address.
    pub address: String,
    /// The machine that the resource belongs to, if any.
    pub machine: Option<MachineAddress>,
    /// The planned action. An update that would stop a machine becomes a replacement.
    pub action: Action,
    /// The names of the arguments that lead to an update or a replacement. Their values may be secret.
    pub arguments: Vec<String>,
}

/// The plan of one state.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The planned action for every resource.
    pub changes: Vec<Change>,
    /// True if an output changes.
    pub changes_outputs: bool,
    /// The secondary states recorded by the last apply of the main state.
    pub previous_states: Vec<Name>,
    /// The values exported to secondary states; `None` if some are known only after the apply.
    pub shared: Option<Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct PlanJson {
    #[serde(default)]
    resource_changes: Vec<ResourceJson>,
    #[serde(default)]
    output_changes: BTreeMap<String, ChangeJson>,
}

#[derive(Debug, Deserialize)]
struct ResourceJson {
    address: String,
    mode: String,
    name: String,
    #[serde(default)]
    index: Value,
    /// Set for an object that is left over from a replacement.
    deposed: Option<String>,
    change: ChangeJson,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ChangeJson {
    actions: Vec<String>,
    before: Value,
    after: Value,
    after_unknown: Value,
    replace_paths: Vec<Vec<Value>>,
}

impl Plan {
    pub(super) fn of(mut json: PlanJson) -> Self {
        let changes_outputs = json.output_changes.values().any(|change| change.actions != ["no-op"]);
        let previous_states =
            json.output_changes.remove("states").and_then(|states| serde_json::from_value(states.before).ok());
        let shared = json.output_changes.remove("shared").filter(|shared| !has_true(&shared.after_unknown));
        Self {
            changes: json.resource_changes.into_iter().filter_map(Change::of).collect(),
            changes_outputs,
            previous_states: previous_states.unwrap_or_default(),
            shared: shared.map(|shared| shared.after),
        }
    }

    /// Returns true if an apply would do nothing.
    pub fn is_empty(&self) -> bool {
        !self.changes_outputs && self.changes.iter().all(|change| change.action == Action::Keep)
    }

    /// Iterates over the machines, each with its change.
    pub fn machines(&self) -> impl Iterator<Item = (&MachineAddress, &Change)> {
        let with_machine = self.changes.iter().filter_map(|change| Some((change.machine.as_ref()?, change)));
        with_machine.filter(|(machine, _)| machine.is_machine)
    }
}

impl Change {
    fn of(json: ResourceJson) -> Option<Self> {
        let ResourceJson { address, mode, name, index, deposed, change } = json;
        let mut action = Action::of(&change.actions)?;
        if mode != "managed" {
            return None;
        }
        let machine =
            if deposed.is_none() { index.as_str().and_then(|key| MachineAddress::parse(&name, key)) } else { None };
        let arguments: BTreeSet<String> = match action {
            Action::Replace => {
                change.replace_paths.iter().filter_map(|path| Some(path.first()?.as_str()?.into())).collect()
            }
            Action::Update => {
                let all = change.before.as_object().into_iter().flatten();
                let changed = all.filter(|(key, before)| change.after.get(key).is_some_and(|after| after != *before));
                changed.map(|(key, _)| key.clone()).collect()
            }
            Action::Keep | Action::Create | Action::Destroy => BTreeSet::new(),
        };
        if machine.as_ref().is_some_and(|machine| machine.is_machine)
            && DISRUPTIVE_ARGUMENTS.iter().any(|key| arguments.contains(*key))
        {
            action = Action::Replace;
        }
        Some(Self { address, machine, action, arguments: arguments.into_iter().collect() })
    }
}

fn has_true(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_true),
        Value::Object(entries) => entries.values().any(has_true),
        other => *other == true,
    }
}
