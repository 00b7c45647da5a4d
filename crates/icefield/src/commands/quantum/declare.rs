//! A run as a declaration: one service, its task as a package, and its key as a secret.

use std::collections::BTreeMap;
use std::path::Path;

use icefield_api::operations::GetCaller;
use icefield_api::{ApplyRequest, Declaration, SecretRequest};
use icefield_client::Client;
use icefield_quantum::{Gang, RunKey, Task};
use icefield_spec::{
    Affinity, Allow, Bytes, ConfigFile, Cpu, DeclarationName, FileContent, FileMode, Millis, Name, Package, Port,
    Prefer, RepositoryName, Rules, Run, Service, ServiceName, Spec, Spread, Unit,
};

use super::circuit::random;
use crate::command_error::CommandError;
use crate::packages;
use crate::wanted::in_force;

/// The variable with the number of replicas.
pub(super) const REPLICAS: &str = "QUANTUM_REPLICAS";

/// The variable with the run's time limit in seconds, for commands that follow it.
pub(super) const TIMEOUT: &str = "QUANTUM_TIMEOUT";

/// The file of a replica with the run's key.
pub(super) const KEY: &str = "key.pem";

/// The replicas of a run.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub(super) replicas: u32,
    /// The memory of each.
    pub(super) memory: Bytes,
    pub(super) nearness: Nearness,
}

/// The rule that keeps the replicas of a run near each other.
#[derive(Debug, Clone)]
pub(super) enum Nearness {
    Anywhere,
    /// Their nodes must share the value of this label.
    Within(String),
    /// They prefer this label and value, and go elsewhere if a lost node leaves no room there.
    Preferably(String, String),
}

/// A run whose shape is yet to be chosen.
pub(super) struct Draft {
    pub(super) name: ServiceName,
    declaration: DeclarationName,
    /// The name without the namespace, which is also that of the secret.
    short: Name,
    /// The spec with one replica.
    spec: Spec,
}

impl Draft {
    /// Names a run after its file, and packs its task.
    pub(super) async fn new(
        client: &Client,
        (task, file): (&Task, &Path),
        namespace: Option<Name>,
        cpu: Cpu,
    ) -> Result<Self, CommandError> {
        let invalid = |error: icefield_spec::InvalidName| CommandError::caused_by("the run cannot be named", &error);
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
        let package = Package::Folder { path: ".".into(), exclude: Vec::new() };
        let env = BTreeMap::from([(TIMEOUT.to_owned(), task.settings().timeout.as_secs().to_string())]);
        let unit = Unit { env, drain: Millis::new(0), ..Unit::new(Run::Quantum { package }, cpu, Bytes::default()) };
        // A replica that moves takes the run back to its last checkpoint. No running replica is moved to make room for a gang.
        let rules = Rules { gang: true, move_cost: Some(Rules::MAX_MOVE_COST), ..Rules::default() };
        let mut spec = Spec::empty(in_force(client).await?.cluster);
        spec.services
            .insert(name.clone(), Service { namespace: Some(namespace.clone()), rules, ..Service::new(1, unit) });

        let folder = tempfile::tempdir()?;
        std::fs::write(folder.path().join(Task::FILE), serde_json::to_vec(task).map_err(std::io::Error::from)?)?;
        packages::pack(&mut spec, folder.path()).map_err(|failure| failure.error)?;
        let repository = RepositoryName { team: namespace, name: Some(short.clone()) };
        Ok(Self { name, declaration: DeclarationName { repository, branch: None }, short, spec })
    }

    /// Returns the request that declares the run, but for its key. So it can be planned before that exists.
    pub(super) fn request(&self, shape: &Shape) -> Result<ApplyRequest, CommandError> {
        let mut spec = self.spec.clone();
        let port =
            Name::new(Gang::PORT).map_err(|error| CommandError::caused_by("the port cannot be named", &error))?;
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
            // Only replicas on different nodes keep each other's checkpoints. Nearness weighs more.
            service.rules.spread = vec![Spread { weight: Some(5), ..Spread::over(Affinity::same_node()) }];
            match shape.nearness.clone() {
                Nearness::Anywhere => {}
                Nearness::Within(label) => {
                    service.rules.keep_with = vec![Affinity { service: self.name.clone(), label }]
                }
                Nearness::Preferably(label, value) => service.rules.prefer = vec![Prefer { label, value, weight: 100 }],
            }
        }
        let declaration = Some(Declaration::new(self.declaration.clone()));
        Ok(ApplyRequest { declaration, ..ApplyRequest::whatever_is_there(spec) })
    }

    /// Starts the run.
    pub(super) async fn apply(&self, client: &Client, shape: &Shape) -> Result<(), CommandError> {
        let mut request = self.request(shape)?;
        packages::send(client, &request.spec, |_| {}).await?;
        if shape.replicas > 1 {
            let key = RunKey::generate().map_err(|error| CommandError::new(error.to_string()))?;
            let namespace = Some(self.declaration.team().clone());
            client
                .set_secret(&SecretRequest { name: self.short.clone(), namespace, value: key.into_bytes().into() })
                .await?;
            let file = ConfigFile {
                content: FileContent::Secret { secret: self.short.clone() },
                mode: FileMode::SECRET,
                reload: None,
            };
            request
                .spec
                .services
                .values_mut()
                .for_each(|service| drop(service.unit.files.insert(KEY.into(), file.clone())));
        }
        client.apply(&request).await?;
        Ok(())
    }
}

/// Returns the letters and digits at the start of a file's name.
fn stem(file: &Path) -> String {
    let name = file.file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let stem: String = name.chars().take_while(char::is_ascii_alphanumeric).take(20).collect();
    if stem.starts_with(|first: char| first.is_ascii_lowercase()) { stem } else { "run".into() }
}

/// True if `name` is a run that `icefield quantum run` has declared.
pub(super) fn is_run(spec: &Spec, name: &ServiceName) -> bool {
    spec.services.get(name).is_some_and(|service| matches!(service.unit.run, Run::Quantum { .. }))
        && declaration_of(name).is_some_and(|own| spec.declared_by.get(name) == Some(&own))
}

fn declaration_of(run: &ServiceName) -> Option<DeclarationName> {
    run.namespace().and_then(|_| run.as_str().parse().ok())
}

/// Returns the full name of a run, which may be given without its namespace.
pub(super) fn find(spec: &Spec, given: &ServiceName) -> Result<ServiceName, CommandError> {
    let is_meant = |name: &&ServiceName| (*name == given || name.name() == given.as_str()) && is_run(spec, name);
    let missing = || CommandError::new(format!("there is no run {given}")).hint("`icefield quantum list` shows them");
    spec.services.keys().find(is_meant).cloned().ok_or_else(missing)
}

/// Removes a run with its checkpoints and its key.
pub(super) async fn remove(client: &Client, run: &ServiceName) -> Result<(), CommandError> {
    let Some(declaration) = declaration_of(run) else { return Ok(()) };
    let removal = async {
        let spec = in_force(client).await?;
        if is_run(&spec, run) {
            let empty = ApplyRequest::whatever_is_there(Spec::empty(spec.cluster));
            client.apply(&ApplyRequest { declaration: Some(Declaration::new(declaration.clone())), ..empty }).await?;
        }
        let namespace = Some(declaration.team());
        let secrets = client.secrets().await?.secrets;
        if let Some(key) = secrets.iter().find(|own| own.name == run.name() && own.namespace.as_ref() == namespace) {
            // Replicas that are still stopping count as its users.
            client.remove_secret(&key.name, namespace, true).await?;
        }
        Ok::<(), CommandError>(())
    };
    removal
        .await
        .map_err(|error| error.hint(format!("{run} keeps its room until `icefield quantum stop {run}` succeeds")))
}
