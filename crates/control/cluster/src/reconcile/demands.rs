use std::collections::BTreeMap;

use icefield_placement::{Assignment, Demand};
use icefield_spec::{Amount, Bytes, Name, ReplicaIndex, Revision, RiskPolicy, Service, ServiceName, Size, Spec, Unit};

use super::desired_replicas::DesiredReplicas;
use super::objective::machines;
use super::shared_volumes::pin_remaining;
use crate::State;
use crate::state::ServiceRecord;

/// The resource of nodes that the sizes of volumes count against.
const DISK_RESOURCE: &str = "disk";
/// The resource of nodes that each replica with its own network takes one of. No declared resource has a space in its name.
pub(super) const ADDRESS_RESOURCE: &str = "IP address";

/// The conversion of services into demands on the placement engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Demands {
    /// True if volume sizes count for scheduling, which is when any machine declares a disk. Otherwise operators must provision enough
    /// space themselves.
    pub(super) counts_volume_sizes: bool,
    /// True if placement penalizes at-risk nodes.
    pub(super) avoids_risks: bool,
}

impl Demands {
    pub(super) fn of(spec: &Spec) -> Self {
        Self {
            counts_volume_sizes: machines(spec).any(|machine| machine.resources.contains_key(DISK_RESOURCE)),
            avoids_risks: spec.policy.risks == Some(RiskPolicy::Avoid),
        }
    }

    /// Returns a service's demands: one per desired revision of its regular replicas, and one per revision of its surge replicas. There is
    /// at least one, so that a service scaled to zero is not mistaken for a deleted one.
    pub(super) fn make(
        self,
        state: &State,
        wanted: &DesiredReplicas,
        name: &ServiceName,
        service: &Service,
        record: &ServiceRecord,
    ) -> Vec<Demand> {
        let pins = state.volumes.pins(name);
        let pins = Some(wanted.nodes(name).unwrap_or(&pins));
        let mut alike: BTreeMap<(bool, Revision), Vec<ReplicaIndex>> =
            BTreeMap::from([((false, record.target), Vec::new())]);
        if record.rollout.is_over() {
            alike.insert((false, record.target), wanted.all(name, service, record));
        } else if !record.is_blocked_by_dependencies() {
            let current: BTreeMap<ReplicaIndex, &Assignment> =
                state.placed.placement().service(name.as_str()).collect();
            for index in wanted.all(name, service, record) {
                let has = current.get(&index).map(|assignment| assignment.revision);
                let is_extra = record.rollout.is_extra(index);
                alike.entry((is_extra, record.desired_revision(index, has))).or_default().push(index);
            }
        }
        let mut demands = Vec::new();
        for ((beside, revision), indexes) in alike {
            let Some(planned) = record.units.get(&revision) else { continue };
            for (Size { cpu, memory }, indexes) in by_size(record, &planned.unit, indexes) {
                demands.push(Demand {
                    cpu,
                    memory,
                    beside,
                    optional: beside && service.update.prefer_surge,
                    had_reservation: state.reservations.claimed.contains(name),
                    ..self.demand(revision, &planned.unit, service, indexes, pins)
                });
            }
        }
        for demand in &mut demands {
            let unit = record.units.get(&demand.revision);
            if let Some(node) = unit.and_then(|planned| state.volumes.shared_pin(name, &planned.unit)) {
                pin_remaining(demand, node);
            }
        }
        let traffic = state.measured_traffic(name);
        demands.iter_mut().for_each(|demand| demand.rules.talks_to.extend(traffic.clone()));
        demands
    }

    /// Returns the demand of the replicas `indexes`, which have one revision. `pins` may contain other replicas too.
    pub(super) fn demand(
        self,
        revision: Revision,
        unit: &Unit,
        service: &Service,
        indexes: Vec<ReplicaIndex>,
        pins: Option<&BTreeMap<ReplicaIndex, Name>>,
    ) -> Demand {
        let mut demand = Demand::new(revision, unit, service, indexes);
        if self.avoids_risks {
            demand.rules.prefer.extend(super::risks::costs());
        }
        if let Some(pins) = pins {
            let tied = demand.indexes.iter().filter_map(|index| Some((*index, pins.get(index)?.clone())));
            demand.pins = tied.collect();
        }
        if unit.run.has_own_network() {
            demand.resources.insert(ADDRESS_RESOURCE.into(), Amount::Count(1));
        }
        let sizes = unit.volumes.values().filter_map(|volume| volume.size);
        let size = sizes.fold(0_u64, |sum, size| sum.saturating_add(size.get()));
        if self.counts_volume_sizes && size > 0 {
            let disk = demand.resources.entry(DISK_RESOURCE.into()).or_insert(Amount::Bytes(Bytes::default()));
            *disk = disk.with_value(disk.get().saturating_add(size).min(Amount::MAX));
        }
        demand
    }
}

/// Groups the replicas with one unit by their sizes. There is at least one group.
fn by_size(record: &ServiceRecord, unit: &Unit, indexes: Vec<ReplicaIndex>) -> BTreeMap<Size, Vec<ReplicaIndex>> {
    if record.sizes.is_none() || indexes.is_empty() {
        return BTreeMap::from([(unit.size(), indexes)]);
    }
    let mut groups: BTreeMap<Size, Vec<ReplicaIndex>> = BTreeMap::new();
    for index in indexes {
        groups.entry(record.size_of(index, unit)).or_default().push(index);
    }
    groups
}
