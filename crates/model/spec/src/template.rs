//! Templates of configuration files, in the Jinja language.
//!
//! Templates can use the following data. A `-` in a name is written as `_`:
//!
//! | name | meaning |
//! |---|---|
//! | `cluster`, `service`, `node`, `address`, `index` | properties of the replica |
//! | `ports.http` | the replica's port "http" |
//! | `endpoint.http` | the replica's address with its port "http": `10.0.0.1:8080`, `[fd00::1]:8080` |
//! | `volumes.data` | the path of the replica's volume "data" |
//! | `env.NAME` | the replica's environment variable, unless it is a secret |
//! | `secrets.db_password` | the secret "db-password" |
//! | `secret_versions.db_password` | each version of that secret that is in use, oldest first, with the fields `version` and `value` |
//! | `endpoints.api.http` | the endpoints of port "http" of each healthy replica of the service "api" |
//! | `endpoints.bank.api.http` | the same of the service "api" of the namespace "bank" |
//!
//! An endpoint of another service is written like `endpoint.http`, and has the fields `address`, `port`, `node` and `index`.
//!
//! This module has only the data. The engine is in `icefield-template`, which servers and agents do not link.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    FileContent, Name, Problem, Problems, ReplicaContext, ReplicaIndex, SecretName, SecretVersion, ServiceRef, Spec,
    Unit,
};

/// Something that a template refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Reference {
    /// A port of the replica.
    Port(Name),
    /// A volume of the replica.
    Volume(Name),
    /// An environment variable of the replica.
    Env(String),
    /// A secret.
    Secret(SecretName),
    /// The versions of a secret that are in use. They change without a new revision.
    #[serde(rename = "secret_versions")]
    SecretVersions(SecretName),
    /// A port of another service's replicas.
    Endpoints {
        /// The service whose endpoints the template references.
        service: ServiceRef,
        /// The name of the referenced port.
        port: Name,
    },
}

/// An error in a template. It never contains data that the template was rendered with.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{}{message}", line.map_or(String::new(), |line| format!("line {line}: ")))]
pub struct TemplateError {
    /// The description of the error.
    pub message: String,
    /// A hint for fixing it, if there is any.
    pub help: Option<String>,
    /// The line of the template, counted from 1.
    pub line: Option<usize>,
}

/// The data that a template is rendered with.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TemplateData {
    /// The strings by name: `cluster`, `service`, …
    pub texts: BTreeMap<String, String>,
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The replica's ports.
    pub ports: BTreeMap<Name, u16>,
    /// The paths of the replica's volumes.
    pub volumes: BTreeMap<Name, String>,
    /// The replica's environment variables, without secrets.
    pub env: BTreeMap<String, String>,
    /// The values of secrets.
    pub secrets: BTreeMap<SecretName, String>,
    /// The values of the versions in use of secrets.
    pub secret_versions: BTreeMap<SecretName, BTreeMap<SecretVersion, String>>,
    /// The replicas of other services.
    pub endpoints: BTreeMap<ServiceRef, Vec<Peer>>,
}

impl TemplateData {
    /// Returns the template data of a replica, without secrets and endpoints.
    pub fn of(unit: &Unit, context: &ReplicaContext<'_>, variables: &BTreeMap<String, String>) -> Self {
        let texts = [
            ("address", context.address.to_owned()),
            ("cluster", context.cluster.to_string()),
            ("node", context.node.to_string()),
            ("service", context.service.name().to_owned()),
        ];
        let own = |name: &String| Some((name.clone(), variables.get(name)?.clone()));
        Self {
            texts: texts.into_iter().map(|(name, text)| (name.to_owned(), text)).collect(),
            index: context.index,
            ports: context.ports.clone(),
            volumes: context.volumes.clone(),
            env: unit.env.keys().chain(&unit.discovery_variable_names()).filter_map(own).collect(),
            ..Self::default()
        }
    }
}

/// A replica of another service, and its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The node that the replica runs on.
    pub node: Name,
    /// The node's address.
    pub address: String,
    /// The replica's ports.
    pub ports: BTreeMap<Name, u16>,
}

/// The strings that every replica has.
pub const STRING_VARIABLES: [&str; 4] = ["address", "cluster", "node", "service"];

/// The largest output of a template, in bytes.
pub const MAX_OUTPUT: usize = 1 << 20;

/// A function that renders a template.
pub type Renderer = fn(&str, &TemplateData) -> Result<String, TemplateError>;

/// A template of a spec, whose references the engine has yet to find.
#[derive(Debug)]
pub struct UncheckedTemplate<'a> {
    /// The text of the template.
    pub source: &'a str,
    /// The environment variables that its unit declares.
    pub env: &'a BTreeMap<String, String>,
    /// The path of its service or job in the spec.
    owner: String,
    file: &'a str,
    references: &'a mut Vec<Reference>,
}

impl UncheckedTemplate<'_> {
    /// Stores the engine's result: references in the spec, an error in `problems`.
    pub fn record(self, result: Result<Vec<Reference>, TemplateError>, problems: &mut Problems) {
        let Self { owner, file, references, .. } = self;
        match result {
            Ok(found) => *references = found,
            Err(error) => {
                references.clear();
                // A message that quotes the template identifies it well enough.
                let message =
                    if error.message.contains('"') { error.to_string() } else { format!("the file {file:?}, {error}") };
                problems.add(Problem::new(format!("{owner}.files.{file}"), message)).help = error.help;
            }
        }
    }
}

impl Spec {
    /// Returns the templates of all services and jobs, except those that [`Self::validate`] rejects for their size.
    pub fn unchecked_templates(&mut self) -> Vec<UncheckedTemplate<'_>> {
        let services = self.services.iter_mut().map(|(name, service)| ("services", name, &mut service.unit));
        let jobs = self.jobs.iter_mut().map(|(name, job)| ("jobs", name, &mut job.unit));
        let mut templates = Vec::new();
        for (field, name, Unit { files, env, .. }) in services.chain(jobs) {
            for (file, declared) in files {
                if let FileContent::Template { template: source, references } = &mut declared.content
                    && source.len() <= MAX_OUTPUT
                {
                    templates.push(UncheckedTemplate {
                        source,
                        env,
                        owner: format!("{field}.{name}"),
                        file,
                        references,
                    });
                }
            }
        }
        templates
    }
}
