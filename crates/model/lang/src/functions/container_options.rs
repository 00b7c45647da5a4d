//! The parameters of container() that are runtime options.

use std::collections::BTreeMap;

use icefield_spec::{Capability, ContainerOptions};

use super::process::capability;
use crate::arg::Arg;
use crate::call::Call;
use crate::docs::{ParameterDoc, optional};

pub(super) const HOSTNAME: ParameterDoc = optional(
    "hostname",
    "\"mail\"",
    "None",
    "The host name, instead of the replica's name. Other services do not resolve it; see aliases of service().",
);
pub(super) const EXTRA_HOSTS: ParameterDoc = optional(
    "extra_hosts",
    "{\"nas\": \"192.0.2.7\"}",
    "{}",
    "Entries of /etc/hosts: for each name an IP address, or \"host-gateway\" for the node.",
);
pub(super) const SHM_SIZE: ParameterDoc =
    optional("shm_size", "\"1GiB\"", "None", "The size of /dev/shm, if not 64 MiB. Its content counts as memory.");
pub(super) const SYSCTLS: ParameterDoc = optional(
    "sysctls",
    "{\"net.core.somaxconn\": \"1024\"}",
    "{}",
    "Kernel parameters of the container's network and IPC namespaces.",
);
pub(super) const CAP_ADD: ParameterDoc = optional(
    "cap_add",
    "[\"NET_ADMIN\"]",
    "[]",
    "Further capabilities that affect only the container. For others, use process().",
);
pub(super) const CAP_DROP: ParameterDoc =
    optional("cap_drop", "[\"ALL\"]", "[]", "Default capabilities to remove, or \"ALL\".");
pub(super) const TTY: ParameterDoc = optional("tty", "True", "False", "Give the program a pseudoterminal.");
pub(super) const STDIN_OPEN: ParameterDoc = optional("stdin_open", "True", "False", "Keep the standard input open.");

pub(super) fn read(call: &mut Call<'_, '_>) -> ContainerOptions {
    ContainerOptions {
        hostname: call.field("hostname", |arg| arg.text()),
        extra_hosts: call.field_or("extra_hosts", BTreeMap::new(), texts),
        shm_size: call.field("shm_size", |arg| arg.bytes()),
        sysctls: call.field_or("sysctls", BTreeMap::new(), texts),
        cap_add: call.field_or("cap_add", Vec::new(), |arg| arg.items(capability)).into_iter().collect(),
        cap_drop: call.field_or("cap_drop", Vec::new(), |arg| arg.items(dropped)).into_iter().flatten().collect(),
        tty: call.field_or("tty", false, |arg| arg.flag()),
        stdin_open: call.field_or("stdin_open", false, |arg| arg.flag()),
    }
}

fn texts(arg: &Arg<'_, '_>) -> Option<BTreeMap<String, String>> {
    Some(arg.entries(|_, value| value.text())?.into_iter().collect())
}

fn dropped(arg: &Arg<'_, '_>) -> Option<Vec<Capability>> {
    if arg.value().unpack_str() == Some("ALL") {
        return Some(Capability::all().collect());
    }
    Some(vec![capability(arg)?])
}
