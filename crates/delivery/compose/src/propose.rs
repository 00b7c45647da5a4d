//! Detects the application type of a repository without `icefield.star`, and generates one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use icefield_spec::{Name, Quota, SecretName, Spec, StackName};
use serde::{Deserialize, Serialize};

use crate::compose::{
    ComposeConversion, ComposeError, ComposeOptions, FILE_NAMES, ProjectEntry, ProjectFiles, convert,
};
use crate::dockerfile::{GeneratedImage, generate, sqlite_warning};
use crate::notes::{Notes, Severity};
use crate::starlark::{block, quote};

/// The reason why no configuration can be generated. Lines after the first give details.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ProposeError(String);

impl ProposeError {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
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
        /// The text of the `Dockerfile` that it refers to, if that has to be written too.
        dockerfile: Option<String>,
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

/// The place where a repository is to run.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    /// The stack. Its team's name becomes the cluster name under `icefield dev`.
    pub stack: &'a StackName,
    /// The way in which clients reach it.
    pub exposure: Exposure,
    /// The push that deploys it; `None` if the result is written into the project.
    pub push: Option<Push<'a>>,
}

/// The circumstances of a push.
#[derive(Debug, Clone, Copy)]
pub struct Push<'a> {
    /// The project's directory in the repository; empty for the root.
    pub directory: &'a str,
    /// The secrets of the stack's namespace.
    pub secrets: &'a BTreeSet<SecretName>,
    /// The quota of that namespace, which may require memory limits.
    pub quota: Option<&'a Quota>,
}

/// Generates a configuration from the files of a repository. A Compose project consumes the `variables` of the push, and another
/// application their `PORT`.
///
/// # Errors
/// The application type cannot be detected, or a file that describes it is invalid.
pub fn propose(
    destination: &Destination<'_>,
    files: &dyn ProjectFiles,
    variables: &mut BTreeMap<String, String>,
) -> Result<Proposal, ProposeError> {
    let repository = &destination.stack.repository;
    let name = &repository.team;
    let has = |path: &str| matches!(files.kind(path), ProjectEntry::File | ProjectEntry::Program);
    let application = |found, services: String, dockerfile, warnings| {
        let fleet =
            format!("# For `icefield dev`; a push ignores these two lines.\ncluster(\"{name}\")\nnode(\"dev\")");
        Ok(Proposal::Application { found, starlark: format!("{fleet}\n\n{services}"), dockerfile, warnings })
    };
    if let Some(found) = FILE_NAMES.into_iter().find(|file| has(file)) {
        let conversion = compose(destination, files, std::mem::take(variables))?;
        return Ok(Proposal::Compose { found, starlark: conversion.starlark(name.as_str()), notes: conversion.notes });
    }
    let port = variables.remove("PORT").map(|port| port.parse::<u16>()).transpose();
    let port = port.map_err(|_| ProposeError::new("PORT must be a number from 1 to 65535"))?;
    let mut services = Services {
        destination,
        image: "dockerfile(\".\")",
        generated: &GeneratedImage::default(),
        port,
        is_python: false,
    };
    if let Some(found) = ["Containerfile", "Dockerfile"].into_iter().find(|file| has(file)) {
        let has_volume = files.read(found).is_some_and(|text| text.lines().any(|line| line.starts_with("VOLUME")));
        let warning = sqlite_warning(files).filter(|_| !has_volume);
        services.is_python = ["requirements.txt", "pyproject.toml", "Pipfile"].into_iter().any(has);
        return application(found, services.service("web", None, ""), None, Vec::from_iter(warning));
    }
    let unreadable = || ProposeError::new("Procfile must be a text file of at most 1 MiB");
    let procfile = has("Procfile").then(|| files.read("Procfile").ok_or_else(unreadable)).transpose()?;
    let flake = files.read("flake.nix").unwrap_or_default();
    if procfile.is_none() && flake.contains("nixosConfigurations") {
        return Ok(Proposal::Flake);
    }
    if let Some(mut image) = generate(files, procfile.as_deref())? {
        image.warnings.extend(sqlite_warning(files).filter(|_| image.data.is_none() && !image.is_static));
        let mut text = String::new();
        if destination.push.is_some() {
            text = format!("DOCKERFILE = {}\n\n", block(&image.dockerfile));
            services.image = "dockerfile(\".\", text = DOCKERFILE)";
        }
        let services =
            Services { generated: &image, port: port.filter(|_| !image.is_static).or(Some(image.port)), ..services };
        text += &procfile
            .as_deref()
            .map_or_else(|| Ok(services.service("web", None, "")), |lines| services.procfile(lines))?;
        let found = if procfile.is_some() { "Procfile" } else { image.found };
        return application(found, text, destination.push.is_none().then_some(image.dockerfile), image.warnings);
    }
    // Last, because it needs Nix on the servers, and a guess.
    if has_packages(&flake) {
        let program = flake_program(&flake).unwrap_or(repository.name.as_ref().unwrap_or(name).as_str());
        let warning = format!("the program's name is a guess; change it in nix() if the package has no bin/{program}");
        return application(
            "flake.nix",
            flake_package(&services.name("web"), program, destination.exposure),
            None,
            vec![warning],
        );
    }
    Err(ProposeError::new(
        "cannot detect how to run this repository\nadd a Dockerfile; for Node, Python or Go, a Procfile with the line `web: COMMAND` will \
         do\nif the project is in a subdirectory, use `git push -o directory=PATH`\nif its Compose file has another name, add \
         a compose.yaml with the line `include: [NAME]`",
    ))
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
    Destination { stack, exposure, push }: &Destination<'_>,
    files: &dyn ProjectFiles,
    mut environment: BTreeMap<String, String>,
) -> Result<ComposeConversion, ProposeError> {
    // The real location of the checkout must not influence the result.
    let repository = Path::new("/repository");
    let directory: std::path::PathBuf = repository.join(push.map_or("", |push| push.directory)).components().collect();
    environment.insert("PWD".to_owned(), directory.display().to_string());
    let options = ComposeOptions {
        directory,
        environment,
        name: Some(stack.team().to_string()),
        has_gateway: *exposure == Exposure::Route,
        is_branch: stack.branch.is_some(),
        reserve_memory_limits: push
            .and_then(|push| push.quota)
            .is_some_and(|quota| quota.memory.is_some() && !quota.privileged),
        secrets: push.map(|push| push.secrets.clone()),
        repository: push.map(|_| repository.to_owned()),
        ..ComposeOptions::default()
    };
    let flags = match stack.namespace() {
        Ok(namespace) if stack.branch.is_some() => format!("--namespace {namespace} --team {}", stack.team()),
        _ => format!("--namespace {}", stack.team()),
    };
    let store = format!("with `icefield secret import .env {flags}`, or over SSH with `secret import {flags} < .env`");
    let conversion = convert(&options, files).map_err(|error| {
        ProposeError::new(match &error {
            ComposeError::MissingVariables(names) if push.is_some() => format!(
                "required variables have no value: {names}\nstore them {store}\nfor one that is no secret, `git push -o set=NAME=VALUE` will do"
            ),
            ComposeError::MissingEnvFile(_) if push.is_some() => format!("{error}\nstore its variables {store}"),
            ComposeError::MisplacedSecrets(names) => {
                let options: Vec<String> = names.iter().map(|name| format!("-o set={name}=VALUE")).collect();
                format!("{error}\nif they may be, give them once with `git push {}`", options.join(" "))
            }
            _ => format!("cannot load the Compose project: {error}"),
        })
    })?;
    if conversion.root != options.directory {
        return Err(ProposeError::new(
            "the Compose project uses files outside the repository: a build context or a mount has too many `..`",
        ));
    }
    if conversion.notes.is_blocking() {
        let notes = conversion.notes.section(Severity::Blocking);
        return Err(ProposeError::new(format!("the Compose project cannot run as it is\n{}", notes.trim_end())));
    }
    Ok(conversion)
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

/// Writes the services of an application that has one image.
struct Services<'a> {
    destination: &'a Destination<'a>,
    /// The Starlark for the image.
    image: &'a str,
    generated: &'a GeneratedImage,
    /// The port of `web`; `None` for the one that the image exposes.
    port: Option<u16>,
    /// True for Python with a Dockerfile of its own. gunicorn and uvicorn must be told to believe the gateway that a request used HTTPS.
    is_python: bool,
}

impl Services<'_> {
    /// Returns the name of a process as a literal. The repositories of a team share a namespace, so only one can have `web`.
    fn name(&self, process: &str) -> String {
        match (&self.destination.stack.repository.name, process) {
            (None, process) => quote(process),
            (Some(prefix), "web") => quote(prefix.as_str()),
            (Some(prefix), process) => quote(&format!("{prefix}-{process}")),
        }
    }

    /// Returns the arguments that services and jobs have alike. `command` is for a shell, and `options` are those of the container.
    fn workload(&self, command: Option<&str>, mut options: Vec<String>) -> String {
        let mut arguments = String::from(if self.generated.is_static {
            "memory = \"64MiB\","
        } else {
            "memory = \"512MiB\", env_secrets = True,"
        });
        // A shell, npm or a script would ignore its stop signal as PID 1.
        if !self.generated.dockerfile.is_empty() && !self.generated.is_static {
            options.push("init = True".to_owned());
        }
        if let Some(directory) = self.generated.data {
            options.push(format!("mounts = {{{}: \"data\"}}", quote(directory)));
            arguments += &format!("\n    volumes = {{\"data\": volume(shared = {})}},", self.name("data"));
        }
        // Debian's sh would stay the parent of the command, and die of the stop signal that is meant for it.
        let shell = if self.generated.dockerfile.is_empty() { "sh" } else { "bash" };
        let command = command.map(|command| format!("[\"{shell}\", \"-c\", {}]", quote(&command.replace('$', "$$"))));
        let container: Vec<String> = [self.image.to_owned()].into_iter().chain(command).chain(options).collect();
        format!("    run = container({}),\n    {arguments}", container.join(", "))
    }

    /// Returns a call of `service()`, with `more` arguments. The process `web` gets a port.
    fn service(&self, process: &str, command: Option<&str>, more: &str) -> String {
        /// The port of an image that exposes none, as on Cloud Run.
        const DEFAULT_PORT: u16 = 8080;
        let (mut options, mut rest) = (Vec::new(), String::new());
        if process == "web" {
            let exposure = self.destination.exposure;
            options.extend(self.port.is_none().then(|| "image_port = \"http\"".to_owned()));
            options.extend((exposure == Exposure::NodePort).then(|| "publish = {\"http\": dynamic()}".to_owned()));
            rest =
                format!("\n    ports = {{\"http\": {}}}, health = tcp(\"http\"),", self.port.unwrap_or(DEFAULT_PORT));
            if !self.generated.is_static {
                let more = if self.is_python { ", \"FORWARDED_ALLOW_IPS\": \"*\"" } else { "" };
                rest += "\n    # The program must listen on 0.0.0.0:$PORT.";
                rest += &format!("\n    env = {{\"PORT\": \"$PORT_HTTP\"{more}}},");
            }
            rest += exposure.routes();
        }
        format!("service({},\n{}{more}{rest}\n)\n", self.name(process), self.workload(command, options))
    }

    fn procfile(&self, text: &str) -> Result<String, ProposeError> {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let process = |line: &str| {
            let (name, command) = line.split_once(':')?;
            Some((Name::new(&name.trim().to_ascii_lowercase().replace('_', "-")).ok()?, command.trim().to_owned()))
        };
        let processes = lines.map(process).collect::<Option<Vec<_>>>().filter(|processes| !processes.is_empty());
        let processes = processes
            .ok_or_else(|| ProposeError::new("invalid Procfile: expected lines like `web: python3 app.py`"))?;
        let has_release = processes.iter().any(|(name, _)| *name == "release");
        let release = self.name("release");
        let after = if has_release { format!(" after = [job({release})],") } else { String::new() };
        let declare = |(name, command): &(Name, String)| match name.as_str() {
            // A migration that has failed halfway may not be safe to repeat.
            "release" => format!("job({release},\n{} retries = 0,\n)\n", self.workload(Some(command), Vec::new())),
            name => self.service(name, Some(command), &after),
        };
        Ok(processes.iter().map(declare).collect::<Vec<_>>().join("\n"))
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
