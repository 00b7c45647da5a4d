use icefield_spec::RestartPolicy;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional};

pub(crate) static RESTART: Function = Function {
    doc: FunctionDoc {
        name: "restart",
        summary: "As a service's restart: the restart policy for replicas that exit or fail their liveness check. As a file's reload, \
         without arguments: restarts replicas when the file changes, though not all at once.",
        parameters: &[
            optional(
                "backoff",
                "\"1s\"",
                "\"100ms\"",
                "The backoff before a restart. It doubles with each failure in a row. By default, a replica that has worked is \
                 restarted at once after its first failure.",
            ),
            optional("max_backoff", "\"1m\"", "\"30s\"", "The maximum backoff."),
            optional(
                "attempts",
                "5",
                "None",
                "The number of restarts in a row after which the replica stays down, until another revision or `icefield \
                 service restart`. By default there is no limit.",
            ),
            optional("only_on_failure", "True", "False", "True if a replica that exits with status 0 has completed."),
        ],
        example: "restart = restart(backoff = \"1s\", max_backoff = \"1m\", attempts = 5)",
    },
    call: |call| {
        let backoff = call.field("backoff", |arg| arg.millis());
        let longest = call.field("max_backoff", |arg| arg.millis());
        let policy = RestartPolicy {
            backoff: backoff.unwrap_or(RestartPolicy::default_backoff()),
            // Raise the default maximum to the initial backoff, so that a long backoff needs no second argument.
            max_backoff: longest.unwrap_or(RestartPolicy::default_max_backoff().max(backoff.unwrap_or_default())),
            attempts: call.field("attempts", |arg| arg.integer(0, i64::from(RestartPolicy::MAX_ATTEMPTS))),
            only_on_failure: call.field_or("only_on_failure", false, |arg| arg.flag()),
        };
        Outcome::component(call.broken.is_empty().then_some(Component::Restart(policy)))
    },
};

/// Reads the argument `restart` of a service.
pub(super) fn restart(arg: &Arg<'_, '_>) -> Option<RestartPolicy> {
    match arg.value().unpack_str() {
        Some(_) => arg.choice(&[
            ("always", RestartPolicy::ALWAYS),
            ("on-failure", RestartPolicy::ON_FAILURE),
            ("never", RestartPolicy::NEVER),
        ]),
        None => arg.component("\"always\", \"on-failure\", \"never\" or restart()", |component| match component {
            Component::Restart(policy) => Some(policy),
            _ => None,
        }),
    }
}
