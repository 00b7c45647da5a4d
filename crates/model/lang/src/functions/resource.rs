use std::collections::BTreeMap;

use icefield_spec::{Amount, Reserve};

use crate::arg::Arg;

/// Reads amounts of resources by name.
pub(super) fn resources(arg: &Arg<'_, '_>) -> Option<BTreeMap<String, Amount>> {
    Some(arg.entries(|_, value| value.amount())?.into_iter().collect())
}

/// Reads the resources to keep free on a node, including CPU and memory.
pub(super) fn reserve(arg: &Arg<'_, '_>) -> Option<Reserve> {
    let parts = arg.entries(|resource, value| match resource {
        "cpu" => value.cpu().map(|cpu| Reserve { cpu, ..Reserve::default() }),
        "memory" => value.bytes().map(|memory| Reserve { memory, ..Reserve::default() }),
        _ => value
            .amount()
            .map(|amount| Reserve { resources: BTreeMap::from([(resource.to_owned(), amount)]), ..Reserve::default() }),
    })?;
    let mut total = Reserve::default();
    for (resource, part) in parts {
        match resource.as_str() {
            "cpu" => total.cpu = part.cpu,
            "memory" => total.memory = part.memory,
            _ => total.resources.extend(part.resources),
        }
    }
    Some(total)
}
