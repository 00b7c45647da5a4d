use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_command::paint::{mark_colours, style};
use icefield_command::{CommandError, ROOT_FILE};
use icefield_compose::notes::Severity;
use icefield_infra::Infrastructure;
use icefield_lang::{Evaluation, Limits, Request, TeamContext, evaluate_isolated};
use icefield_spec::{Problem, SecretName, Spec, StackName};

use crate::args::SourceArgs;
use crate::compose::{ComposeArgs, ComposeProject, ProjectSecrets, read_secrets};
use crate::output;
use crate::unshipped::Unshipped;

/// The size limit of a JSON spec in bytes: far beyond the largest fleet that may be declared by name.
const MAX_JSON: u64 = 256 << 20;

/// The gateway for the routes of a Compose project that is a cluster of its own, as under `icefield dev`.
const DEV_GATEWAY: &str = "gateway(\"dev-gateway\", domain = \"localhost\", http = 7780)\n";

/// An existing source file, and the variables that are passed into it.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    path: PathBuf,
    variables: BTreeMap<String, String>,
    /// The evaluation context, if the file is a team's stack.
    team: Option<TeamContext>,
    /// The contents of a generated file, which is not on disk.
    text: Option<String>,
    /// The Compose project from which each evaluation generates the file, and its name.
    compose: Option<(ComposeProject, String)>,
}

/// A source that was evaluated without errors.
#[derive(Debug)]
pub(crate) struct Evaluated {
    /// The spec that the source file evaluates to.
    pub(crate) spec: Spec,
    /// The clouds, the Kubernetes machines and the Windows machines.
    pub(crate) infrastructure: Infrastructure,
    /// Every file that was read.
    pub(crate) files: Vec<PathBuf>,
    /// The secrets that a Compose project provides.
    pub(crate) secrets: ProjectSecrets,
}

/// The errors of a source.
#[derive(Debug)]
pub(crate) struct SourceErrors {
    /// All errors, as human-readable text.
    pub(crate) text: String,
    /// The number of errors.
    pub(crate) count: usize,
    /// Every file that was read.
    pub(crate) files: Vec<PathBuf>,
}

impl Source {
    /// Finds the file that `arguments` name, and parses the variables.
    pub(crate) fn find(arguments: &SourceArgs) -> Result<Self, CommandError> {
        let given = &arguments.file;
        let missing = |path: &Path, error: &std::io::Error| {
            CommandError::caused_by(format!("cannot read {}", path.display()), error)
        };
        let metadata = fs::metadata(given).map_err(|error| missing(given, &error))?;
        let path = if metadata.is_dir() { given.join(ROOT_FILE) } else { given.clone() };
        if ComposeArgs::default().selects(given) {
            let out = path.with_file_name(ROOT_FILE);
            return Err(CommandError::new(format!("{} is not an Icefield config", given.display()))
                .cause("this command, or one of its options, does not take a Compose project")
                .hint(format!("icefield import {} --out {}", given.display(), out.display())));
        }
        if metadata.is_dir() && !path.exists() {
            return Err(CommandError::new(format!("{} is a directory without {ROOT_FILE}", given.display()))
                .hint("pass a file, or a directory that contains one; `icefield init` writes one"));
        }
        let path = fs::canonicalize(&path).map_err(|error| missing(&path, &error))?;
        Ok(Self { path, variables: variables(&arguments.define)?, team: None, text: None, compose: None })
    }

    /// Like [`Self::find`], but also accepts a Compose project.
    pub(crate) fn find_project(arguments: &SourceArgs, compose: &ComposeArgs) -> Result<Self, CommandError> {
        if !compose.selects(&arguments.file) {
            if compose.is_given() {
                return Err(
                    CommandError::new("these options only apply to Compose projects").hint("name the Compose file")
                );
            }
            return Self::find(arguments);
        }
        let project = ComposeProject::new(&arguments.file, compose, variables(&arguments.define)?)?;
        let conversion = project.convert_provisionally()?;
        let path = conversion.root.join(format!("{}.compose.star", conversion.name));
        Ok(Self { path, variables: BTreeMap::new(), team: None, text: None, compose: Some((project, conversion.name)) })
    }

    /// Creates a source from generated Starlark, whose paths are relative to `directory`.
    pub(crate) fn generated(directory: &Path, text: String) -> Self {
        Self::from_commit(directory, Some(text), BTreeMap::new())
    }

    /// Returns the name of the Compose project, if the source is one.
    pub(crate) fn project_name(&self) -> Option<&str> {
        self.compose.as_ref().map(|(_, name)| name.as_str())
    }

    /// Returns the path to show in messages: the file, or the directory of a Compose project.
    pub(crate) fn origin(&self) -> &Path {
        self.compose.as_ref().map_or(&self.path, |(project, _)| project.directory())
    }

    /// Creates a source from a checked-out commit. `text`, if given, replaces the config file's contents.
    pub(crate) fn from_commit(directory: &Path, text: Option<String>, variables: BTreeMap<String, String>) -> Self {
        Self { path: directory.join(ROOT_FILE), variables, team: None, text, compose: None }
    }

    /// Sets a variable, unless the command line has.
    pub(crate) fn with_default(mut self, name: &str, value: &str) -> Self {
        self.variables.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        self
    }

    /// Adapts a Compose project to its stack, and to a cluster that `has_gateway` and these `secrets` for it.
    pub(crate) fn deploy_project_as(&mut self, stack: &StackName, has_gateway: bool, secrets: BTreeSet<SecretName>) {
        if let Some((project, _)) = &mut self.compose {
            project.deploy_as(stack, has_gateway, secrets);
        }
    }

    /// Sets the team context for evaluation.
    pub(crate) fn with_team(self, team: Option<TeamContext>) -> Self {
        Self { team, ..self }
    }

    /// Returns the file's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory that the file is in.
    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("/"))
    }

    /// Evaluates the file: JSON in this process, Starlark in its own process.
    pub(crate) fn evaluate(&self) -> Result<Result<Evaluated, SourceErrors>, CommandError> {
        if let Some((project, name)) = &self.compose {
            return self.evaluate_compose(project, name);
        }
        if self.text.is_none() && self.is_json()? {
            return self.read_json();
        }
        let file_name = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let request = Request {
            directory: self.directory().to_path_buf(),
            subdirectory: icefield_command::environment::path_in_repository(self.directory()),
            overlay: self.text.iter().map(|text| (file_name.clone(), text.clone())).collect(),
            root: file_name,
            vars: self.variables.clone(),
            limits: Limits::default(),
            team: self.team.clone(),
        };
        let mut worker = Command::new(icefield_command::environment::own_binary());
        worker.arg("eval-worker");
        let Evaluation { spec, infrastructure, diagnostics, notes, files, .. } = evaluate_isolated(worker, &request);
        for note in notes {
            output::print_to_stderr(&format!("{note}\n"));
        }
        let files: Vec<PathBuf> = files.iter().map(|file| self.directory().join(file)).collect();
        let colour = console::colors_enabled_stderr();
        // The renderer lets no control characters of the file through.
        let rendered = diagnostics.iter().map(|diagnostic| mark_colours(&diagnostic.render(colour)));
        let text = rendered.collect::<Vec<_>>().join("\n");
        let Some(spec) = spec else { return Ok(Err(SourceErrors { text, count: diagnostics.len(), files })) };
        // Evaluation succeeded, so all diagnostics are warnings.
        if !text.is_empty() {
            output::print_to_stderr(&format!("{}\n", text.trim_end()));
        }
        for unshipped in Unshipped::find(&spec, self.directory()) {
            output::print_to_stderr(&unshipped.warning());
        }
        Ok(Ok(Evaluated { spec, infrastructure, files, secrets: ProjectSecrets::new() }))
    }

    fn evaluate_compose(
        &self,
        project: &ComposeProject,
        name: &str,
    ) -> Result<Result<Evaluated, SourceErrors>, CommandError> {
        let directory = project.files();
        let converted =
            project.convert(&directory).and_then(|conversion| Ok((read_secrets(&conversion, &directory)?, conversion)));
        let files = directory.into_accessed();
        let (secrets, conversion) = match converted {
            Ok(converted) => converted,
            Err(error) => return Ok(Err(SourceErrors { text: error.text(), count: 1, files })),
        };
        if conversion.root != self.directory() {
            return Err(
                CommandError::new("the project now uses other parent directories").hint("restart `icefield dev`")
            );
        }
        let notes = &conversion.notes;
        output::print_to_stderr(&notes.warnings());
        if notes.is_blocking() {
            let hint = "hint: change these settings in an override file, or run `icefield import` and edit its output";
            let text = notes.section(Severity::Blocking) + hint;
            return Ok(Err(SourceErrors { text, count: notes.lines(Severity::Blocking).len(), files }));
        }
        let text = match (&self.team, conversion.has_routes) {
            (Some(_), _) => conversion.workloads,
            (None, true) => conversion.starlark(name) + DEV_GATEWAY,
            (None, false) => conversion.starlark(name),
        };
        Ok(match (Self { text: Some(text), compose: None, ..self.clone() }).evaluate()? {
            Ok(evaluated) => Ok(Evaluated { files, secrets, ..evaluated }),
            Err(errors) => Err(SourceErrors { files, ..errors }),
        })
    }

    /// Evaluates the file. Errors are shown on stderr and counted in the returned error.
    pub(crate) fn load(&self) -> Result<Evaluated, CommandError> {
        self.evaluate()?.map_err(|errors| {
            output::print_to_stderr(&format!("{}\n", errors.text.trim_end()));
            let many = if errors.count == 1 { "one error" } else { "errors" };
            let number = if errors.count == 1 { String::new() } else { format!("{} ", errors.count) };
            CommandError::new(format!("{} has {number}{many}", self.origin().display()))
        })
    }

    /// Returns true if the file is a JSON spec, judging by its extension or its first character.
    fn is_json(&self) -> Result<bool, CommandError> {
        if self.path.extension().is_some_and(|extension| extension == "json") {
            return Ok(true);
        }
        // Opening a pipe would wait for a writer.
        if !fs::metadata(&self.path).is_ok_and(|metadata| metadata.is_file()) {
            return Ok(false);
        }
        let mut start = Vec::new();
        let file = fs::File::open(&self.path).map_err(|error| self.unreadable(&error))?;
        file.take(256).read_to_end(&mut start).map_err(|error| self.unreadable(&error))?;
        Ok(start.trim_ascii_start().first() == Some(&b'{'))
    }

    fn unreadable(&self, error: &std::io::Error) -> CommandError {
        CommandError::caused_by(format!("cannot read {}", self.path.display()), error)
    }

    fn read_json(&self) -> Result<Result<Evaluated, SourceErrors>, CommandError> {
        let metadata = fs::metadata(&self.path).map_err(|error| self.unreadable(&error))?;
        if !metadata.is_file() {
            return Err(CommandError::new(format!("{} is not a file", self.path.display())));
        }
        let file = fs::File::open(&self.path).map_err(|error| self.unreadable(&error))?;
        let mut bytes = Vec::new();
        file.take(MAX_JSON + 1).read_to_end(&mut bytes).map_err(|error| self.unreadable(&error))?;
        if bytes.len() as u64 > MAX_JSON {
            return Err(CommandError::new(format!("{} is larger than 256 MiB", self.path.display())));
        }
        let files = vec![self.path.clone()];
        let text = String::from_utf8(bytes)
            .map_err(|_| CommandError::new(format!("{} is not valid UTF-8", self.path.display())))?;
        let problems = match serde_json::from_str::<Spec>(&text) {
            Err(error) => Problem::new("", error.to_string()).into(),
            // The servers validate it together with the other stacks.
            Ok(spec) if self.team.is_some() => {
                return Ok(Ok(Evaluated {
                    spec,
                    infrastructure: Infrastructure::default(),
                    files,
                    secrets: ProjectSecrets::new(),
                }));
            }
            Ok(mut spec) => {
                let mut problems = crate::template_worker().check(&mut spec);
                problems.append(spec.validate());
                if problems.is_empty() {
                    return Ok(Ok(Evaluated {
                        spec,
                        infrastructure: Infrastructure::default(),
                        files,
                        secrets: ProjectSecrets::new(),
                    }));
                }
                problems
            }
        };
        let head = style("error:").for_stderr().red().bold().to_string();
        let lines: Vec<String> =
            problems.lines().iter().map(|problem| format!("{head} {}: {problem}", self.path.display())).collect();
        Ok(Err(SourceErrors { text: lines.join("\n"), count: problems.count(), files }))
    }
}

/// Parses the values of `-D`.
pub(crate) fn variables(texts: &[String]) -> Result<BTreeMap<String, String>, CommandError> {
    texts.iter().map(|text| define(text)).collect()
}

fn define(text: &str) -> Result<(String, String), CommandError> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(CommandError::new(format!("{text:?} is not NAME=VALUE")).hint("for example: -D replicas=8")),
    }
}
