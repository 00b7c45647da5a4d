//! The volumes of deleted branches count against their team's disk quota.

use std::sync::Arc;

use icefield_api::{Stack, VolumeRemoval};
use icefield_cluster::access::check_admission;
use icefield_cluster::state::VolumeStep;
use icefield_cluster::{Applied, Command};
use icefield_spec::{Amount, Bytes, Name, Quota, Service, Spec, StackName, Volume};

use crate::declare::{name, service, spec};
use crate::volumes::step;
use crate::world::World;

/// Returns a cluster in which the teams `shop` and `shop-eu` may each have 10 GiB.
fn world() -> World {
    let mut fleet = spec(3, &[]);
    let mut quota = Quota { host_processes: true, ..Quota::default() };
    quota.resources.insert("disk".into(), Amount::Bytes(Bytes::new(10 << 30)));
    fleet.namespaces.extend(["shop", "shop-eu"].map(|team| (name(team), quota.clone())));
    World::settled(&fleet)
}

/// Deploys a stack as its team, with services that each have a volume of so many GiB. Returns the violations if that is rejected.
fn push(world: &mut World, stack: &str, services: &[(&str, u64)]) -> Result<(), String> {
    let stack: StackName = stack.parse().unwrap();
    let namespace = stack.namespace().unwrap();
    let mut part = Spec::empty(world.state.spec.as_ref().unwrap().cluster.clone());
    for (own, gibibytes) in services {
        let mut store = Service { namespace: Some(namespace.clone()), ..service("v1", 1) };
        let volume = Volume { size: Some(Bytes::new(gibibytes << 30)), ..Volume::default() };
        store.unit.volumes.insert(name("data"), volume);
        part.services.insert(name(&format!("{namespace}/{own}")), store);
    }
    let whole = world.state.with_stack(Some(&stack), part.clone()).unwrap();
    let namespaces = world.state.with_environments([stack.team().clone()].into(), Some(&namespace));
    check_admission(&world.state, &whole, &namespaces).map_err(|error| error.details.join("\n"))?;
    let command = Command::Declare { at: world.time(), stack: Stack::new(stack), spec: Arc::new(part), expect: None };
    let applied = world.propose(command);
    assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    world.until(60_000, World::is_settled);
    Ok(())
}

#[test]
fn a_deleted_branch_counts_until_its_volumes_are_removed() {
    let world = &mut world();
    push(world, "shop@a", &[("db", 6)]).unwrap();
    push(world, "shop@a", &[]).unwrap();
    let violation = push(world, "shop@b", &[("db", 6)]).unwrap_err();
    assert!(violation.contains("12GiB of volumes") && violation.contains("6GiB are orphaned"), "{violation}");
    push(world, "shop-eu@b", &[("db", 10)]).unwrap();

    // The branch gets its own volume back.
    push(world, "shop@a", &[("db", 6)]).unwrap();
    push(world, "shop@a", &[]).unwrap();

    let owner = "shop-a/db/0".parse().unwrap();
    let node: Name = world.state.volumes.of(&owner)[0].node.clone();
    step(world, VolumeStep::Remove(VolumeRemoval { owner, node, id: None }));
    push(world, "shop@b", &[("db", 6)]).unwrap();
}

#[test]
fn renaming_or_shrinking_before_a_deletion_frees_nothing() {
    let world = &mut world();
    push(world, "shop@a", &[("db", 6)]).unwrap();
    push(world, "shop@a", &[("renamed", 6)]).unwrap_err();
    push(world, "shop@a", &[("db", 1)]).unwrap();
    push(world, "shop", &[("db", 6)]).unwrap();
    // This takes the team above its quota, but a deletion is never rejected.
    push(world, "shop@a", &[]).unwrap();
    push(world, "shop@b", &[("db", 1)]).unwrap_err();
}
