use icefield_spec::{Closures, NixFile, NixSource, NixText, NixosContainer, Run};
use starlark::values::Value;
use starlark::values::list::ListRef;

use super::module::nix_module;
use super::network::{PUBLISH, published};
use super::{Function, Outcome, package};
use crate::arg::Arg;
use crate::component::{Component, NixCode};
use crate::docs::{FunctionDoc, optional, positional};
use crate::value::ComponentRef;

pub(crate) static EXEC: Function = Function {
    doc: FunctionDoc {
        name: "exec",
        summary: "Runs a program that is installed on the node or comes with its own files. Arguments may refer to the replica's \
                  variables: $PORT_HTTP is its port \"http\", $ICEFIELD_INDEX its index. Write $$ for a plain $.",
        parameters: &[
            positional("command", "[\"python3\", \"-m\", \"http.server\"]", "The program and its arguments."),
            optional(
                "package",
                "directory(\"app\")",
                "None",
                "Files to ship, from directory() or fetch(). Their directory, $PACKAGE, is the working directory and is searched \
                 first for the executable.",
            ),
        ],
        example: "exec([\"python3\", \"-m\", \"http.server\", \"$PORT_HTTP\"])",
    },
    call: |call| {
        let command = call.field("command", host_command);
        let package = call.field("package", package::package);
        let command = call.if_valid(command);
        Outcome::component(command.map(|command| {
            Component::Run(match package {
                Some(package) => Run::Package { package, command },
                None => Run::Exec { command },
            })
        }))
    },
};

pub(crate) static NIX: Function = Function {
    doc: FunctionDoc {
        name: "nix",
        summary: "Runs a program that Nix builds. In a team's stack it runs as a container of its closure, unless the team has \
                  namespace(host_processes = True).",
        parameters: &[
            positional(
                "package",
                "\".#web\"",
                "An attribute path of nixpkgs (\"redis\"), a flake reference (\"github:o/r#name\", \".#web\"), nix_file() or \
                 nix_text().",
            ),
            positional("command", "[\"redis-server\"]", "The program within the package and its arguments."),
        ],
        example: "nix(\"redis\", [\"redis-server\", \"--port\", \"$PORT_REDIS\"])",
    },
    call: |call| {
        let package = call.field("package", nix_source);
        let command = call.field("command", command);
        let closures = Closures::new();
        Outcome::component(
            package.zip(command).map(|(package, command)| Component::Run(Run::Nix { package, command, closures })),
        )
    },
};

pub(crate) static NIXOS: Function = Function {
    doc: FunctionDoc {
        name: "nixos",
        summary: "Runs NixOS modules as a container with its own systemd. Its root file system is on the volume \"state\", which is \
                  added unless it is declared. The defaults of memory and stop_grace are 512MiB and 150s.",
        parameters: &[
            positional("modules", "[nix_file(\"web.nix\")]", "The modules, from nix_file() or nix_text()."),
            optional("nixpkgs", "\"github:NixOS/nixpkgs/nixos-26.05\"", "None", "The nixpkgs to use."),
            PUBLISH,
            optional("ephemeral", "True", "False", "True to keep no state, so that replicas can start on any node."),
        ],
        example: "nixos([nix_text(\"nginx\", \"{ services.nginx.enable = true; }\")], publish = {\"http\": 8080})",
    },
    call: |call| {
        let modules = call.field("modules", |arg| arg.items(nix_module));
        let nixpkgs = call.field("nixpkgs", |arg| arg.text());
        let publish = call.field("publish", published).unwrap_or_default();
        let ephemeral = call.field_or("ephemeral", false, |arg| arg.flag());
        let system =
            modules.map(|modules| NixosContainer { modules, nixpkgs, publish, ephemeral, closures: Closures::new() });
        Outcome::component(system.map(|system| Component::Run(Run::Nixos(Box::new(system)))))
    },
};

/// Reads the source that a program is built from.
fn nix_source(arg: &Arg<'_, '_>) -> Option<NixSource> {
    if ComponentRef::from_value(arg.value()).is_none() && arg.value().unpack_str().is_some() {
        return arg.text().map(NixSource::Reference);
    }
    let expected = "a string, nix_file(\"…\") or nix_text(\"name\", \"…\")";
    let code = arg.component(expected, |component| match component {
        Component::Code(code) => Some(code),
        _ => None,
    })?;
    let NixCode { module, attribute } = code;
    Some(match module.path {
        Some(file) => NixSource::File(NixFile { file, attribute }),
        None => NixSource::Text(NixText { name: module.name, text: module.text, attribute }),
    })
}

/// Reads a program and its arguments.
pub(super) fn command(arg: &Arg<'_, '_>) -> Option<Vec<String>> {
    if arg.value().unpack_str().is_some()
        && let Some(words) = words(arg.value())
    {
        return arg.reject("a command is a list: the program and its arguments", list_hint(&words));
    }
    arg.items(|item| item.text())
}

/// Reads the command of a host process. Unlike a container's, its first word is always the program.
fn host_command(arg: &Arg<'_, '_>) -> Option<Vec<String>> {
    let command = command(arg)?;
    let Some((program, arguments)) = command.split_first() else { return Some(command) };
    // A path may have spaces.
    if program.trim().split_once(' ').is_some_and(|(first, _)| !first.contains('/')) {
        let words: Vec<String> = program.split_whitespace().map(str::to_owned).chain(arguments.to_vec()).collect();
        return arg.reject(format!("the program's name {program:?} has a space"), list_hint(&words));
    }
    Some(command)
}

/// Returns the hint for a command that was written as for a shell.
fn list_hint(words: &[String]) -> String {
    let needs_shell = words.iter().any(|word| word.contains(['|', '&', ';', '<', '>', '*', '"', '\'']));
    let list = if needs_shell { format_list(&["sh".into(), "-c".into(), words.join(" ")]) } else { format_list(words) };
    format!("write {list}; commands are not run through a shell")
}

/// Returns the words of a command that is written as plain text, or as a plain list where exec() is needed.
pub(super) fn words(value: Value<'_>) -> Option<Vec<String>> {
    if let Some(text) = value.unpack_str() {
        return Some(text.split_whitespace().map(str::to_owned).collect());
    }
    let list = ListRef::from_value(value)?.content();
    let words: Option<Vec<String>> = list.iter().map(|word| word.unpack_str().map(str::to_owned)).collect();
    words.filter(|words| !words.is_empty())
}

/// Formats `words` as a list.
pub(super) fn format_list(words: &[String]) -> String {
    const MAX_SHOWN: usize = 6;
    let mut quoted: Vec<String> = words.iter().take(MAX_SHOWN).map(|word| format!("{word:?}")).collect();
    if words.len() > MAX_SHOWN {
        quoted.push("…".into());
    }
    format!("[{}]", quoted.join(", "))
}
