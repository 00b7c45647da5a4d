//! The `.tf.json` files.
//!
//! Terraform's runtime is quadratic in the instances of a resource, and apply is quadratic in the size of a state. So a pool is sharded
//! into resources of 50 instances, and into states of at most 500 machines. The `main` state holds the first 500 of each pool and all other
//! resources, so for most fleets Terraform sees every dependency. The other states receive values from it through the variable `shared`.
//!
//! A machine's group and state follow from its number alone. So changing a pool's count touches no other machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use icefield_spec::{Name, SecretName, ServiceName, Spec};
use serde_json::{Value, json};

use crate::catalog::{BUILT_IN, KnownProvider};
use crate::graph::{Block, Graph};
use crate::reference::{Segment, map_strings, segments};
use crate::{Address, Backend, Infrastructure, NamedFile, Reference, Role, Target};

/// The maximum number of instances of one resource.
pub(crate) const GROUP_SIZE: u32 = 50;
/// The maximum number of machines of a pool in one state.
pub(crate) const STATE_SIZE: u32 = 500;
/// The name prefix of user-defined per-machine resources.
pub(crate) const EACH: &str = "each";

/// A Terraform state, with its own working directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    /// The Terraform state's name: [`State::MAIN`], or that of its first machine.
    pub name: String,
    /// The pools in this Terraform state, each with its range of machine numbers.
    pub machines: Vec<(Name, RangeInclusive<u32>)>,
}

impl State {
    /// The state with the first machines of each pool, and everything else.
    pub const MAIN: &str = "main";
    /// The file with a state's configuration.
    pub const FILE: &str = "main.tf.json";

    /// Returns true for the state [`State::MAIN`].
    pub fn is_main(&self) -> bool {
        self.name == Self::MAIN
    }
}

/// The policy for existing machines that differ from the config.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Machines {
    /// Terraform updates or replaces machines to match the config.
    Declared,
    /// Terraform leaves them alone, so that they can be drained and replaced a few at a time.
    Held,
}

/// A machine, parsed from its resource address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineAddress {
    /// The machine's name.
    pub node: Name,
    /// The machine's pool.
    pub pool: Name,
    /// The machine's role in its cluster.
    pub role: Role,
    /// False for an auxiliary resource of the machine, such as its network interface.
    pub is_machine: bool,
}

impl MachineAddress {
    /// Parses a resource name and instance key; `None` if they do not belong to a machine.
    pub fn parse(name: &str, key: &str) -> Option<Self> {
        let words: Vec<&str> = name.split('_').collect();
        let role = Role::ALL.into_iter().find(|role| role.prefix() == words[0])?;
        Some(Self { node: key.parse().ok()?, pool: words.get(1)?.parse().ok()?, role, is_machine: words.len() == 3 })
    }
}

/// Returns the name of Terraform's variable for a secret.
pub fn secret_variable(secret: &SecretName) -> String {
    format!("secret_{}", secret.as_str().replace('-', "_"))
}

pub(crate) fn fixed_port(spec: &Spec, service: &ServiceName, port: &Name) -> Option<u16> {
    spec.services.get(service)?.unit.ports.get(port)?.number()
}

/// The resources of a file, divided into states.
#[derive(Debug)]
pub struct Layout<'a> {
    spec: &'a Spec,
    infrastructure: &'a Infrastructure,
    graph: Graph,
}

impl<'a> Layout<'a> {
    /// Shards infrastructure that has passed [`Infrastructure::check`].
    pub fn new(spec: &'a Spec, infrastructure: &'a Infrastructure) -> Self {
        Self { spec, infrastructure, graph: Graph::new(&spec.cluster, infrastructure, &mut Vec::new()) }
    }

    /// Returns the states in the order in which they are applied, beginning with [`State::MAIN`].
    pub fn states(&self) -> Vec<State> {
        let mut states = vec![State { name: State::MAIN.into(), machines: Vec::new() }];
        for (name, pool) in &self.infrastructure.pools {
            for first in (1..=pool.count.max(1)).step_by(STATE_SIZE as usize) {
                let machines = (name.clone(), first..=pool.count.min(first + STATE_SIZE - 1));
                match first {
                    1 => states[0].machines.push(machines),
                    _ => states.push(State { name: format!("{name}-{first}"), machines: vec![machines] }),
                }
            }
        }
        states
    }

    /// Returns the secrets that Terraform needs as variables.
    pub fn secrets(&self) -> BTreeSet<SecretName> {
        self.write(&self.states()[0], Machines::Declared).1
    }

    /// Returns the resource addresses of a machine and its auxiliary resources.
    pub fn addresses(&self, pool: &Name, node: &Name) -> Vec<String> {
        let number: u32 = node.as_str().rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(1);
        let parts = self.graph.blocks.iter().filter(|(_, block)| block.is_part && block.pool.as_ref() == Some(pool));
        parts
            .map(|(address, _)| format!("{}[\"{node}\"]", self.in_group(address, number.div_ceil(GROUP_SIZE))))
            .collect()
    }

    /// Returns the files of all states, and a README.
    pub fn files(&self) -> Vec<NamedFile> {
        let file =
            |state: State| (format!("{}/{}", state.name, State::FILE), self.configuration(&state, Machines::Declared));
        let readme = include_str!("terraform.txt").replace("CLUSTER", self.spec.cluster.as_str());
        self.states().into_iter().map(file).chain([("README".to_owned(), readme)]).collect()
    }

    /// Renders [`State::FILE`]. For a secondary state without machines, applying it destroys all remaining resources.
    pub fn configuration(&self, state: &State, machines: Machines) -> String {
        format!("{:#}\n", self.write(state, machines).0)
    }

    fn write(&self, state: &State, machines: Machines) -> (Value, BTreeSet<SecretName>) {
        let mut writer = StateWriter::new(self, state.is_main());
        let mut file =
            json!({"//": format!("Generated by Icefield for cluster \"{}\"; do not edit.", self.spec.cluster)});
        let mut locals = json!({});
        let mut put = |address: Address, settings| {
            file[if address.is_data { "data" } else { "resource" }][address.kind][address.name] = settings;
        };
        let with_provisioner = self.graph.blocks.values().filter(|block| block.settings.contains_key("provisioner"));
        let with_provisioner: BTreeSet<&Name> = with_provisioner.filter_map(|block| block.pool.as_ref()).collect();
        for (address, block) in &self.graph.blocks {
            if block.pool.is_none() && state.is_main() {
                put(address.clone(), writer.block(block));
            }
            for (pool, numbers) in state.machines.iter().filter(|(pool, _)| block.pool.as_ref() == Some(pool)) {
                // Terraform runs destroy-time provisioners only while the resource block exists, so keep empty groups.
                let last =
                    if with_provisioner.contains(pool) { numbers.start() + STATE_SIZE - 1 } else { *numbers.end() };
                for first in (*numbers.start()..=last).step_by(GROUP_SIZE as usize) {
                    writer.group = first.div_ceil(GROUP_SIZE);
                    let mut settings = writer.block(block);
                    let members = first..=*numbers.end().min(&(first + GROUP_SIZE - 1));
                    // Terraform reads the text of `for_each` again for each instance, and a local value only once.
                    let local = format!("machines_{pool}_{}", writer.group);
                    settings["for_each"] = json!(format!("${{local.{local}}}"));
                    locals[local] = members.map(|number| (format!("{pool}-{number}"), number)).collect();
                    if block.is_part && machines == Machines::Held && settings["lifecycle"].is_object() {
                        settings["lifecycle"]["ignore_changes"] = json!("all");
                    } else if block.is_part && machines == Machines::Held {
                        settings["lifecycle"] = json!({"ignore_changes": "all"});
                    }
                    put(self.in_group(address, writer.group), settings);
                }
            }
        }
        file["locals"] = locals;
        if state.is_main() {
            file["output"] = self.outputs(&mut writer);
        } else if !state.machines.is_empty() {
            file["variable"]["shared"] = json!({"description": "The output of the state main.", "type": "any"});
        }
        self.providers(&mut file, &mut writer);
        if let Some(Backend { kind, settings }) = &self.infrastructure.backend {
            file["terraform"]["backend"][kind] =
                map_strings(&settings.clone().into(), &mut |text| text.replace(Backend::STATE, &state.name));
        }
        file["variable"]["seeds"] =
            json!({"description": "The directory with the seeds of new machines.", "default": "../seeds"});
        for secret in &writer.secrets {
            file["variable"][secret_variable(secret)] = json!({"type": "string", "sensitive": true});
        }
        (file, writer.secrets)
    }

    /// Returns the outputs of the main state.
    fn outputs(&self, writer: &mut StateWriter<'_>) -> Value {
        let further = self.states().split_off(1);
        let mut reader = StateWriter::new(self, false);
        let is_large = |pool: &Name| self.infrastructure.pools[pool].count > STATE_SIZE;
        for block in self.graph.blocks.values().filter(|block| block.pool.as_ref().is_some_and(is_large)) {
            reader.block(block);
        }
        let shared = reader.shared.iter().map(|(key, value)| (key.clone(), json!(format!("${{{value}}}"))));
        let secrets = self.infrastructure.outputs.iter().map(|output| (output.key(), writer.text(&output.value)));
        json!({
            // The next apply learns from this which states there were, even on another computer.
            "states": {"value": further.into_iter().map(|state| state.name).collect::<Value>()},
            "shared": {"value": {"shared": shared.collect::<Value>()}, "sensitive": true},
            "secrets": {"value": secrets.collect::<Value>(), "sensitive": true},
        })
    }

    fn providers(&self, file: &mut Value, writer: &mut StateWriter<'_>) {
        let declared = &self.infrastructure.providers;
        let mut names: BTreeSet<&str> = self.graph.blocks.keys().map(Address::provider).collect();
        names.extend(declared.iter().map(|provider| provider.name.as_str()));
        names.remove(BUILT_IN);
        file["terraform"]["required_version"] = json!(">= 1.6");
        for name in names {
            let own = declared.iter().filter(|provider| provider.name == name);
            let known = KnownProvider::named(name);
            let source = own.clone().find_map(|provider| provider.source.as_deref());
            let version = own.clone().find_map(|provider| provider.version.as_deref());
            let required = &mut file["terraform"]["required_providers"][name];
            required["source"] = source
                .or(known.map(|known| known.source))
                .map_or_else(|| format!("hashicorp/{name}"), Into::into)
                .into();
            let default_version = if source.is_none() { known.map(|known| known.version) } else { None };
            if let Some(version) = version.or(default_version) {
                required["version"] = version.into();
            }
            let mut all: Vec<Value> = own.map(|provider| writer.value(&provider.settings.clone().into())).collect();
            if all.iter().all(|settings| settings.get("alias").is_some()) {
                all.push(json!({}));
            }
            // This provider does not start without the block, even an empty one.
            for settings in all.iter_mut().filter(|settings| name == "azurerm" && settings.get("features").is_none()) {
                settings["features"] = json!({});
            }
            file["provider"][name] = all.into();
        }
    }

    /// Returns the address of a per-machine resource within one group.
    fn in_group(&self, address: &Address, group: u32) -> Address {
        let name = match self.graph.blocks.get(address).is_some_and(|block| block.is_part) {
            true => format!("{}_{group}", address.name),
            false => format!("{EACH}_{}_{group}", address.name),
        };
        Address { name, ..address.clone() }
    }
}

/// Turns the references of one state into Terraform's expressions.
struct StateWriter<'a> {
    layout: &'a Layout<'a>,
    is_main: bool,
    /// The group of the resource that is being written.
    group: u32,
    secrets: BTreeSet<SecretName>,
    /// The expressions that the main state must evaluate for this one, by their keys in `shared`.
    shared: BTreeMap<String, String>,
}

impl<'a> StateWriter<'a> {
    const fn new(layout: &'a Layout<'a>, is_main: bool) -> Self {
        Self { layout, is_main, group: 1, secrets: BTreeSet::new(), shared: BTreeMap::new() }
    }

    fn block(&mut self, block: &Block) -> Value {
        let mut settings = json!({});
        for (key, value) in &block.settings {
            settings[key] = match key.as_str() {
                "depends_on" => {
                    crate::reference::references(value).iter().flat_map(|one| self.depends_on_targets(one)).collect()
                }
                _ => self.value(value),
            };
        }
        settings
    }

    fn value(&mut self, value: &Value) -> Value {
        map_strings(value, &mut |text| self.text(text))
    }

    /// Converts a string to a Terraform string template.
    fn text(&mut self, text: &str) -> String {
        let mut template = String::new();
        for piece in segments(text) {
            match piece {
                Segment::Text(text) => template.push_str(&text.replace("${", "$${").replace("%{", "%%{")),
                Segment::Reference(reference) => {
                    // A dollar sign right before the expression would escape it.
                    let dollars = template.split_off(template.trim_end_matches('$').len());
                    if !dollars.is_empty() {
                        template.push_str(&format!("${{\"{dollars}\"}}"));
                    }
                    template.push_str(&format!("${{{}}}", self.expression(&reference)));
                }
            }
        }
        template
    }

    fn expression(&mut self, reference: &Reference) -> String {
        let layout = self.layout;
        let path = reference.path.as_str();
        // Seeds exist only for the machines that are about to be created.
        let seed = |read| format!("sensitive(try({read}(\"${{var.seeds}}/${{each.key}}/user-data\"), \"\"))");
        let of_main = match &reference.target {
            Target::Secret(name) => {
                self.secrets.insert(name.clone());
                return format!("var.{}", secret_variable(name));
            }
            Target::Port(service, port) => {
                return fixed_port(layout.spec, service, port).unwrap_or_default().to_string();
            }
            Target::EachMachine(_) if path == Reference::NODE => return "each.key".into(),
            Target::EachMachine(_) if path == Reference::NUMBER => return "each.value".into(),
            Target::EachMachine(_) if path == Reference::USER_DATA[0] => return seed("file"),
            Target::EachMachine(_) if path == Reference::USER_DATA[1] => return seed("filebase64"),
            Target::EachMachine(pool) => return self.instance(&layout.graph.machines[pool], path),
            Target::Resource(address) if layout.graph.pool_of(reference).is_some() => {
                return self.instance(address, path);
            }
            Target::Resource(address) => format!("{address}{path}"),
            Target::AllMachines(pool) => self.list(pool, path),
        };
        if self.is_main {
            return of_main;
        }
        let key = reference.to_string().replace(['⟦', '⟧'], "");
        self.shared.insert(key.clone(), of_main);
        format!("var.shared[\"{key}\"]")
    }

    fn instance(&self, address: &Address, path: &str) -> String {
        format!("{}[each.key]{path}", self.layout.in_group(address, self.group))
    }

    fn list(&self, pool: &Name, path: &str) -> String {
        let count = self.layout.infrastructure.pools[pool].count;
        match path {
            Reference::NODE => format!("[for index in range({count}) : \"{pool}-${{index + 1}}\"]"),
            Reference::NUMBER => format!("range(1, {})", count + 1),
            _ => {
                let groups: Vec<String> = self.groups(pool).map(|group| format!(", {group}")).collect();
                format!("[for name, machine in merge({{}}{}) : machine{path}]", groups.concat())
            }
        }
    }

    /// Returns the resources of a pool that is all in the main state.
    fn groups(&self, pool: &Name) -> impl Iterator<Item = Address> {
        let layout = self.layout;
        let machine = &self.layout.graph.machines[pool];
        (1..=layout.infrastructure.pools[pool].count.div_ceil(GROUP_SIZE)).map(|group| layout.in_group(machine, group))
    }

    /// Returns the `depends_on` entries for a reference. Resources of the main state exist before any other state is applied.
    fn depends_on_targets(&self, reference: &Reference) -> Vec<String> {
        let graph = &self.layout.graph;
        let own = |address| vec![self.layout.in_group(address, self.group).to_string()];
        match &reference.target {
            Target::EachMachine(pool) if !reference.is_identity() => own(&graph.machines[pool]),
            Target::Resource(address) if graph.pool_of(reference).is_some() => own(address),
            Target::Resource(address) if self.is_main => vec![address.to_string()],
            Target::AllMachines(pool) if self.is_main => self.groups(pool).map(|group| group.to_string()).collect(),
            _ => Vec::new(),
        }
    }
}
