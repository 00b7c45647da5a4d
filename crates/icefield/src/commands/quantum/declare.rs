//! A run as a declaration: one service, its task as a package, and its key as a secret.

use std::collections::BTreeMap;

use icefield_api::operations::GetCaller;
use icefield_api::{ApplyRequest, Declaration, SecretRequest};
use icefield_client::Client;
use icefield_quantum::{Gang, RunKey, Task};
use icefield_spec::{
    Affinity, Allow, Bytes, ConfigFile, Cpu, DeclarationName, FileContent, FileMode, Millis, Name, Package, Port,
    RepositoryName, Rules, Run, Service, ServiceName, Spec, Spread, Unit,
};

use super::circuit::random;
use crate::command_error::CommandError;
use crate::packages;
use crate::wanted::in_force;

/// The variable with the number of replicas.
pub(super) const REPLICAS: &str = "QUANTUM_REPLICAS";

/// The file of a replica with the run's key.
pub(super) const KEY: &str = "key.pem";

/// The replicas of a run.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    pub(super) replicas: u32,
    /// The memory of each.
    pub(super) memory: Bytes,
    /// The label whose value their nodes share.
    pub(super) within: Option<String>,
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
    /// Names a run, and packs its task.
    pub(super) async fn new(
        client: &Client,
        task: &Task,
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
        let short = Name::new(&format!("run-{:08x}", random())).map_err(invalid)?;
        let name = ServiceName::new(Some(&namespace), &short);
        let package = Package::Folder { path: ".".into(), exclude: Vec::new() };
        let unit = Unit { drain: Millis::new(0), ..Unit::new(Run::Quantum { package }, cpu, Bytes::default()) };
        // A replica that moves takes the run back to its last checkpoint.
        let rules = Rules { move_cost: Some(Rules::MAX_MOVE_COST), ..Rules::default() };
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
            let variables = Gang::ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned()));
            service.unit.env = variables.into_iter().chain([(REPLICAS.into(), shape.replicas.to_string())]).collect();
            service.unit.ports = BTreeMap::from([(port.clone(), Port::Dynamic)]);
            service.unit.uses = vec![ServiceName::new(None, &self.short).into()];
            service.allow = vec![Allow::everything(self.name.clone())];
            service.rules.gang = true;
            // Only replicas on different nodes keep each other's checkpoints.
            service.rules.spread = vec![Spread::over(Affinity::same_node())];
            let near = |label: &String| Affinity { service: self.name.clone(), label: label.clone() };
            service.rules.keep_with = shape.within.iter().map(near).collect();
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
