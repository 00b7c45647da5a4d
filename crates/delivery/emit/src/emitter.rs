use icefield_plan::NodeConfig;
use icefield_spec::Spec;
use icefield_spec::template::Renderer;
use icefield_tsn::{Schedule, Switch};

use crate::fleet::{Fleet, json};
use crate::nix::Nix;
use crate::systemd::Systemd;
use crate::target_writer::TargetWriter;
use crate::{EmitError, File, Target, Tree, files, secrets};

/// Writes the files of a cluster for one target.
pub struct Emitter<'a> {
    writer: Box<dyn TargetWriter + Sync + 'a>,
    schedule: Schedule,
}

impl<'a> Emitter<'a> {
    /// Creates an emitter for all node configs of `spec`. The template engine `render` is injected because agents link this crate and must
    /// not depend on one.
    ///
    /// # Errors
    /// Fails if the target cannot express a service of the spec or of a node config.
    pub fn new(target: Target, spec: &'a Spec, plans: &'a [NodeConfig], render: Renderer) -> Result<Self, EmitError> {
        let fleet = Fleet::new(spec, plans, render)?;
        for service in fleet.services.values() {
            secrets::check(service.service, service.unit)?;
            files::check(service.service, service.unit, target)?;
        }
        let writer: Box<dyn TargetWriter + Sync + 'a> = match target {
            Target::Nix => Box::new(Nix::new(fleet)?),
            Target::Systemd => Box::new(Systemd::new(fleet)?),
        };
        Ok(Self { writer, schedule: Schedule::default() })
    }

    /// Also emits the schedule of time-sensitive flows: `flows.json`, `switches/<switch>.json`, and a unit per node.
    #[must_use]
    pub fn with_schedule(self, schedule: Schedule) -> Self {
        Self { schedule, ..self }
    }

    /// Returns the files that do not belong to a single node.
    ///
    /// # Errors
    /// Fails if the target cannot express a value of the spec.
    pub fn shared(&self) -> Result<Vec<File>, EmitError> {
        let mut files = self.writer.shared()?;
        let schedule = &self.schedule;
        if !schedule.flows.is_empty() {
            files.push(File::new("flows.json", json(&schedule.flows)));
            let switch = |own: &Switch| File::new(format!("switches/{}.json", own.name), json(&schedule.yang(own)));
            files.extend(schedule.switches.iter().map(switch));
        }
        Ok(files)
    }

    /// Returns the files of a node. Its node config must be one of those that the emitter was created with.
    ///
    /// # Errors
    /// Fails if the target cannot express a value of the node config.
    pub fn node(&self, plan: &NodeConfig) -> Result<Vec<File>, EmitError> {
        self.writer.node(plan, self.schedule.node_setup(&plan.node).as_ref())
    }
}

/// Returns all files of the cluster: the shared ones and those of every node.
///
/// # Errors
/// Fails if the target cannot express a part of the cluster.
pub fn emit(target: Target, spec: &Spec, plans: &[NodeConfig], render: Renderer) -> Result<Tree, EmitError> {
    let emitter = Emitter::new(target, spec, plans, render)?;
    let mut tree = Tree::default();
    tree.extend(emitter.shared()?);
    for plan in plans {
        tree.extend(emitter.node(plan)?);
    }
    Ok(tree)
}
