//! A Compose project in a cluster. It is a stack with its own namespace, so applying it leaves the nodes and other projects alone.

use icefield_api::{ApplyRequest, PlanReport, SecretRequest};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_compose::starlark::quote;
use icefield_spec::{Name, SecretName, SecretVariable, Spec, StackName};

use super::ProjectSecrets;
use crate::args::ClusterArgs;
use crate::source::Source;
use crate::{connect, output};

/// The changes that the servers require before they can plan a project. Empty for any other source.
#[derive(Default)]
pub(crate) struct Prerequisites {
    /// The fleet's stack, if the cluster has none yet.
    pub(crate) fleet: Option<Spec>,
    /// The namespace of `secrets`.
    pub(crate) namespace: Option<Name>,
    /// The team of that namespace.
    pub(crate) team: Option<Name>,
    pub(crate) secrets: ProjectSecrets,
}

impl Prerequisites {
    /// Returns a line for each change.
    pub(crate) fn describe(&self) -> String {
        let mut text = String::new();
        if let Some(fleet) = &self.fleet {
            let nodes: Vec<_> = fleet.nodes.keys().map(Name::as_str).collect();
            text += &format!("The new cluster gets the name {} and the nodes {}.\n", fleet.cluster, nodes.join(", "));
        }
        if !self.secrets.is_empty() {
            let names: Vec<_> = self.secrets.keys().map(SecretName::as_str).collect();
            text += &format!("These secrets get the project's values: {}.\n", names.join(", "));
        }
        text
    }

    pub(crate) async fn establish(self, client: &Client) -> Result<(), CommandError> {
        if let Some(fleet) = self.fleet {
            let mut request = ApplyRequest::unconditional(fleet);
            request.expect = client.plan(&request).await?.basis;
            // Somebody may have declared a fleet during the build. From the plan on, `expect` protects it.
            if client.spec().await?.is_none() {
                client.apply(&request).await?;
            }
        }
        // An unchanged value keeps its version, and restarts nothing.
        for (name, value) in self.secrets {
            client
                .set_secret(&SecretRequest { name, namespace: self.namespace.clone(), team: self.team.clone(), value })
                .await?;
        }
        Ok(())
    }

    /// Plans `request` without establishing anything. Fails if the plan is to be saved, but could not be applied on its own.
    pub(crate) async fn preview(
        self,
        client: &Client,
        request: &mut ApplyRequest,
        is_saved: bool,
    ) -> Result<PlanReport, CommandError> {
        output::print_to_stderr(&self.describe());
        let has_new_secrets = self.omit_new_secrets(client, &mut request.spec).await?;
        if is_saved && (has_new_secrets || self.fleet.is_some()) {
            return Err(CommandError::new("a saved plan can neither store secrets nor declare the first nodes")
                .hint("run `icefield apply` on the Compose project once"));
        }
        let Some(fleet) = self.fleet else { return Ok(client.plan(request).await?) };
        let whole = fleet.with_stack(request.stack_name(), request.spec.clone());
        Ok(icefield_cluster::view::offline_report(&whole.resolve()).0)
    }

    /// Removes the need for secrets that are not stored yet from `spec`, so that `plan` needs to change nothing. Returns true if there
    /// were any.
    async fn omit_new_secrets(&self, client: &Client, spec: &mut Spec) -> Result<bool, CommandError> {
        if self.secrets.is_empty() {
            return Ok(false);
        }
        let stored = client.secrets().await?.secrets;
        let is_stored =
            |name: &SecretName| stored.iter().any(|one| one.name == *name && one.namespace == self.namespace);
        let new: Vec<&SecretName> = self.secrets.keys().filter(|name| !is_stored(name)).collect();
        let services = spec.services.values_mut().map(|service| &mut service.unit);
        for unit in services.chain(spec.jobs.values_mut().map(|job| &mut job.unit)) {
            unit.files.retain(|_, file| !file.secrets().iter().any(|name| new.contains(&name)));
            for variable in unit.secret_env.values_mut() {
                if let Some((name, _)) = variable.secrets().into_iter().find(|(name, _)| new.contains(name)) {
                    *variable = SecretVariable::Optional { optional: name.clone() };
                }
            }
        }
        Ok(!new.is_empty())
    }
}

/// Returns the stack of a Compose project. `None` for other sources, and if the cluster is this project's own `icefield dev`, whose
/// fleet it is.
pub(crate) fn default_stack(cluster: &ClusterArgs, source: &Source) -> Result<Option<StackName>, CommandError> {
    let Some(name) = source.project_name() else { return Ok(None) };
    if connect::is_dev_source(cluster, source.path())? {
        return Ok(None);
    }
    let stack = name.parse::<StackName>().map_err(|error| {
        CommandError::caused_by(format!("{name} is not a valid stack name"), &error).hint("use --project-name")
    })?;
    Ok(Some(stack))
}

/// Returns a fleet of the machines that have joined a cluster without a spec.
pub(crate) async fn initial_fleet(client: &Client, cluster: &Name, source: &Source) -> Result<Spec, CommandError> {
    let nodes = client.status(None, connect::NO_WAIT).await?.nodes;
    if nodes.is_empty() {
        return Err(CommandError::new("no node has joined the cluster").hint("add one with `icefield install`"));
    }
    let mut text = format!("cluster({})\n", quote(cluster.as_str()));
    for node in nodes {
        text += &format!("node({})\n", quote(node.name.as_str()));
    }
    Ok(Source::generated(source.directory(), text).load()?.spec)
}
