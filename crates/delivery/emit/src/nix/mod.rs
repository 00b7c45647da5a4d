//! Target `nix`: a flake with a NixOS system for each node.
//!
//! ```text
//! flake.nix              nixosConfigurations.<node> for each file in nodes/
//! icefield.nix           the options under `icefield`, and the conversion of replicas to systemd units
//! microvm.nix            the same for virtual machines, if there are any
//! containers.nix         the same for NixOS containers, if there are any
//! bases/<base>.nix       the configuration that nodes share
//! bases/<base>.time.nix  the programs that keep their time
//! flows/<node>.nix       the gates and VLANs of a node's time-sensitive flows
//! services/<service>.nix the common part of a service's replicas, independent of any node
//! nodes/<node>.nix       the node's base, services and replicas with their ports
//! nodes/<node>.json      the node config, in the format that agents receive
//! files/<node>/          the files of its replicas, except for secret ones
//! endpoints/<service>.json   the endpoints of a service that another one uses
//! ```
//!
//! The command and environment of a service are Nix functions of a replica's variables. So a service's file is valid
//! for all nodes, Nix itself inserts the replica's ports and address, and nothing depends on systemd's expansion.
//!
//! Containers use `virtualisation.oci-containers`, with the same unit names, limits and restart policy as other replicas. That module
//! cannot run to completion, so container jobs get a custom unit.
//!
//! During a rollout, a service has two revisions: `services/web.nix` is the declared one, and
//! `services/web.<revision>.nix` is the one that some replicas still have.

mod base;
mod flake;
mod modules;
mod node;
mod service;
mod text;
mod time;
mod value;

use icefield_plan::NodeConfig;
use icefield_spec::{Base, Name, Run};
use icefield_tsn::NodeSetup;

use self::flake::Inputs;
pub use self::modules::{MODULE_SOURCES, files as module_files};
use crate::fleet::{Fleet, json};
use crate::replica::Replica;
use crate::target_writer::TargetWriter;
use crate::{EmitError, File, files};

pub(crate) struct Nix<'a> {
    fleet: Fleet<'a>,
    inputs: Inputs<'a>,
}

impl<'a> Nix<'a> {
    pub(crate) fn new(fleet: Fleet<'a>) -> Result<Self, EmitError> {
        let inputs = Inputs::of(&fleet)?;
        Ok(Self { fleet, inputs })
    }
}

impl TargetWriter for Nix<'_> {
    fn shared(&self) -> Result<Vec<File>, EmitError> {
        let cluster = &self.fleet.spec.cluster;
        let mut files = vec![File::new("flake.nix", flake::text(cluster, &self.inputs))];
        files.push(File::new("icefield.nix", marked(cluster, include_str!("icefield.nix"))));
        if self.inputs.microvm {
            files.push(File::new("microvm.nix", marked(cluster, include_str!("microvm.nix"))));
        }
        if self.fleet.services.values().any(|service| matches!(service.unit.run, Run::Nixos(_))) {
            files.push(File::new("containers.nix", marked(cluster, include_str!("containers.nix"))));
        }
        for (name, base) in &self.fleet.spec.bases {
            files.extend(base_files(cluster, name, base)?);
        }
        for service in self.fleet.services.values() {
            let text = service::text(cluster, service, &self.inputs)?;
            files.push(File::new(format!("services/{}.nix", service.key), text));
            files.extend(modules::files(&format!("services/{}", service.key), service.unit.run.modules()));
        }
        files.extend(self.fleet.endpoint_files());
        for file in &files {
            if file.text.contains('\0') {
                return Err(EmitError::Character { place: file.path.clone(), character: '\0', holder: "a Nix file" });
            }
        }
        Ok(files)
    }

    fn node(&self, plan: &NodeConfig, flows: Option<&NodeSetup>) -> Result<Vec<File>, EmitError> {
        let node = &plan.node;
        let mut written = vec![
            File::new(format!("nodes/{node}.nix"), node::text(&self.fleet, plan, flows.is_some())?),
            File::new(format!("nodes/{node}.json"), json(plan)),
        ];
        written.extend(flows.map(|setup| File::new(format!("flows/{node}.nix"), time::flows(&plan.cluster, setup))));
        for group in self.fleet.groups(plan)? {
            for (index, planned) in &group.replicas {
                for (path, text) in Replica::new(plan, group.service, *index, planned).files(self.fleet.render)? {
                    let path = files::emitted_path(group.service.service, *index, path);
                    written.push(File::new(format!("files/{node}/{path}"), text));
                }
            }
        }
        Ok(written)
    }
}

/// Returns the module of a base and the modules that it imports: `bases/<name>.nix`, `bases/<name>.time.nix`, and the files in
/// `bases/<name>`.
///
/// # Errors
/// Fails if an option cannot be written in Nix.
pub fn base_files(cluster: &Name, name: &Name, base: &Base) -> Result<Vec<File>, EmitError> {
    let mut files = vec![File::new(format!("bases/{name}.nix"), base::text(cluster, name, base)?)];
    files.extend(base.time.as_ref().map(|own| File::new(format!("bases/{name}.time.nix"), time::time(cluster, own))));
    files.extend(modules::files(&format!("bases/{name}"), &base.modules));
    Ok(files)
}

/// Returns `text` as a Nix string literal.
pub fn nix_string(text: &str) -> String {
    let mut out = String::new();
    text::string(&mut out, text);
    out
}

/// Returns the header comment of every generated file.
fn header_comment(cluster: &Name) -> String {
    format!("# Generated by Icefield for cluster \"{cluster}\"; do not edit.\n")
}

fn marked(cluster: &Name, text: &str) -> String {
    let mut marked = header_comment(cluster);
    // The empty line keeps the file's own comment separate.
    marked.push('\n');
    marked.push_str(text);
    marked
}
