use icefield_spec::{Millis, Spec};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static CLUSTER: Function = Function {
    doc: FunctionDoc {
        name: "cluster",
        summary: "Names the cluster. Every file calls it once.",
        parameters: &[
            positional("name", "\"shop\"", "The cluster's name: a-z, 0-9 and '-'."),
            optional(
                "lease",
                "\"10s\"",
                "None",
                "How long a node may miss heartbeats before it is marked lost; defaults to 2s.",
            ),
            optional(
                "backup",
                "backup(target = directory_target(\"/mnt/backups\"))",
                "None",
                "Backs up the control plane. Its target is also the default target of volumes that have backups.",
            ),
        ],
        example: "cluster(\"shop\")",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let lease = call.field("lease", lease);
        let backup = super::backup::policy(call).flatten();
        call.session.declarations.borrow_mut().set_cluster(call, name, lease, backup);
        Outcome::Nothing
    },
};

fn lease(arg: &Arg<'_, '_>) -> Option<Millis> {
    let min = Spec::MIN_LEASE;
    let max = Spec::MAX_LEASE;
    let lease = arg.millis()?;
    if (min..=max).contains(&lease) {
        return Some(lease);
    }
    arg.reject(format!("lease must be from {min} to {max}, not {lease}"), None)
}
