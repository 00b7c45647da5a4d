use icefield_spec::{
    Capability, FileMode, InvalidCapability, Limit, LimitedResource, ProcessSettings, SystemGroup, nearest,
};

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional};

pub(crate) static PROCESS: Function = Function {
    doc: FunctionDoc {
        name: "process",
        summary: "The execution environment of the process, also used by command health checks. The node's agent must allow the groups \
         (--allow-group) and capabilities (--allow-capability).",
        parameters: &[
            optional("group", "\"postgres\"", "None", "The primary group, by name or GID."),
            optional("groups", "[\"ssl-cert\"]", "[]", "Supplementary groups, in addition to the user's."),
            optional(
                "workdir",
                "\"$VOLUME_DATA\"",
                "None",
                "The working directory; may contain variables. A relative path is created under the replica's directory.",
            ),
            optional("umask", "\"077\"", "None", "The umask, in octal."),
            optional(
                "limits",
                "{\"nofile\": 65536, \"core\": 0}",
                "{}",
                "Per-process rlimits: core, cpu, fsize, memlock, msgqueue, nofile, nproc, rtprio, sigpending or stack. Each is a \
                 number, a size like \"64MiB\", or \"unlimited\", and cannot exceed the agent's own limit.",
            ),
            optional("nice", "5", "0", "The nice value, from 0 to 19."),
            optional(
                "read_only_root",
                "True",
                "False",
                "True to make the file system read-only, except for the replica's directory, volumes and private /tmp.",
            ),
            optional("private_tmp", "True", "False", "True for a private /tmp and /var/tmp, emptied at each start."),
            optional(
                "capabilities",
                "[\"NET_ADMIN\"]",
                "[]",
                "Linux capabilities to grant. If any are listed, a root process is restricted to them.",
            ),
        ],
        example: "process = process(umask = \"077\", limits = {\"nofile\": 65536, \"core\": 0}, read_only_root = True, private_tmp = True)",
    },
    call: |call| {
        let settings = ProcessSettings {
            group: call.field("group", group),
            groups: call.field_or("groups", Vec::new(), |arg| arg.items(group)).into_iter().collect(),
            workdir: call.field("workdir", |arg| arg.text()),
            umask: call.field("umask", umask),
            limits: call.field_or("limits", Vec::new(), limits).into_iter().collect(),
            nice: call.field_or("nice", 0, nice),
            read_only_root: call.field_or("read_only_root", false, |arg| arg.flag()),
            private_tmp: call.field_or("private_tmp", false, |arg| arg.flag()),
            capabilities: call.field_or("capabilities", Vec::new(), |arg| arg.items(capability)).into_iter().collect(),
        };
        Outcome::component(call.broken.is_empty().then(|| Component::Process(Box::new(settings))))
    },
};

/// Reads the argument `process` of a service or a job.
pub(super) fn process(arg: &Arg<'_, '_>) -> Option<ProcessSettings> {
    arg.component("a call to process()", |component| match component {
        Component::Process(settings) => Some(*settings),
        _ => None,
    })
}

fn group(arg: &Arg<'_, '_>) -> Option<SystemGroup> {
    let text = if arg.value().get_type() == "int" { arg.value().to_str() } else { arg.text()? };
    match SystemGroup::new(&text) {
        Ok(group) => Some(group),
        Err(error) => arg.reject(error.to_string(), "use a group name from /etc/group, or a GID".to_owned()),
    }
}

fn umask(arg: &Arg<'_, '_>) -> Option<FileMode> {
    if arg.value().get_type() == "int" {
        return arg.mismatch("an octal string", Some("put it in quotes: \"022\", \"027\" or \"077\"".into()));
    }
    let text = arg.text()?;
    let help = "write it in octal: \"022\", \"027\" or \"077\"".to_owned();
    text.parse().ok().or_else(|| arg.reject(format!("invalid umask {text:?}"), help))
}

fn nice(arg: &Arg<'_, '_>) -> Option<u8> {
    if arg.value().get_type() == "int" && arg.value().to_str().starts_with('-') {
        let message = "a negative \"nice\" would take CPU time from other services";
        return arg.reject(message, "request more CPU instead: cpu = \"2\"".to_owned());
    }
    arg.integer(0, ProcessSettings::MAX_NICE.into())
}

fn limits(arg: &Arg<'_, '_>) -> Option<Vec<(LimitedResource, Limit)>> {
    let entries = arg.entries(|word, value| {
        let known = LimitedResource::ALL.iter().find(|(known, _)| *known == word);
        let Some((_, resource)) = known else {
            let words = LimitedResource::ALL.map(|(word, _)| word);
            let help = match nearest(&word.to_ascii_lowercase(), words) {
                Some(near) => format!("did you mean {near:?}?"),
                None => format!("supported limits: {}", words.join(", ")),
            };
            return value.key(word).reject(format!("unknown rlimit {word:?}"), help);
        };
        Some((*resource, limit(*resource, value)?))
    })?;
    Some(entries.into_iter().map(|(_, entry)| entry).collect())
}

fn limit(resource: LimitedResource, arg: &Arg<'_, '_>) -> Option<Limit> {
    match arg.value().unpack_str() {
        Some(Limit::UNLIMITED) => Some(Limit::Unlimited),
        Some(_) if resource.is_size() => arg.size().map(|size| Limit::AtMost(size.get())),
        Some(_) => arg.mismatch("an integer or \"unlimited\"", None),
        None => arg.integer(0, i64::MAX).map(Limit::AtMost),
    }
}

pub(super) fn capability(arg: &Arg<'_, '_>) -> Option<Capability> {
    let text = arg.text()?;
    let read: Result<Capability, InvalidCapability> = text.parse();
    let Err(error) = read else { return read.ok() };
    let capitals = text.to_ascii_uppercase();
    let word = capitals.strip_prefix("CAP_").unwrap_or(&capitals);
    let help = match nearest(word, Capability::all().map(Capability::name)) {
        Some(near) => format!("did you mean {near:?}?"),
        None => "`man 7 capabilities` lists them; remove the prefix CAP_".to_owned(),
    };
    arg.reject(error.to_string(), help)
}
