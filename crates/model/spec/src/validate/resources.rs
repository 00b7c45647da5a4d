use std::collections::BTreeMap;

use super::Check;
use super::syntax::{LABEL_HELP, is_label};
use crate::{Amount, Bytes};

/// The resources that every node has, which are declared in fields of their own.
const BUILTIN_RESOURCES: [&str; 2] = ["cpu", "memory"];
/// A resource that every node has, but that is not declared as an amount.
const PORTS: &str = "ports";

/// The smallest amount of memory that makes sense. Below it, the unit was probably omitted.
const MIN_MEMORY: Bytes = Bytes::new(1 << 20);

impl Check<'_> {
    /// Reports an amount of memory that is too small for anything. Numbers without a unit are bytes, but in other tools
    /// they are megabytes.
    pub(super) fn check_min_memory(&mut self, at: &str, memory: Bytes, reason: &str) {
        if memory == Bytes::default() || memory >= MIN_MEMORY {
            return;
        }
        let help = match memory.get() {
            // Fractions are rounded up to 1.
            1 => "write the unit: \"512MiB\", \"1GiB\"".to_owned(),
            number => format!("did you mean \"{number}MiB\"?"),
        };
        self.report(at, format!("memory is {}: {reason}", in_bytes(memory))).help = Some(help);
    }

    /// Checks the names and amounts of extended resources, both of nodes and of services.
    pub(super) fn check_extended_resources(&mut self, path: &str, amounts: &BTreeMap<String, Amount>) {
        for (resource, amount) in amounts {
            if BUILTIN_RESOURCES.contains(&resource.as_str()) {
                let message = format!("{resource:?} is not an extended resource");
                self.report(path, message).help = Some(format!("set it directly: {resource} = …"));
            } else if resource == PORTS {
                let message = format!("{resource:?} is not a countable resource");
                self.report(path, message).help = Some("ports are declared by name: ports = …".into());
            } else if !is_label(resource) {
                self.report(path, format!("invalid resource name {resource:?}")).help =
                    Some(format!("a name is {LABEL_HELP}"));
            } else if amount.get() > Amount::MAX {
                let message = format!("{amount} is too large; the limit is {}", amount.with_value(Amount::MAX));
                self.report(format!("{path}.{resource}"), message);
            } else if let Some(first) = self.declared.resources.get(resource.as_str()).copied() {
                self.is_same_kind(&format!("{path}.{resource}"), *amount, first);
            }
        }
    }

    /// Checks the amounts of resources that services or quotas ask for. Nodes must have such resources.
    pub(super) fn check_resource_requests(&mut self, path: &str, amounts: &BTreeMap<String, Amount>) {
        self.check_extended_resources(path, amounts);
        for resource in amounts.keys().filter(|resource| is_resource(resource)) {
            if self.declared.any && !self.declared.resources.contains_key(resource.as_str()) {
                let help = self.unknown_help(resource, "extended resources", self.declared.resources.keys().copied());
                self.report(path, format!("no node has the resource {resource:?}")).help = help;
            }
        }
    }

    /// Checks the name of a resource that nodes have. It may also be `cpu` or `memory`.
    pub(super) fn resource(&mut self, path: &str, resource: &str) {
        let known = BUILTIN_RESOURCES.into_iter().chain(self.declared.resources.keys().copied());
        if self.declared.any && !known.clone().any(|known| known == resource) {
            let help = self.unknown_help(resource, "resources", known);
            self.report(path, format!("no node has the resource {resource:?}")).help = help;
        }
    }

    /// True if an amount is of the same kind (count or bytes) as one that is declared elsewhere. Otherwise this reports
    /// a problem. Zero fits both kinds.
    pub(super) fn is_same_kind(&mut self, path: &str, amount: Amount, declared: Amount) -> bool {
        if amount.is_same_kind(declared) || amount.get() == 0 || declared.get() == 0 {
            return true;
        }
        let (message, help) = match declared {
            Amount::Bytes(bytes) => (
                format!("{amount} is a plain number, but nodes have this in bytes: {bytes}"),
                "write it like \"10GiB\"",
            ),
            Amount::Count(count) => (
                format!("{amount} is in bytes, but nodes have this as a plain number: {count}"),
                "use a count without a unit, like 1",
            ),
        };
        self.report(path, message).help = Some(help.into());
        false
    }
}

/// True if this can be the name of a resource besides CPU and memory.
pub(super) fn is_resource(name: &str) -> bool {
    is_label(name) && !BUILTIN_RESOURCES.contains(&name) && name != PORTS
}

/// Formats an amount as a number of bytes, which is how a number without a unit is read.
fn in_bytes(memory: Bytes) -> String {
    match memory.get() {
        1 => "1 byte".into(),
        number => format!("{number} bytes"),
    }
}
