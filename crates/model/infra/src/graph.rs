//! The dependencies between resources, and the pool that each belongs to.

use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::Name;

use crate::reference::references;
use crate::{Address, InfraError, Infrastructure, Reference, Resource, Settings, Subject, Target};

/// A resource, with the config item that defines it.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) subject: Subject,
    pub(crate) settings: Settings,
    /// The pool, if the resource is instantiated once per machine.
    pub(crate) pool: Option<Name>,
    /// True for a machine or one of its generated resources.
    pub(crate) is_part: bool,
}

/// All resources of a file: those that it declares, and those of its pools.
#[derive(Debug, Default)]
pub(crate) struct Graph {
    pub(crate) blocks: BTreeMap<Address, Block>,
    /// The address of each pool's machine.
    pub(crate) machines: BTreeMap<Name, Address>,
}

impl Block {
    /// Returns the references, each with the argument that has it.
    pub(crate) fn references(&self) -> impl Iterator<Item = (&str, Reference)> {
        self.settings.iter().flat_map(|(key, value)| references(value).into_iter().map(move |one| (key.as_str(), one)))
    }
}

impl Graph {
    /// Collects the resources, and adds duplicates, cycles and cross-pool references to `errors`.
    pub(crate) fn new(cluster: &Name, infrastructure: &Infrastructure, errors: &mut Vec<InfraError>) -> Self {
        let mut graph = Self::default();
        for (at, Resource { address, settings }) in infrastructure.resources.iter().cloned().enumerate() {
            let block = Block { subject: Subject::Resource(at), settings, pool: None, is_part: false };
            if graph.blocks.insert(address.clone(), block).is_some() {
                let error = InfraError::new(Subject::Resource(at), format!("{address} is already declared"));
                errors.push(
                    error.help("rename one of the resources, or omit the settings to reference the existing one"),
                );
            }
        }
        for (name, pool) in &infrastructure.pools {
            let made = pool.machine.resources(cluster, name, infrastructure.role(name));
            graph.machines.insert(name.clone(), made.parts[0].address.clone());
            let parts = made.parts.into_iter().map(|part| (part, true));
            for (Resource { address, settings }, is_part) in parts.chain(made.image.map(|image| (image, false))) {
                let pool = is_part.then(|| name.clone());
                graph.blocks.insert(address, Block { subject: Subject::Pool(name.clone()), settings, pool, is_part });
            }
        }
        for address in graph.order(errors) {
            graph.find_pool(&address, errors);
        }
        graph
    }

    /// Returns the resource that a reference depends on.
    fn dependency_of(&self, reference: &Reference) -> Option<&Address> {
        match &reference.target {
            Target::Resource(address) => self.blocks.get_key_value(address).map(|(address, _)| address),
            Target::EachMachine(pool) | Target::AllMachines(pool) if !reference.is_identity() => {
                self.machines.get(pool)
            }
            _ => None,
        }
    }

    /// Sorts the resources topologically (Kahn's algorithm), and reports one cycle if there is any.
    fn order(&self, errors: &mut Vec<InfraError>) -> Vec<Address> {
        let mut waits_for: BTreeMap<&Address, BTreeSet<&Address>> = BTreeMap::new();
        let mut users: BTreeMap<&Address, Vec<&Address>> = BTreeMap::new();
        for (address, block) in &self.blocks {
            let needed: BTreeSet<&Address> =
                block.references().filter_map(|(_, one)| self.dependency_of(&one)).collect();
            needed.iter().for_each(|other| users.entry(other).or_default().push(address));
            waits_for.insert(address, needed);
        }
        let mut free: Vec<&Address> = waits_for.iter().filter(|one| one.1.is_empty()).map(|one| *one.0).collect();
        let mut order = Vec::new();
        while let Some(address) = free.pop() {
            waits_for.remove(address);
            order.push(address.clone());
            for user in users.get(address).into_iter().flatten() {
                if waits_for.get_mut(user).is_some_and(|left| left.remove(address) && left.is_empty()) {
                    free.push(user);
                }
            }
        }
        // Every remaining resource depends on another remaining one, so any walk finds a cycle.
        let mut walk = Vec::new();
        let mut places = BTreeMap::new();
        let mut next = waits_for.keys().next().copied();
        while let Some(address) = next {
            if let Some(start) = places.insert(address, walk.len()) {
                errors.push(self.cycle(&walk[start..]));
                break;
            }
            walk.push(address);
            next = waits_for[address].first().copied();
        }
        order
    }

    fn cycle(&self, members: &[&Address]) -> InfraError {
        const MAX_SHOWN: usize = 8;
        let name = |address: &&Address| match &self.blocks[*address].subject {
            Subject::Pool(pool) => format!("pool {pool}"),
            _ => address.to_string(),
        };
        let mut names: Vec<String> = members.iter().take(MAX_SHOWN).map(name).collect();
        names.extend((members.len() > MAX_SHOWN).then(|| "…".to_owned()));
        names.push(name(&members[0]));
        let first = &self.blocks[members[0]];
        let second = members[1 % members.len()];
        let key = first.references().find(|(_, one)| self.dependency_of(one) == Some(second)).map(|(key, _)| key);
        InfraError::new(first.subject.clone(), format!("dependency cycle: {}", names.join(" → ")))
            .at(key)
            .help("break the cycle by moving one reference into a separate resource, such as a rule or an attachment")
    }

    /// Assigns a resource to the pool whose per-machine values it references.
    fn find_pool(&mut self, address: &Address, errors: &mut Vec<InfraError>) {
        let block = &self.blocks[address];
        let mut found = block.pool.clone();
        for (key, reference) in block.references() {
            let Some(pool) = self.pool_of(&reference) else { continue };
            let first = found.get_or_insert_with(|| pool.clone());
            if first != pool {
                let message = format!("this refers to individual machines of two pools, {first} and {pool}");
                let help = format!("machines(\"{pool}\") is the list of all its machines");
                errors.push(InfraError::new(block.subject.clone(), message).at(Some(key)).help(help));
            }
        }
        self.blocks.entry(address.clone()).and_modify(|block| block.pool = found);
    }

    /// Returns the pool of a per-machine reference.
    pub(crate) fn pool_of<'a>(&'a self, reference: &'a Reference) -> Option<&'a Name> {
        match &reference.target {
            Target::EachMachine(pool) => self.machines.contains_key(pool).then_some(pool),
            Target::Resource(address) => self.blocks.get(address)?.pool.as_ref(),
            _ => None,
        }
    }
}
