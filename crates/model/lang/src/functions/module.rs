use icefield_spec::NixModule;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::call::Call;
use crate::component::{Component, NixCode};
use crate::docs::{FunctionDoc, optional, positional};
use crate::loader::resolve;

pub(crate) static NIX_FILE: Function = Function {
    doc: FunctionDoc {
        name: "nix_file",
        summary: "A Nix file: a NixOS module, or the source of a program for nix().",
        parameters: &[
            positional("path", "\"base.nix\"", "The file, relative to the calling file."),
            optional("attribute", "\"web\"", "None", "For nix(): the attribute with the package."),
        ],
        example: "nix_file(\"base.nix\")",
    },
    call: |call| {
        let read = read_file(call);
        let attribute = call.field_or("attribute", String::new(), |arg| arg.text());
        let code = read.map(|FileText { path, name, text }| {
            // Nix sees only the project directory, so a file from elsewhere in the repository is like inline code.
            let path = if path.starts_with("../") { None } else { Some(path) };
            Component::Code(NixCode { module: NixModule { name, text, path }, attribute })
        });
        Outcome::component(code)
    },
};

pub(crate) static NIX_TEXT: Function = Function {
    doc: FunctionDoc {
        name: "nix_text",
        summary: "Inline Nix code: a NixOS module, or a package expression for nix().",
        parameters: &[
            positional("name", "\"motd\"", "A name for the Nix snippet."),
            positional("text", "\"{ … }\"", "The module, or the expression, in Nix."),
            optional("attribute", "\"web\"", "None", "For nix(): the attribute with the package."),
        ],
        example: "nix_text(\"motd\", \"{ users.motd = \\\"hello\\\"; }\")",
    },
    call: |call| {
        let name = call.field("name", |arg| arg.text());
        let text = call.field("text", |arg| arg.text());
        let attribute = call.field_or("attribute", String::new(), |arg| arg.text());
        let code = name
            .zip(text)
            .map(|(name, text)| Component::Code(NixCode { module: NixModule { name, text, path: None }, attribute }));
        Outcome::component(code)
    },
};

/// A file that has been read.
pub(super) struct FileText {
    /// The path, relative to the root file's directory.
    pub(super) path: String,
    /// The last part of the path.
    pub(super) name: String,
    pub(super) text: String,
}

/// Reads the file that the argument `path` names.
pub(super) fn read_file(call: &mut Call<'_, '_>) -> Option<FileText> {
    let session = call.session;
    let from = call.site.call.filename().to_owned();
    call.field("path", |arg| {
        let path = arg.text()?;
        let resolved = session.locate(resolve, &from, &path);
        let Ok(resolved) = resolved.map_err(|error| {
            let help = "use a file inside the project directory";
            arg.reject::<()>(format!("cannot read {path:?}: {error}"), help.to_owned());
        }) else {
            return None;
        };
        match session.read(&resolved) {
            Ok(text) => {
                let name = resolved.rsplit('/').next().unwrap_or(&resolved).to_owned();
                Some(FileText { path: resolved, name, text })
            }
            Err(error) => arg.reject(format!("cannot read {path:?}: {error}"), error.help().map(str::to_owned)),
        }
    })
}

/// Reads an item of a list of modules.
pub(super) fn nix_module(arg: &Arg<'_, '_>) -> Option<NixModule> {
    let code = arg.component("a module: nix_file(\"…\") or nix_text(\"name\", \"…\")", |component| match component
    {
        Component::Code(code) => Some(code),
        _ => None,
    })?;
    if code.attribute.is_empty() {
        return Some(code.module);
    }
    arg.reject("attribute is not supported for NixOS modules", "remove attribute".to_owned())
}
