//! Generates a Dockerfile for a project that has none.
//!
//! Dependencies are installed in a stage with compilers, which sees only the files that list them. So they stay cached while the source
//! changes. The files use nothing that Podman 4.3 or Docker lacks.

mod go;
mod node;
mod python;
mod site;
#[cfg(test)]
mod tests;
mod version;

use icefield_spec::Dockerfile;

use crate::compose::{ProjectEntry, ProjectFiles};
use crate::propose::ProposeError;

/// The files of languages that need a Dockerfile of their own. Their projects often have a `package.json` or an `index.html`, too.
const OTHER_LANGUAGES: [&str; 8] =
    ["Cargo.toml", "Gemfile", "build.gradle", "build.gradle.kts", "composer.json", "index.php", "mix.exs", "pom.xml"];

const DEBIAN: &str = "debian:trixie-slim";

/// The content of `.dockerignore` for a working directory, which unlike a commit has these.
pub const IGNORED_FILES: &str = ".git\n.env\n.venv\n__pycache__\nnode_modules\n";

/// A generated Dockerfile, and what its service needs.
#[derive(Debug, Default)]
pub(crate) struct GeneratedImage {
    /// The file that identifies the kind of project.
    pub(crate) found: &'static str,
    pub(crate) dockerfile: String,
    /// The port that programs of this kind use if they ignore `$PORT`.
    pub(crate) port: u16,
    /// True for a web server with files, which needs little memory and reads no variables.
    pub(crate) is_static: bool,
    /// The directory that must outlive a release.
    pub(crate) data: Option<&'static str>,
    pub(crate) warnings: Vec<String>,
}

/// Returns the image for a project; `None` if it is not recognised. With a `procfile`, the image needs no command.
pub(crate) fn generate(
    files: &dyn ProjectFiles,
    procfile: Option<&str>,
) -> Result<Option<GeneratedImage>, ProposeError> {
    let project = &Project { files, procfile };
    if project.first(&OTHER_LANGUAGES).is_some() {
        return Ok(None);
    }
    for generator in [go::generate, python::generate, node::generate] {
        if let Some(image) = generator(project)? {
            return Ok(Some(image));
        }
    }
    if procfile.is_none() {
        return Ok(site::generate(project));
    }
    let dockerfile = format!("FROM {DEBIAN}\nWORKDIR /app\nCOPY . .\n");
    Ok(Some(GeneratedImage { found: "Procfile", dockerfile, port: 8080, ..GeneratedImage::default() }))
}

/// Returns a warning if the project seems to use SQLite. It is for an image without a volume.
pub(crate) fn sqlite_warning(files: &dyn ProjectFiles) -> Option<String> {
    const FILES: [&str; 9] = [
        "Dockerfile",
        "Gemfile",
        "app.py",
        "app/__init__.py",
        "config.py",
        "go.mod",
        "main.py",
        "package.json",
        "prisma/schema.prisma",
    ];
    let project = Project { files, procfile: None };
    let django = python::django_settings(&project).map(|(_, settings)| settings);
    FILES.map(|file| project.text(file)).into_iter().chain(django).any(|text| text.contains("sqlite")).then(|| {
        "the project mentions SQLite, but every restart discards the files outside volumes. Keep the database in a directory such as \
         /data, and add the line `VOLUME /data` to the Dockerfile, which `icefield init` writes if there is none"
            .to_owned()
    })
}

struct Project<'a> {
    files: &'a dyn ProjectFiles,
    procfile: Option<&'a str>,
}

impl Project<'_> {
    fn has(&self, path: &str) -> bool {
        matches!(self.files.kind(path), ProjectEntry::File | ProjectEntry::Program)
    }

    fn has_directory(&self, path: &str) -> bool {
        self.files.kind(path) == ProjectEntry::Directory
    }

    fn first(&self, paths: &[&'static str]) -> Option<&'static str> {
        paths.iter().copied().find(|path| self.has(path))
    }

    /// Returns the text of a file; empty if it is missing.
    fn text(&self, path: &str) -> String {
        self.files.read(path).unwrap_or_default()
    }

    /// True if a line of the Procfile has one of these words.
    fn procfile_calls(&self, programs: &[&str]) -> bool {
        let mut words = self.procfile.unwrap_or_default().split([' ', '\t', '\r', '\n', ':', ';', '&']);
        words.any(|word| programs.contains(&word))
    }
}

/// Returns the start of a `RUN` whose command gets the variables that the application has at run time.
fn run_with_variables() -> String {
    let id = Dockerfile::ENV_SECRET;
    format!("RUN --mount=type=secret,id={id} [ ! -f /run/secrets/{id} ] || . /run/secrets/{id}; \\\n    ")
}

/// Returns a step of the build that depends on the application's variables, and so is repeated if they change.
fn build_step(command: &str) -> String {
    format!("ARG {}\n{}{command}\n", Dockerfile::ENV_VERSION_ARGUMENT, run_with_variables())
}

/// Returns the step that writes `text`, which has no single quote. Podman 4.3 has no here-documents.
fn write_file(path: &str, text: &str) -> String {
    let lines: String = text.lines().map(|line| format!("    '{line}' \\\n")).collect();
    format!("RUN printf '%s\\n' \\\n{lines}    > {path}\n")
}

/// Returns the step that installs Debian packages, if there are any.
fn install_packages(packages: &[&str]) -> String {
    match packages {
        [] => String::new(),
        _ => format!(
            "RUN apt-get update && apt-get install -y --no-install-recommends {} && rm -rf /var/lib/apt/lists\n",
            packages.join(" ")
        ),
    }
}

/// Returns the last lines of a Dockerfile. A Procfile takes the place of the `command`, which is for a shell.
fn serve(port: u16, command: Option<&str>) -> String {
    let command = command.map(|command| format!("CMD {command}\n")).unwrap_or_default();
    format!("ENV PORT={port}\nEXPOSE {port}\n{command}")
}
