use icefield_spec::Package;

use super::{Function, Outcome};
use crate::arg::Arg;
use crate::component::Component;
use crate::docs::{FunctionDoc, optional, positional};
use crate::loader::resolve_directory;

pub(crate) static DIRECTORY: Function = Function {
    doc: FunctionDoc {
        name: "directory",
        summary: "Packages a local directory for exec(). Nodes get a read-only copy, and changing a file creates a new revision. Excludes \
         `*.star`, `__pycache__`, `.DS_Store`, swap files of editors, and version control metadata such as `.git`.",
        parameters: &[
            positional(
                "path",
                "\"app\"",
                "The directory, relative to the calling file; \".\" is the one of that file.",
            ),
            optional(
                "exclude",
                "[\".venv\", \"*.log\", \"docs/*.pdf\"]",
                "[]",
                "More patterns to exclude: file or directory names at any depth, or relative paths. `*` and `?` are wildcards.",
            ),
        ],
        example: "exec([\"python3\", \"app.py\"], package = directory(\"app\", exclude = [\".venv\"]))",
    },
    call: |call| {
        let from = call.site.call.filename().to_owned();
        let path = call.field("path", |arg| {
            let path = arg.text()?;
            let help = "use a directory inside the project directory";
            match arg.session.locate(resolve_directory, &from, &path) {
                Ok(resolved) => Some(resolved),
                Err(error) => arg.reject(format!("cannot pack {path:?}: {error}"), help.to_owned()),
            }
        });
        let exclude = call.field_or("exclude", Vec::new(), |arg| arg.items(|item| item.text()));
        let path = call.if_valid(path);
        Outcome::component(path.map(|path| Component::Package(Package::Directory { path, exclude })))
    },
};

pub(crate) static FETCH: Function = Function {
    doc: FunctionDoc {
        name: "fetch",
        summary: "Downloads a tar archive (plain, gzip, xz or Zstandard) or a single executable for exec(). `icefield` downloads it once \
         and distributes it to the nodes. A single top-level directory is stripped.",
        parameters: &[
            positional("url", "\"https://example.org/tool-1.2.tar.gz\"", "The download URL."),
            optional(
                "sha256",
                "\"e3b0c44298fc1c14…\"",
                "None",
                "The SHA-256 hash of the downloaded file, as `sha256sum` shows it. Without it, `icefield apply` fails and says which \
                 hash the file has.",
            ),
        ],
        example: "exec([\"./tool\", \"--port\", \"$PORT_HTTP\"], package = fetch(\"https://example.org/tool.tar.gz\", sha256 = \
                  \"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\"))",
    },
    call: |call| {
        let url = call.field("url", |arg| arg.text());
        let sha256 = call.field("sha256", |arg| arg.text());
        let url = call.if_valid(url);
        Outcome::component(url.map(|url| Component::Package(Package::Download { url, sha256 })))
    },
};

/// Reads a package argument.
pub(super) fn package(arg: &Arg<'_, '_>) -> Option<Package> {
    if let Some(path) = arg.value().unpack_str() {
        let function = if path.contains("://") { "fetch" } else { "directory" };
        return arg.reject("a package must be a call to directory() or fetch()", format!("write {function}({path:?})"));
    }
    arg.component("a call to directory() or fetch()", |component| match component {
        Component::Package(package) => Some(package),
        _ => None,
    })
}
