//! The parameters of both service() and job() that control when and in which order programs run.

use icefield_spec::{Dependency, Name, Service};

use crate::arg::Arg;
use crate::call::Call;
use crate::component::Component;
use crate::docs::{ParameterDoc, optional};

pub(super) const PRIORITY: ParameterDoc = optional(
    "priority",
    "10",
    "0",
    "When capacity is short, higher priorities preempt lower ones. From -1000 to 1000, and at most the namespace's max_priority.",
);
pub(super) const NAMESPACE: ParameterDoc = optional(
    "namespace",
    "\"team-a\"",
    "None",
    "The namespace, declared with namespace(). Other namespaces refer to its service \"web\" as \"team-a/web\".",
);
pub(super) const AFTER: ParameterDoc = optional(
    "after",
    "[\"db\", job(\"migrate\")]",
    "[]",
    "Dependencies: services and jobs to wait for before this workload starts, and before each of its rollouts or runs.",
);

pub(super) fn priority(call: &mut Call<'_, '_>) -> i32 {
    let (min, max) = Service::PRIORITY_RANGE.into_inner();
    call.field_or("priority", 0, |arg| arg.integer(min.into(), max.into()))
}

pub(super) fn namespace(call: &mut Call<'_, '_>) -> Option<Name> {
    let Some(team) = call.session.team else { return call.field("namespace", |arg| arg.name()) };
    // The same file serves all of a team's environments.
    call.field("namespace", |arg| match arg.name()? {
        name if team.stack.may_use(name.as_str()) => Some(name),
        name => {
            let message =
                format!("stack {} is restricted to namespace {} and cannot use {name}", team.stack, team.namespace);
            arg.reject(message, "remove the namespace".to_owned())
        }
    });
    Some(team.namespace.clone())
}

pub(super) fn dependencies(call: &mut Call<'_, '_>) -> Vec<Dependency> {
    call.field_or("after", Vec::new(), |arg| arg.items(dependency))
}

/// Reads an item of the argument `after`: the name of a service, or a job.
fn dependency(arg: &Arg<'_, '_>) -> Option<Dependency> {
    if let Some(text) = arg.value().unpack_str() {
        let name = text.strip_prefix("job:");
        return match name {
            Some(name) => arg.as_service_name(name).map(Dependency::Job),
            None => arg.service_name().map(Dependency::Service),
        };
    }
    arg.component("the name of a service, or job(\"name\")", |component| match component {
        Component::Dependency(dependency) => Some(dependency),
        _ => None,
    })
}
