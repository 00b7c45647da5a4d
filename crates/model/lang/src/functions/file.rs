use std::collections::BTreeMap;

use icefield_spec::{ConfigFile, FileContent, FileMode, Reload, ReloadSignal, StopSignal, StopTarget};

use super::module::{FileText, read_file};
use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional, required};
use crate::value::ComponentRef;

pub(crate) static FILE: Function = Function {
    doc: FunctionDoc {
        name: "file",
        summary: "A config file provided to each replica. The path is relative to a per-replica directory and is exposed in a variable: \
         $FILE_APP_TOML for \"app.toml\". For containers, use an absolute path (\"/etc/app.toml\").",
        parameters: &[
            positional("path", "\"app.toml\"", "The path of the config file."),
            required("content", "\"text\"", "The content: a string, template() or secret()."),
            optional(
                "mode",
                "\"0644\"",
                "None",
                "The permission bits in octal; by default \"0644\", or \"0400\" if it contains a secret.",
            ),
            optional(
                "reload",
                "signal(\"HUP\")",
                "None",
                "How to notify a running replica when endpoints in the file change: signal(), restart(), or None.",
            ),
        ],
        example: "files = [file(\"app.toml\", content = template(\"port = {{ ports.http }}\\n\"))]",
    },
    call: |call| {
        let path = call.field("path", |arg| arg.text());
        let content = call.field("content", content);
        let mode = call.field("mode", |arg| {
            let parsed = arg.text()?.parse::<FileMode>();
            parsed.map_err(|error| arg.reject::<()>(error.to_string(), None)).ok()
        });
        let reload = call.field("reload", reload);
        let is_valid = call.broken.is_empty();
        let file = if is_valid {
            path.zip(content).map(|(path, content)| {
                let mut file = ConfigFile { content, mode: FileMode::DEFAULT, reload };
                let usual = if file.secrets().is_empty() { FileMode::DEFAULT } else { FileMode::SECRET };
                file.mode = mode.unwrap_or(usual);
                Component::File(path, Box::new(file))
            })
        } else {
            None
        };
        Outcome::component(file)
    },
};

pub(crate) static TEMPLATE: Function = Function {
    doc: FunctionDoc {
        name: "template",
        summary: "The content of a file, rendered for each replica, and again when endpoints change. The language is \
                  Jinja. It can use ports.http, endpoint.http (the replica's address with that port), volumes.data, \
                  env.NAME, secrets.db_password, endpoints.api.http (a list), address, node, index, service and \
                  cluster; write \"_\" for a \"-\" in a name.",
        parameters: &[positional("text", "\"{{ ports.http }}\"", "The Jinja template source.")],
        example: "template(\"{% for peer in endpoints.api.http %}server {{ peer }};\\n{% endfor %}\")",
    },
    call: |call| {
        let text = call.field("text", |arg| arg.text());
        Outcome::component(text.map(Component::Template))
    },
};

pub(crate) static TEXT_FILE: Function = Function {
    doc: FunctionDoc {
        name: "text_file",
        summary: "Reads a project file as a string.",
        parameters: &[positional("path", "\"nginx.conf.j2\"", "The file, relative to the calling file.")],
        example: "template(text_file(\"nginx.conf.j2\"))",
    },
    call: |call| match read_file(call) {
        Some(FileText { text, .. }) => Outcome::Text(text),
        None => Outcome::Invalid,
    },
};

pub(crate) static SIGNAL: Function = Function {
    doc: FunctionDoc {
        name: "signal",
        summary: "A Unix signal: the stop signal in stop, or the config reload signal in reload.",
        parameters: &[
            positional(
                "name",
                "\"HUP\"",
                "TERM, INT, QUIT, HUP, USR1, USR2 or WINCH; for reload, one of the last four.",
            ),
            optional(
                "to",
                "\"main\"",
                "None",
                "For stop: signal \"all\" of the replica's processes (the default), or only the \"main\" one, which must stop its \
                 children. Reload signals always go to the main process.",
            ),
        ],
        example: "stop = signal(\"QUIT\", to = \"main\")",
    },
    call: |call| {
        let signal = call.field("name", |arg| arg.choice(&StopSignal::ALL));
        let to = call.field("to", |arg| arg.choice(&StopTarget::ALL));
        let signal = call.if_valid(signal);
        Outcome::component(signal.map(|signal| Component::Signal(signal, to)))
    },
};

fn content(arg: &Arg<'_, '_>) -> Option<FileContent> {
    if ComponentRef::from_value(arg.value()).is_none() && arg.value().unpack_str().is_some() {
        return Some(FileContent::Text { text: arg.text()? });
    }
    arg.component("a string, template() or secret()", |component| match component {
        Component::Template(template) => {
            // The file's default mode depends on them. Errors are reported when the whole spec is validated.
            let references = icefield_template::references(&template).unwrap_or_default();
            Some(FileContent::Template { template, references })
        }
        Component::Secret(secret) => Some(FileContent::Secret { secret }),
        _ => None,
    })
}

fn reload(arg: &Arg<'_, '_>) -> Option<Reload> {
    let signal = arg.component("signal() or restart()", |component| match component {
        Component::Restart(policy) if policy.is_default() => Some(None),
        Component::Signal(signal, to) => Some(Some((signal, to))),
        _ => None,
    })?;
    let Some((signal, to)) = signal else { return Some(Reload::Restart) };
    if to == Some(StopTarget::All) {
        return arg.reject("reload signals always go to the main process", "remove \"to\"".to_owned());
    }
    let signal = match signal {
        StopSignal::Hup => ReloadSignal::Hup,
        StopSignal::Usr1 => ReloadSignal::Usr1,
        StopSignal::Usr2 => ReloadSignal::Usr2,
        StopSignal::Winch => ReloadSignal::Winch,
        StopSignal::Term | StopSignal::Int | StopSignal::Quit => {
            let message = format!("{} terminates the process, so it cannot be a reload signal", signal.name());
            return arg.reject(message, "write \"HUP\", \"USR1\", \"USR2\" or \"WINCH\"".to_owned());
        }
    };
    Some(Reload::Signal { signal })
}

/// Reads the argument `files` of a service.
pub(super) fn files(arg: &Arg<'_, '_>) -> Option<BTreeMap<String, ConfigFile>> {
    let mut files = BTreeMap::new();
    let all = arg.items(|item| {
        let (path, file) = item.component("a call to file()", |component| match component {
            Component::File(path, file) => Some((path, *file)),
            _ => None,
        })?;
        Some((path, file))
    })?;
    for (path, file) in all {
        if files.insert(path.clone(), file).is_some() {
            return arg.reject(format!("duplicate file {path:?}"), "remove one of them".to_owned());
        }
    }
    Some(files)
}
