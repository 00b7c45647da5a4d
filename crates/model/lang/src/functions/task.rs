use icefield_spec::{Container, ContainerTask, Run};

use super::secret::{SecretEntries, env_entries};
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};

pub(crate) static TASK: Function = Function {
    doc: FunctionDoc {
        name: "task",
        summary: "A sidecar or an init step of a container(). It shares the network, volumes, files and resources of its replica.",
        parameters: &[
            positional("name", "\"migrate\"", "The name in logs and messages."),
            positional("run", "container(\"busybox\", [\"true\"])", "The container, with its own image and mounts."),
            optional(
                "env",
                "{\"KEY\": \"value\"}",
                "{}",
                "Environment variables: secret() or strings. The service's env is not inherited.",
            ),
            optional("workdir", "\"/srv\"", "None", "Overrides the image's WORKDIR."),
        ],
        example: "container(\"shop\", init_steps = [task(\"migrate\", container(\"shop\", [\"migrate\"]))])",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.name());
        let container = call.field("run", container);
        let (env, secret_env) = call.field_or("env", SecretEntries::default(), env_entries);
        let workdir = call.field("workdir", |arg| arg.text());
        let Some((name, container)) = call.if_valid(name.zip(container)) else { return Outcome::Invalid };
        Outcome::Component(Component::Task(Box::new(ContainerTask { name, container, env, secret_env, workdir })))
    },
};

fn container(arg: &Arg<'_, '_>) -> Option<Container> {
    let container = arg.component("a call to container()", |component| match component {
        Component::Run(Run::Container(container)) => Some(*container),
        _ => None,
    })?;
    // Validation finds this too, but by then a loop could have nested tasks to any depth.
    if let Some(setting) = ContainerTask::unsupported_setting(&container) {
        return arg.reject(format!("a task cannot set {setting}"), "set it on the main container".to_owned());
    }
    Some(container)
}

/// Reads a list of calls to `task()`.
pub(super) fn tasks(arg: &Arg<'_, '_>) -> Option<Vec<ContainerTask>> {
    arg.items(|item| {
        item.component("a call to task()", |component| match component {
            Component::Task(task) => Some(*task),
            _ => None,
        })
    })
}
