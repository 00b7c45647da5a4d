use clap::Args;
use icefield_api::operations::ListNodeReplicas;
use icefield_api::{
    BackupStatus, Condition, Event, JobRun, ReplicaState, ReplicaStatus, Status, SystemEntry, VolumeOwner, VolumeStatus,
};
use icefield_client::Client;
use icefield_command::CommandError;
use icefield_command::paint::{one_line, style};
use icefield_command::rollout::{LogSource, websites};
use icefield_spec::{Name, ReplicaIndex, ServiceName, Spec, nearest};
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::{ClusterArgs, JsonArgs};
use crate::commands::naming::{full_name, split};
use crate::connect::Target;
use crate::event_filter::refers_to;
use crate::{connect, output, render};

/// The number of replicas, runs, events and log lines that are shown, so that all fits on a screen.
const MAX_ROWS: usize = 8;

/// Shows all about a service, job, node or volume
///
/// That is its settings, URLs, replicas or runs, conditions, backups, last events and last log lines.
///
///   icefield describe web
///   icefield describe web/2        with the log of that replica
///   icefield describe node n1      if a service has the same name
///   icefield describe volume db/0
#[derive(Debug, Args)]
#[command(verbatim_doc_comment, allow_missing_positional = true)]
pub(crate) struct DescribeArgs {
    /// The kind of the object, if the name alone is ambiguous
    #[arg(value_enum)]
    kind: Option<Kind>,
    /// Its name
    #[arg(value_name = "SUBJECT")]
    name: String,
    #[command(flatten)]
    json: JsonArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    #[value(aliases = ["services", "svc", "deployment", "deploy", "pod"])]
    Service,
    #[value(aliases = ["jobs", "cronjob"])]
    Job,
    #[value(alias = "nodes")]
    Node,
    #[value(aliases = ["volumes", "pvc"])]
    Volume,
}

/// All that is known of one object.
#[derive(Debug, Default, Serialize)]
struct Description {
    schema: u32,
    kind: Option<Kind>,
    name: String,
    /// The object's part of the spec.
    spec: Value,
    /// The object's part of the status.
    status: Value,
    /// The rendered status.
    #[serde(skip)]
    tables: Vec<String>,
    /// Lines with a name and a URL.
    urls: Vec<String>,
    conditions: Vec<Condition>,
    /// The replicas on a node.
    replicas: Vec<(ServiceName, ReplicaStatus)>,
    /// The finished runs of a job, newest first.
    runs: Vec<JobRun>,
    /// The NixOS systems of a node, newest first.
    systems: Vec<SystemEntry>,
    volumes: Vec<VolumeStatus>,
    standbys: Vec<icefield_api::StandbyStatus>,
    backups: Vec<BackupStatus>,
    /// The events that the cluster retains, oldest first.
    events: Vec<Event>,
    log: Vec<String>,
}

/// The answers of the cluster that every description needs.
struct Describer {
    target: Target,
    client: Client,
    spec: Option<Spec>,
    status: Status,
    volumes: Vec<VolumeStatus>,
}

pub(crate) fn run(cluster: &ClusterArgs, arguments: &DescribeArgs) -> Result<u8, CommandError> {
    let target = Target::require(cluster)?;
    let client = target.client()?;
    let description = connect::runtime()?.block_on(async {
        let (spec, status, volumes, events) = tokio::try_join!(
            client.spec(),
            client.status(None, connect::NO_WAIT),
            client.volumes(),
            client.events(None, connect::NO_WAIT)
        )?;
        let describer = Describer { target, client, spec, status, volumes: volumes.volumes };
        let mut description = describer.find(arguments.kind, &arguments.name).await?;
        description.events = events.events.into_iter().filter(|event| description.is_subject_of(event)).collect();
        Ok::<_, CommandError>(description)
    })?;
    if arguments.json.json { output::json(&description) } else { output::print(&description.text()) }.map(|()| 0)
}

impl Describer {
    async fn find(&self, kind: Option<Kind>, written: &str) -> Result<Description, CommandError> {
        let may_be = |wanted| kind.is_none_or(|kind| kind == wanted);
        if let Ok((name, index)) = split(written)
            && (may_be(Kind::Service) || may_be(Kind::Job))
        {
            let name = full_name(&self.client, &name).await?;
            if may_be(Kind::Service) && self.status.services.iter().any(|service| service.name == name) {
                return self.service(name, index).await;
            }
            if may_be(Kind::Job) && self.status.jobs.iter().any(|job| job.name == name) {
                return self.job(name, index).await;
            }
        }
        if let Some(node) = self.status.nodes.iter().find(|node| may_be(Kind::Node) && node.name == written) {
            return self.node(&node.name).await;
        }
        let is_named = |volume: &&VolumeStatus| {
            let names = [
                volume.owner.to_string(),
                volume.owner.service.to_string(),
                volume.key.to_string(),
                volume.id.to_string(),
            ];
            may_be(Kind::Volume) && names.iter().any(|name| name == written)
        };
        let owners: Vec<&VolumeOwner> = self.volumes.iter().filter(is_named).map(|volume| &volume.owner).collect();
        if !owners.is_empty() {
            return Ok(self.volume(written, &owners));
        }
        let noun = kind.map_or("service, job, node or volume".into(), |kind| format!("{kind:?}").to_lowercase());
        let Status { services, jobs, nodes, .. } = &self.status;
        let known =
            services.iter().map(|service| service.name.as_str()).chain(jobs.iter().map(|job| job.name.as_str()));
        let hint = match nearest(written, known.chain(nodes.iter().map(|node| node.name.as_str()))) {
            Some(near) => format!("did you mean `icefield describe {near}`?"),
            None => "`icefield status` and `icefield volume list` show what there is".into(),
        };
        Err(CommandError::new(format!("{noun} {written} not found")).hint(hint))
    }

    /// Returns a description with the conditions that `is_own` selects, and with the volumes of the owners that `has_volume` selects.
    fn begin(
        &self,
        (kind, name): (Kind, &str),
        is_own: impl Fn(&Condition) -> bool,
        has_volume: impl Fn(&VolumeOwner) -> bool,
    ) -> Description {
        Description {
            schema: 1,
            kind: Some(kind),
            name: name.to_owned(),
            conditions: self.status.conditions.iter().filter(|condition| is_own(condition)).cloned().collect(),
            volumes: self.volumes.iter().filter(|volume| has_volume(&volume.owner)).cloned().collect(),
            standbys: self.status.standbys.iter().filter(|standby| has_volume(&standby.owner)).cloned().collect(),
            backups: self.status.backups.iter().filter(|backup| has_volume(&backup.owner)).cloned().collect(),
            ..Description::default()
        }
    }

    fn begin_workload(&self, kind: Kind, object: &str, name: &ServiceName) -> Description {
        let volumes = format!("volume/{name}");
        let is_own = |condition: &Condition| condition.is_about(object, name.as_str()) || condition.is_within(&volumes);
        self.begin((kind, name.as_str()), is_own, |owner| !owner.shared && owner.service == *name)
    }

    async fn service(&self, name: ServiceName, index: Option<ReplicaIndex>) -> Result<Description, CommandError> {
        let mut description = self.begin_workload(Kind::Service, "service", &name);
        let mut status = self.status.clone();
        status.services.retain(|service| service.name == name);
        description.spec = json!(self.spec.as_ref().and_then(|spec| spec.services.get(&name)));
        description.status = json!(status.services.first());
        let routes = self.client.routes().await?.routes;
        let own = routes.iter().filter(|route| route.service == name || route.gateway.as_ref() == Some(&name));
        description.urls = own.map(render::route_line).collect();
        if description.urls.is_empty()
            && let Some(spec) = &self.spec
        {
            description.urls = match &self.target {
                #[cfg(feature = "linux")]
                Target::Dev(running) => crate::dev::addresses(spec, &status, &running.forwarded),
                _ => websites(spec, &status),
            };
            description.urls.retain(|line| line.starts_with(&format!("{name}: ")));
        }
        description.tables.push(render::services(&status.services));
        for service in &mut status.services {
            // The replica that was asked for comes first, then those with problems.
            service
                .replicas
                .sort_by_key(|replica| (Some(replica.index) != index, replica.state == ReplicaState::Healthy));
            if let Some(index) = index.or(service.replicas.first().map(|replica| replica.index)) {
                description.log = LogSource { name: name.clone(), index, node: None }.tail(&self.client).await;
            }
        }
        description.tables.push(first_rows(&render::replicas(&status.services), &format!("status {name}")));
        Ok(description)
    }

    async fn job(&self, name: ServiceName, index: Option<ReplicaIndex>) -> Result<Description, CommandError> {
        let mut description = self.begin_workload(Kind::Job, "job", &name);
        let history = self.client.job(&name).await?;
        let runs = || history.job.run.iter().chain(&history.runs);
        let mut attempts = runs().flat_map(|run| run.attempts.iter().rev());
        if let Some(attempt) = attempts.find(|attempt| index.is_none_or(|index| attempt.index == index)) {
            let source = LogSource { name: name.clone(), index: attempt.index, node: attempt.node.clone() };
            description.log = source.tail(&self.client).await;
        }
        let table = first_rows(&render::job_runs(runs()), &format!("describe {name} --json"));
        description.tables = vec![render::jobs(std::slice::from_ref(&history.job)), table];
        description.spec = json!(self.spec.as_ref().and_then(|spec| spec.jobs.get(&name)));
        Ok(Description { status: json!(history.job), runs: history.runs, ..description })
    }

    async fn node(&self, name: &Name) -> Result<Description, CommandError> {
        let is_own = |condition: &Condition| condition.is_about("node", name.as_str());
        let mut description = self.begin((Kind::Node, name.as_str()), is_own, |_| false);
        description.volumes = self.volumes.iter().filter(|volume| volume.node == *name).cloned().collect();
        let mut status = self.status.clone();
        status.nodes.retain(|node| node.name == *name);
        for service in &mut status.services {
            service.replicas.retain(|replica| replica.node.as_ref() == Some(name));
        }
        description.status = json!(status.nodes.first());
        description.replicas = self.client.call(ListNodeReplicas, [name], &()).await?.replicas;
        description.tables.push(render::node_list(&status.nodes, &status.conditions));
        description.tables.push(first_rows(&render::replicas(&status.services), "status"));
        // A team may see the node, but not its history.
        if let Ok(history) = self.client.node_history(name).await {
            description.tables.push(first_rows(&render::node_history(&history), &format!("describe {name} --json")));
            description.systems = history.entries;
        }
        Ok(description)
    }

    fn volume(&self, name: &str, owners: &[&VolumeOwner]) -> Description {
        let is_own = |condition: &Condition| owners.iter().any(|owner| condition.is_within(&format!("volume/{owner}")));
        let mut description = self.begin((Kind::Volume, name), is_own, |owner| owners.contains(&owner));
        let declared = owners.first().and_then(|owner| self.spec.as_ref()?.services.get(&owner.service));
        description.spec =
            json!(declared.map(|service| json!({"volumes": service.unit.volumes, "backups": service.backups})));
        description
    }
}

impl Description {
    fn is_subject_of(&self, event: &Event) -> bool {
        match self.kind {
            Some(Kind::Node) => event.subject == format!("node {}", self.name),
            Some(Kind::Volume) => {
                self.volumes.iter().any(|volume| refers_to(&event.subject, &volume.owner.to_string()))
            }
            // `web` must not match `shop/web`, nor `node web`.
            _ => {
                let own = event
                    .subject
                    .strip_prefix("job ")
                    .or(event.subject.strip_prefix("service "))
                    .unwrap_or(&event.subject);
                split(own).is_ok_and(|(name, _)| name.as_str() == self.name)
            }
        }
    }

    fn text(&self) -> String {
        let lines = |lines: &[String]| lines.iter().map(|line| one_line(line.clone()) + "\n").collect::<String>();
        let titled =
            |title: &str, text: String| if text.is_empty() { text } else { format!("{}\n{text}", style(title).dim()) };
        let events = last(&self.events);
        let width = events.iter().map(|event| event.subject.chars().count()).max().unwrap_or(0);
        let is_dated = events.iter().any(|event| !render::is_same_day(event.at, connect::now()));
        let events: Vec<String> = events.iter().map(|event| render::event(event, width, is_dated)).collect();
        let volumes = if self.volumes.is_empty() { String::new() } else { render::volumes(&self.volumes) };
        let mut blocks = vec![render::conditions(&self.conditions), lines(&self.urls), render::settings(&self.spec)];
        blocks.extend(self.tables.iter().cloned());
        blocks.extend([
            first_rows(&volumes, "volume list"),
            first_rows(&render::standbys(&self.standbys, connect::now()), "status"),
            first_rows(&render::backups(&self.backups, connect::now()), "backup list"),
            titled("LAST EVENTS", lines(&events)),
            titled("LAST LOG LINES", lines(last(&self.log))),
        ]);
        blocks.retain(|block| !block.is_empty());
        blocks.join("\n")
    }
}

fn last<T>(all: &[T]) -> &[T] {
    &all[all.len().saturating_sub(MAX_ROWS)..]
}

/// Shortens a rendered table, and names the `command` that shows the rest.
fn first_rows(table: &str, command: &str) -> String {
    let mut lines = table.split_inclusive('\n');
    let first: String = lines.by_ref().take(1 + MAX_ROWS).collect();
    match lines.count() {
        0 => first,
        more => format!("{first}and {more} more: icefield {command}\n"),
    }
}
