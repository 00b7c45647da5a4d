//! Detects the application type of a repository without `icefield.star`, and generates one.

use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Name, Quota, RepositoryName, Spec, StackName};
use serde::{Deserialize, Serialize};

use crate::compose::{ComposeConversion, ComposeOptions, FILE_NAMES, ProjectEntry, ProjectFiles, convert};
use crate::notes::{Notes, Severity};
use crate::starlark::quote;

/// The reason why no configuration can be generated. Lines after the first give details.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ProposeError(String);

impl ProposeError {
    fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

/// The configuration generated for a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposal {
    /// The repository is a flake with NixOS configurations, which become virtual machines.
    Flake,
    /// The repository is a Compose project.
    Compose {
        /// The name of its file.
        found: &'static str,
        /// The text of `icefield.star`.
        starlark: String,
        /// The differences from Compose, none of which is blocking.
        notes: Notes,
    },
    /// The repository is another application.
    Application {
        /// The file from which the application type was detected.
        found: &'static str,
        /// The text of `icefield.star`.
        starlark: String,
        /// The guesses and risks that the user should review.
        warnings: Vec<String>,
    },
}

/// The way in which clients reach a generated application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exposure {
    /// A route on the shared gateway.
    Route,
    /// A port of its node, in a cluster without a shared gateway.
    NodePort,
}

impl Exposure {
    /// Returns the last line of arguments for the service that clients reach.
    fn routes(self) -> &'static str {
        match self {
            Self::Route => "\n    routes = [route(\"/*\")],",
            Self::NodePort => "",
        }
    }
}

/// Well-known entry points, each with its start command.
const ENTRY_POINTS: [(&str, &str); 7] = [
    ("manage.py", "python3 manage.py runserver --noreload $ICEFIELD_ADDRESS:$PORT"),
    ("app.py", "python3 app.py"),
    ("main.py", "python3 main.py"),
    ("server.py", "python3 server.py"),
    ("server.js", "node server.js"),
    ("index.js", "node index.js"),
    ("app.js", "node app.js"),
];

/// Well-known static site roots, each with its index page.
const SITES: [(&str, &str); 4] =
    [("public/index.html", "public"), ("dist/index.html", "dist"), ("docs/index.html", "docs"), ("index.html", ".")];

/// Generates a configuration from the files of a repository. The team name becomes the cluster name under `icefield dev`. A Compose
/// project consumes the `variables` of the push, and gets the memory limits that the `quota` of its namespace requires.
///
/// # Errors
/// The application type cannot be detected, or the Compose file or Procfile is invalid.
pub fn propose(
    stack: &StackName,
    files: &dyn ProjectFiles,
    variables: &mut BTreeMap<String, String>,
    exposure: Exposure,
    quota: Option<&Quota>,
) -> Result<Proposal, ProposeError> {
    let repository = &stack.repository;
    let name = &repository.team;
    let setup = Setup::of(repository, files, exposure);
    let has = |path: &str| matches!(files.kind(path), ProjectEntry::File | ProjectEntry::Program);
    let read = |path: &str| {
        files.read(path).ok_or_else(|| ProposeError::new(format!("{path} must be a text file of at most 1 MiB")))
    };
    let application = |found, services: String, warnings: Vec<String>| {
        let fleet =
            format!("# For `icefield dev`; a push ignores these two lines.\ncluster(\"{name}\")\nnode(\"dev\")");
        Ok(Proposal::Application { found, starlark: format!("{fleet}\n\n{services}"), warnings })
    };
    let mut program_warnings = Vec::new();
    if setup.starts_slowly {
        program_warnings.push(SLOW_START_WARNING.to_owned());
    }
    // Unlike a static site, a program does not publish the file, and may need it.
    if has(".env") {
        let warning =
            ".env is deployed with the program; to leave it out, write directory(\".\", exclude = [\".env*\"])";
        program_warnings.push(warning.to_owned());
    }
    if let Some(found) = FILE_NAMES.into_iter().find(|file| has(file)) {
        let conversion = compose(stack, files, std::mem::take(variables), exposure, quota)?;
        return Ok(Proposal::Compose { found, starlark: conversion.starlark(name.as_str()), notes: conversion.notes });
    }
    if let Some(found) = ["Containerfile", "Dockerfile"].into_iter().find(|file| has(file)) {
        return application(found, container(&setup.name("web"), &read(found)?, exposure), Vec::new());
    }
    if has("Procfile") {
        return application("Procfile", procfile(&read("Procfile")?, &setup)?, program_warnings);
    }
    let flake = files.read("flake.nix").unwrap_or_default();
    if flake.contains("nixosConfigurations") {
        return Ok(Proposal::Flake);
    }
    if package_json(files).is_some_and(|package| package["scripts"]["start"].is_string()) {
        return application("package.json", setup.service("web", "npm start", ""), program_warnings);
    }
    // Scripts next to `index.html` are assets of the site, not servers.
    let is_site = has("index.html") && !has("package.json");
    if let Some((found, command)) =
        ENTRY_POINTS.into_iter().find(|(file, _)| has(file) && !(is_site && file.ends_with(".js")))
    {
        let (command, server) = python_server(found, files).unwrap_or_else(|| (command.into(), None));
        return application(found, setup.with_python_library(server).service("web", &command, ""), program_warnings);
    }
    match SITES.into_iter().find(|(file, _)| has(file)) {
        Some((found, directory)) => application(found, site(&setup.name("web"), directory, exposure), Vec::new()),
        // Last, because it needs Nix on the servers, and a guess.
        None if has_packages(&flake) => {
            let program = flake_program(&flake).unwrap_or(repository.name.as_ref().unwrap_or(name).as_str());
            let warning =
                format!("the program's name is a guess; change it in nix() if the package has no bin/{program}");
            application("flake.nix", flake_package(&setup.name("web"), program, exposure), vec![warning])
        }
        None => Err(ProposeError::new(
            "cannot detect how to run this repository\nadd icefield.star, compose.yaml, a Dockerfile, a Procfile, a flake.nix with \
             packages or nixosConfigurations, a package.json with a start script, app.py or index.html",
        )),
    }
}

/// Returns a warning about the services that stay down after a crash, which is the default of Compose.
pub fn restart_warning(spec: &Spec) -> Option<String> {
    let services = spec.services.iter().filter(|(_, service)| service.unit.restart.attempts == Some(0));
    let names: Vec<String> = services.map(|(name, _)| name.to_string()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "{} will stay down after a crash; set restart to \"always\" in icefield.star, or without one in the Compose file",
        names.join(", ")
    ))
}

fn compose(
    stack: &StackName,
    files: &dyn ProjectFiles,
    mut environment: BTreeMap<String, String>,
    exposure: Exposure,
    quota: Option<&Quota>,
) -> Result<ComposeConversion, ProposeError> {
    // The real location of the checkout must not influence the result.
    const DIRECTORY: &str = "/repository";
    environment.insert("PWD".to_owned(), DIRECTORY.to_owned());
    let options = ComposeOptions {
        directory: DIRECTORY.into(),
        environment,
        name: Some(stack.team().to_string()),
        has_gateway: exposure == Exposure::Route,
        is_branch: stack.branch.is_some(),
        reserve_memory_limits: quota.is_some_and(|quota| quota.memory.is_some() && !quota.privileged),
        ..ComposeOptions::default()
    };
    let conversion = convert(&options, files)
        .map_err(|error| ProposeError::new(format!("cannot load the Compose project: {error}")))?;
    if conversion.root != options.directory {
        return Err(ProposeError::new("the Compose project uses files outside the repository"));
    }
    if conversion.notes.is_blocking() {
        let notes = conversion.notes.section(Severity::Blocking);
        return Err(ProposeError::new(format!("the Compose project cannot run as it is\n{}", notes.trim_end())));
    }
    Ok(conversion)
}

fn package_json(files: &dyn ProjectFiles) -> Option<serde_json::Value> {
    serde_json::from_str(&files.read("package.json")?).ok()
}

/// Returns the command for a WSGI or ASGI application, and the server to install for it, if any.
fn python_server(file: &str, files: &dyn ProjectFiles) -> Option<(String, Option<&'static str>)> {
    let module = file.strip_suffix(".py")?;
    let text = files.read(file)?;
    // Returns the variable of the first line like `app = Flask(`, and true if that is at the top level.
    let variable = |class: &str| {
        text.lines().find_map(|line| {
            let (name, value) = line.split_once('=')?;
            let called = value.split_once('(')?.0.trim();
            let name = name.split(':').next()?.trim();
            let is_name =
                !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
            (is_name && called.rsplit('.').next() == Some(class)).then(|| (name, line.starts_with(name)))
        })
    };
    let command = |text: String, server| Some((text, Some(server)));
    let uvicorn = "uvicorn --host $ICEFIELD_ADDRESS --port $PORT";
    let gunicorn = "gunicorn --bind $ICEFIELD_ADDRESS:$PORT";
    match (variable("FastAPI"), variable("Flask")) {
        (Some((name, true)), _) => command(format!("python3 -m {uvicorn} {module}:{name}"), "uvicorn"),
        (Some(_), _) => command(format!("python3 -m {uvicorn} --factory {module}:create_app"), "uvicorn"),
        // Without requirements, the node's own Flask is used, and its node may have no other server.
        (_, Some(_)) if !has_requirements(files) => {
            Some((format!("python3 -m flask --app {module} run --host $ICEFIELD_ADDRESS --port $PORT"), None))
        }
        (_, Some((name, true))) => command(format!("{gunicorn} {module}:{name}"), "gunicorn"),
        (_, Some(_)) => command(format!("{gunicorn} '{module}:create_app()'"), "gunicorn"),
        (None, None) => None,
    }
}

fn has_requirements(files: &dyn ProjectFiles) -> bool {
    let is_requirement = |line: &str| !line.trim().is_empty() && !line.starts_with('#');
    files.read("requirements.txt").is_some_and(|text| text.lines().any(is_requirement))
}

/// Returns true if the Procfile, or a script that it names, has the word `python`.
fn calls_unversioned_python(files: &dyn ProjectFiles) -> bool {
    let has_python = |script: &str| script_words(script).any(|word| word == "python");
    let procfile = files.read("Procfile").unwrap_or_default();
    let may_be_script = |word: &&str| !word.starts_with('/') && (word.contains('/') || word.ends_with(".sh"));
    let paths: BTreeSet<&str> = script_words(&procfile).filter(may_be_script).collect();
    has_python(&procfile) || paths.iter().filter_map(|path| files.read(path)).any(|script| has_python(&script))
}

/// Splits a script into words, including its shebang but no comment lines.
fn script_words(script: &str) -> impl Iterator<Item = &str> {
    let lines = script.lines().filter(|line| line.starts_with("#!") || !line.trim_start().starts_with('#'));
    lines.flat_map(|line| line.split([' ', '\t', ':', ';', '&', '|', '(', '"', '\'']))
}

/// Returns true if a flake has the output `packages`, as opposed to the list of that name in a development shell. It goes by the text,
/// because detection runs without Nix and without a network.
fn has_packages(flake: &str) -> bool {
    let mut definitions = flake.split(['\n', ';', '{']).filter_map(|part| part.trim().strip_prefix("packages"));
    definitions.any(|rest| match rest.trim_start().strip_prefix('=') {
        Some(value) => !value.contains('[') && !value.trim_start().starts_with("with "),
        None => rest.starts_with('.') && rest.contains('='),
    })
}

/// Guesses the program of a flake's package, from the attributes that `nix run` uses.
fn flake_program(flake: &str) -> Option<&str> {
    let declared = string_after(flake, "mainProgram").or_else(|| string_after(flake, "pname"));
    let declared = declared.or_else(|| string_after(flake, "Bin"));
    let program = declared.or_else(|| string_after(flake, "name").map(without_version))?;
    (!program.is_empty() && !program.contains('$')).then_some(program)
}

/// Returns the first string in Nix code that is assigned or passed to `word`. A capitalized word may be the end of a longer name.
fn string_after<'a>(code: &'a str, word: &str) -> Option<&'a str> {
    code.match_indices(word).find_map(|(start, _)| {
        if word.starts_with(char::is_lowercase) && code[..start].ends_with(char::is_alphanumeric) {
            return None;
        }
        let value = code[start + word.len()..].trim_start().trim_start_matches('=').trim_start();
        let (text, _) = value.strip_prefix('"')?.split_once('"')?;
        (!text.starts_with('$')).then_some(text)
    })
}

/// Removes the version from a derivation's name. As in Nix, it starts at the first dash that no letter follows.
fn without_version(name: &str) -> &str {
    let dash = name.match_indices('-').find(|(index, _)| !name[index + 1..].starts_with(char::is_alphabetic));
    dash.map_or(name, |(index, _)| &name[..index])
}

fn flake_package(name: &str, program: &str, exposure: Exposure) -> String {
    format!(
        "service({name},\n    # The program must be in the package's bin/, and listen on 0.0.0.0:$PORT.\n    \
         run = nix(\".#default\", [{}]),\n    \
         ports = {{\"http\": dynamic()}}, env = {{\"PORT\": \"$PORT_HTTP\"}},\n    \
         health = tcp(\"http\"), memory = \"512MiB\",{}\n)\n",
        quote(program),
        exposure.routes()
    )
}

fn container(name: &str, dockerfile: &str, exposure: Exposure) -> String {
    let exposed = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| word.eq_ignore_ascii_case("EXPOSE"))?;
        words.next()?.trim_end_matches("/tcp").parse::<u16>().ok()
    };
    let port = dockerfile.lines().rev().find_map(exposed).unwrap_or(8080);
    let publish = if exposure == Exposure::NodePort { ", publish = {\"http\": dynamic()}" } else { "" };
    let routes = exposure.routes();
    format!(
        "service({name},\n    run = container(dockerfile(\".\"){publish}),\n    \
         ports = {{\"http\": {port}}}, env = {{\"PORT\": \"{port}\"}},\n    health = tcp(\"http\"), memory = \"512MiB\",{routes}\n)\n"
    )
}

fn site(name: &str, directory: &str, exposure: Exposure) -> String {
    format!(
        "service({name},\n    \
         run = exec([\"python3\", \"-m\", \"http.server\", \"--bind\", \"$ICEFIELD_ADDRESS\", \"$PORT_HTTP\"],\n        \
         package = directory({}, exclude = [\".env*\"])),\n    \
         ports = {{\"http\": dynamic()}}, health = http(\"/\", port = \"http\"),{}\n)\n",
        quote(directory),
        exposure.routes()
    )
}

fn procfile(text: &str, setup: &Setup<'_>) -> Result<String, ProposeError> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let process = |line: &str| {
        let (name, command) = line.split_once(':')?;
        Some((Name::new(&name.trim().to_ascii_lowercase().replace('_', "-")).ok()?, command.trim().to_owned()))
    };
    let unreadable = || ProposeError::new("invalid Procfile: expected lines like `web: python3 app.py`");
    let processes: Vec<(Name, String)> = lines.map(process).collect::<Option<_>>().ok_or_else(unreadable)?;
    let has_release = processes.iter().any(|(name, _)| *name == "release");
    let release = setup.name("release");
    let after = if has_release { format!(" after = [job({release})],") } else { String::new() };
    let declare = |(name, command): &(Name, String)| match name.as_str() {
        "release" => format!("job({release},\n{}\n)\n", setup.run(command)),
        name => setup.service(name, command, &after),
    };
    if processes.is_empty() {
        return Err(unreadable());
    }
    Ok(processes.iter().map(declare).collect::<Vec<_>>().join("\n"))
}

/// The parts that all processes of an application share.
struct Setup<'a> {
    /// The service name prefix, for a team's additional repositories.
    prefix: Option<&'a Name>,
    /// The commands that prepare the application at replica startup.
    steps: Vec<String>,
    /// True if the steps download or build something.
    starts_slowly: bool,
    exposure: Exposure,
}

const PIP: &str = "pip install -q -r requirements.txt";
const ACTIVATE_VENV: &str = ". .venv/bin/activate";
const SLOW_START_WARNING: &str = "pip or npm runs whenever a replica starts, which also delays waking under auto(min = 0); \
                                  a Dockerfile installs and builds only once";

impl<'a> Setup<'a> {
    fn of(repository: &'a RepositoryName, files: &dyn ProjectFiles, exposure: Exposure) -> Self {
        let mut steps = Vec::new();
        if has_requirements(files) {
            steps.extend(["python3 -m venv .venv", ACTIVATE_VENV, PIP]);
        }
        if let Some(package) = package_json(files) {
            if ["dependencies", "devDependencies"]
                .iter()
                .any(|kind| package[kind].as_object().is_some_and(|all| !all.is_empty()))
            {
                steps.push(if files.kind("package-lock.json") == ProjectEntry::File {
                    "npm ci"
                } else {
                    "npm install"
                });
            }
            if package["scripts"]["build"].is_string() {
                steps.push("npm run build");
            }
        }
        let starts_slowly = !steps.is_empty();
        // Debian has only `python3`. A virtual environment adds `python`, and without pip it needs no download.
        if !has_requirements(files) && calls_unversioned_python(files) {
            steps.extend(["python3 -m venv --without-pip --system-site-packages .venv", ACTIVATE_VENV]);
        }
        let steps = steps.into_iter().map(String::from).collect();
        Self { prefix: repository.name.as_ref(), steps, starts_slowly, exposure }
    }

    /// Installs an extra library in addition to `requirements.txt`.
    fn with_python_library(mut self, library: Option<&str>) -> Self {
        if let Some((step, library)) = self.steps.iter_mut().find(|step| *step == PIP).zip(library) {
            *step = format!("{PIP} {library}");
        }
        self
    }

    /// Returns the name of a process as a literal. The repositories of a team share a namespace, so only one can have `web`.
    fn name(&self, process: &str) -> String {
        match (self.prefix, process) {
            (None, process) => quote(process),
            (Some(prefix), "web") => quote(prefix.as_str()),
            (Some(prefix), process) => quote(&format!("{prefix}-{process}")),
        }
    }

    /// Returns the arguments of a service or job that runs a shell command.
    fn run(&self, command: &str) -> String {
        // A package is read-only, so libraries are installed into a copy.
        let copy: &[&str] = if self.steps.is_empty() { &[] } else { &["cp -R \"$PACKAGE\"/. .", "chmod -R u+w ."] };
        let copy = copy.iter().copied();
        let script =
            copy.chain(self.steps.iter().map(String::as_str)).chain([command]).collect::<Vec<_>>().join(" && ");
        let workdir = if self.steps.is_empty() { "" } else { " process = process(workdir = \".\")," };
        let script = quote(&script.replace('$', "$$"));
        format!(
            "    run = exec([\"sh\", \"-c\", {script}],\n        package = directory(\".\")),\n    memory = \"512MiB\",{workdir}"
        )
    }

    /// Generates a service definition. The `web` service gets a port.
    fn service(&self, name: &str, command: &str, more: &str) -> String {
        let grace = if self.starts_slowly { ", grace = \"5m\"" } else { "" };
        let rest = match name {
            "web" => format!(
                "\n    # The program must listen on 0.0.0.0:$PORT.\n    \
                 ports = {{\"http\": dynamic()}}, health = tcp(\"http\"{grace}),\n    \
                 env = {{\"PORT\": \"$PORT_HTTP\", \"PYTHONUNBUFFERED\": \"1\"}},{}",
                self.exposure.routes()
            ),
            _ => "\n    env = {\"PYTHONUNBUFFERED\": \"1\"},".to_owned(),
        };
        format!("service({},\n{}{more}{rest}\n)\n", self.name(name), self.run(command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_of_a_flake_is_named_as_by_nix_run() {
        for (code, expected) in [
            (r#"{name="hello-1.0";}"#, Some("hello")),
            (r#"hostname = "a"; name = "my-app-${version}";"#, Some("my-app")),
            (r#"name = "a"; pname="app-2";"#, Some("app-2")),
            (r#"pname = "a"; meta.mainProgram = "serve";"#, Some("serve")),
            (r#"writeShellScriptBin "run" text"#, Some("run")),
            (r#"pname = "${name}";"#, None),
        ] {
            assert_eq!(flake_program(code), expected, "{code}");
        }
    }
}
