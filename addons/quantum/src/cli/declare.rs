//! Defines a run as a stack: one service, with this binary as its package and the task and key as secrets.

use std::collections::BTreeMap;
use std::path::Path;

use icefield::{CommandError, apply};
use icefield_api::operations::GetCaller;
use icefield_api::{ApplyRequest, SecretRequest, SecretValue, Stack};
use icefield_client::Client;
use icefield_command::client::applied_spec;
use icefield_spec::{
    Affinity, Allow, Bytes, ConfigFile, Cpu, FileContent, FileMode, Millis, Name, Port, Prefer, RepositoryName, Rules,
    Run, SecretName, Service, ServiceName, Spec, Spread, StackName, Unit,
};

use super::circuit::random;
use super::{package, systems};
use crate::{Gang, RunKey, Task};

/// The command of a replica. It also tells runs from other services.
const COMMAND: [&str; 2] = [package::PROGRAM, "replica"];

/// The variable with the number of replicas.
pub(super) const REPLICAS: &str = "QUANTUM_REPLICAS";

/// The variable with the run's time limit in seconds, for commands that follow it.
pub(super) const TIMEOUT: &str = "QUANTUM_TIMEOUT";

/// The file of a replica with the run's key.
pub(super) const KEY: &str = "key.pem";

/// The replica count, size and locality of a run.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub(super) replicas: u32,
    /// The memory per replica.
    pub(super) memory: Bytes,
    pub(super) locality: Locality,
}

/// The co-location rule for a run's replicas.
#[derive(Debug, Clone)]
pub(super) enum Locality {
    Anywhere,
    /// All replicas must run on nodes with the same value of this label.
    Within(String),
    /// They prefer this label and value, and go elsewhere if a lost node leaves no capacity there.
    Preferred(String, String),
}

/// A run whose shape is yet to be chosen.
pub(super) struct Draft {
    pub(super) name: ServiceName,
    stack: StackName,
    /// The name without the namespace.
    short: Name,
    /// The spec with one replica.
    spec: Spec,
    /// The task as JSON, unless it is in the package.
    inline_task: Option<Vec<u8>>,
}

impl Draft {
    /// Names a run after its file, and makes its package.
    pub(super) async fn new(
        client: &Client,
        (task, file): (&Task, &Path),
        namespace: Option<Name>,
        cpu: Cpu,
    ) -> Result<Self, CommandError> {
        let invalid = |error: icefield_spec::InvalidName| CommandError::caused_by("invalid run name", &error);
        let namespace = match namespace {
            Some(namespace) => namespace,
            None => match Vec::from_iter(client.call(GetCaller, [], &()).await?.namespaces).as_slice() {
                [] => Name::new("quantum").map_err(invalid)?,
                [only] => only.clone(),
                _ => return Err(CommandError::new("you have several namespaces").hint("choose one with --namespace")),
            },
        };
        let short = Name::new(&format!("{}-{:08x}", stem(file), random())).map_err(invalid)?;
        let name = ServiceName::new(Some(&namespace), &short);
        let fleet = applied_spec(client).await?;
        let require = systems::require(&fleet, &format!("{}-linux", std::env::consts::ARCH))?;

        // Runs whose task fits in a secret all have the same package, so the program is uploaded and stored only once.
        let json = serde_json::to_vec(task).map_err(std::io::Error::from)?;
        let (package, inline_task) = if json.len() <= SecretValue::MAX_BYTES {
            (package::pack(None)?, Some(json))
        } else {
            (package::pack(Some(&json))?, None)
        };
        let run = Run::Package { package, command: COMMAND.map(String::from).into() };
        let env = BTreeMap::from([(TIMEOUT.to_owned(), task.settings().timeout.as_secs().to_string())]);
        let mut unit = Unit { env, drain: Millis::new(0), ..Unit::new(run, cpu, Bytes::default()) };
        // Checkpoints and results go to the replica's own directory. By default it would start in the package, which is read-only.
        unit.process.workdir = Some(".".into());
        // A replica that moves takes the run back to its last checkpoint. No running replica is moved to make room for a gang.
        let rules = Rules { gang: true, require, move_cost: Some(Rules::MAX_MOVE_COST), ..Rules::default() };
        let mut spec = Spec::empty(fleet.cluster);
        spec.services
            .insert(name.clone(), Service { namespace: Some(namespace.clone()), rules, ..Service::new(1, unit) });

        let repository = RepositoryName { team: namespace, name: Some(short.clone()) };
        Ok(Self { name, stack: StackName { repository, branch: None }, short, spec, inline_task })
    }

    /// Returns the request that declares the run, without its secrets, so that it can be planned before they exist.
    pub(super) fn request(&self, shape: &Shape) -> Result<ApplyRequest, CommandError> {
        let mut spec = self.spec.clone();
        let port = Name::new(Gang::PORT).map_err(|error| CommandError::caused_by("invalid port name", &error))?;
        for service in spec.services.values_mut() {
            service.replicas = shape.replicas;
            service.unit.memory = shape.memory;
            if shape.replicas == 1 {
                continue;
            }
            service.unit.env.extend(Gang::ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned())));
            service.unit.env.insert(REPLICAS.into(), shape.replicas.to_string());
            service.unit.ports = BTreeMap::from([(port.clone(), Port::Dynamic)]);
            service.unit.uses = vec![ServiceName::new(None, &self.short).into()];
            service.allow = vec![Allow::everything(self.name.clone())];
            // Checkpoints are only redundant across nodes, so spread weakly. Locality has a higher weight.
            service.rules.spread = vec![Spread { weight: Some(5), ..Spread::over(Affinity::same_node()) }];
            match shape.locality.clone() {
                Locality::Anywhere => {}
                Locality::Within(label) => {
                    service.rules.affinity = vec![Affinity { service: self.name.clone(), label }]
                }
                Locality::Preferred(label, value) => service.rules.prefer = vec![Prefer { label, value, weight: 100 }],
            }
        }
        let stack = Some(Stack::new(self.stack.clone()));
        Ok(ApplyRequest { stack, ..ApplyRequest::unconditional(spec) })
    }

    /// Uploads the package, unless the cluster has it.
    pub(super) async fn upload(&self, client: &Client) -> Result<(), CommandError> {
        Ok(apply::upload(client, &self.spec, &Default::default()).await?)
    }

    /// Starts the run, whose package has been uploaded.
    pub(super) async fn apply(&self, client: &Client, shape: &Shape) -> Result<(), CommandError> {
        let mut files = BTreeMap::new();
        if let Some(task) = &self.inline_task {
            files.insert(Task::FILE.to_owned(), self.secret_file(client, Task::FILE, task.clone()).await?);
        }
        if shape.replicas > 1 {
            let key = RunKey::generate().map_err(|error| CommandError::new(error.to_string()))?;
            files.insert(KEY.to_owned(), self.secret_file(client, KEY, key.into_bytes()).await?);
        }
        let mut request = self.request(shape)?;
        for service in request.spec.services.values_mut() {
            service.unit.files.clone_from(&files);
        }
        client.apply(&request).await?;
        Ok(())
    }

    /// Stores the content of a replica's file as a secret, and returns the file's declaration.
    async fn secret_file(&self, client: &Client, file: &str, content: Vec<u8>) -> Result<ConfigFile, CommandError> {
        let secret = secret_name(&self.name, file)?;
        let namespace = Some(self.stack.team().clone());
        client
            .set_secret(&SecretRequest { name: secret.clone(), namespace, team: None, value: content.into() })
            .await?;
        Ok(ConfigFile { content: FileContent::Secret { secret }, mode: FileMode::SECRET, reload: None })
    }
}

/// Returns the name of the secret behind one of a run's files, such as `grover-9ba08ba0-key`.
fn secret_name(run: &ServiceName, file: &str) -> Result<SecretName, CommandError> {
    SecretName::new(&format!("{}-{}", run.name(), stem(file.as_ref())))
        .map_err(|error| CommandError::caused_by(format!("cannot derive secret names for {run}"), &error))
}

/// Returns the letters and digits at the start of a file's name.
fn stem(file: &Path) -> String {
    let name = file.file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let stem: String = name.chars().take_while(char::is_ascii_alphanumeric).take(20).collect();
    if stem.starts_with(|first: char| first.is_ascii_lowercase()) { stem } else { "run".into() }
}

/// True if `name` is a run that `icefield quantum run` has declared.
pub(super) fn is_run(spec: &Spec, name: &ServiceName) -> bool {
    spec.services.get(name).is_some_and(|service| service.unit.run.command() == COMMAND)
        && stack_of(name).is_some_and(|own| spec.declared_by.get(name) == Some(&own))
}

fn stack_of(run: &ServiceName) -> Option<StackName> {
    run.namespace().and_then(|_| run.as_str().parse().ok())
}

/// Returns the full name of a run, which may be given without its namespace.
pub(super) fn find(spec: &Spec, given: &ServiceName) -> Result<ServiceName, CommandError> {
    let is_meant = |name: &&ServiceName| (*name == given || name.name() == given.as_str()) && is_run(spec, name);
    let missing = || CommandError::new(format!("run {given} not found")).hint("list runs with `icefield quantum list`");
    spec.services.keys().find(is_meant).cloned().ok_or_else(missing)
}

/// Removes a run with its checkpoints and its secrets.
pub(super) async fn remove(client: &Client, run: &ServiceName) -> Result<(), CommandError> {
    let Some(stack) = stack_of(run) else { return Ok(()) };
    let removal = async {
        let spec = applied_spec(client).await?;
        if is_run(&spec, run) {
            let empty = ApplyRequest::unconditional(Spec::empty(spec.cluster));
            client.apply(&ApplyRequest { stack: Some(Stack::new(stack.clone())), ..empty }).await?;
        }
        let namespace = Some(stack.team());
        let secrets = client.secrets().await?.secrets;
        for file in [Task::FILE, KEY] {
            let name = secret_name(run, file)?;
            if secrets.iter().any(|secret| secret.name == name && secret.namespace.as_ref() == namespace) {
                // Replicas that are still stopping count as its users.
                client.remove_secret(&name, namespace, true).await?;
            }
        }
        Ok::<(), CommandError>(())
    };
    removal
        .await
        .map_err(|error| error.hint(format!("{run} holds its resources until `icefield quantum stop {run}` succeeds")))
}
