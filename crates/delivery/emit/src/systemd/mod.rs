//! Target `systemd`: plain systemd units for each node, for any Linux.
//!
//! ```text
//! README                                              instructions for deploying the units
//! nodes/<node>/systemd/system/icefield-web@0.service  one unit for each replica
//! nodes/<node>/containers/systemd/icefield-db@0.container  a quadlet instead, for a replica in a container
//! nodes/<node>/chrony/icefield.conf                   the sources of its time, with units beside those of replicas
//! nodes/<node>/manifest.json                          the node config, in the format that agents receive
//! endpoints/<service>.json                            the endpoints of a service that another one uses
//! ```
//!
//! A replica's unit contains everything about it: command, environment and limits. The units only use settings that systemd 240
//! knows. Because of that, a replica that keeps failing is restarted every second, without an increasing backoff.

mod command;
mod job_unit;
mod mount;
mod quadlet;
mod restart;
mod time;
mod unit_file;
pub(crate) mod word;

use icefield_plan::NodeConfig;
use icefield_spec::Run;
use icefield_tsn::NodeSetup;

pub use self::time::time_files;
use crate::fleet::{Fleet, json};
use crate::replica::Replica;
use crate::target_writer::TargetWriter;
use crate::{EmitError, File, Target};
use crate::{files, volumes};

pub(crate) struct Systemd<'a> {
    fleet: Fleet<'a>,
}

impl<'a> Systemd<'a> {
    pub(crate) fn new(fleet: Fleet<'a>) -> Result<Self, EmitError> {
        for service in fleet.services.values() {
            if let Run::Nixos(_) | Run::Microvm { .. } = service.unit.run {
                return Err(EmitError::Unsupported {
                    service: service.service.clone(),
                    kind: service.unit.run.kind(),
                    target: Target::Systemd,
                    instead: Target::Nix,
                });
            }
        }
        Ok(Self { fleet })
    }
}

impl TargetWriter for Systemd<'_> {
    fn shared(&self) -> Result<Vec<File>, EmitError> {
        let cluster = &self.fleet.spec.cluster;
        let readme = include_str!("README").replace("CLUSTER", cluster.as_str());
        Ok(std::iter::once(File::new("README", readme)).chain(self.fleet.endpoint_files()).collect())
    }

    fn node(&self, plan: &NodeConfig, flows: Option<&NodeSetup>) -> Result<Vec<File>, EmitError> {
        let node = &plan.node;
        let mut written = Vec::with_capacity(plan.replicas.len() + 1);
        for group in self.fleet.groups(plan)? {
            for (index, replica) in &group.replicas {
                let name = format!("icefield-{}@{index}", group.service.service.file_name());
                let path = match unit_file::is_quadlet(group.service) {
                    true => format!("nodes/{node}/containers/systemd/{name}.container"),
                    false => format!("nodes/{node}/systemd/system/{name}.service"),
                };
                let replica = Replica::new(plan, group.service, *index, replica);
                let text = unit_file::text(plan, group.service, *index, &replica)?;
                written.push(File::new(path, text));
                let service = group.service;
                for (path, text) in replica.files(self.fleet.render)? {
                    let path = files::emitted_path(service.service, *index, path);
                    written.push(File::new(format!("nodes/{node}/files/{path}"), text));
                }
                for (directory, source) in volumes::mounted(service.service, *index, service.unit) {
                    let text = mount::text(plan, service.service, *index, &directory, source);
                    written.push(File::new(format!("nodes/{node}/systemd/system/{}", mount::name(&directory)), text));
                }
                if let Some(text) = group.service.job.and_then(|job| job_unit::timer(plan, group.service.service, job))
                {
                    let name = format!("icefield-{}@{index}.timer", group.service.service.file_name());
                    written.push(File::new(format!("nodes/{node}/systemd/system/{name}"), text));
                }
            }
        }
        let source = plan.base.as_ref().and_then(|base| self.fleet.spec.bases.get(base)?.time.as_ref());
        let own = source.into_iter().flat_map(|source| time_files(&plan.cluster, source));
        for File { path, text } in own.chain(flows.into_iter().flat_map(|setup| time::flows(&plan.cluster, setup))) {
            written.push(File::new(format!("nodes/{node}/{path}"), text));
        }
        written.push(File::new(format!("nodes/{node}/manifest.json"), json(plan)));
        Ok(written)
    }
}
