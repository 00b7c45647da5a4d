use icefield_api::Sizing;
use icefield_spec::{Millis, ServiceName, Unit};

use crate::State;

/// Returns the size that replicas of a service with `unit` request. The caller adds their use, which is not in the state.
pub fn sizing(state: &State, service: &ServiceName, unit: &Unit) -> Sizing {
    let declared = state.spec.as_ref().and_then(|spec| spec.services.get(service));
    let record = state.services.get(service);
    // After a rollback, replicas have another unit than the declared one.
    let target = if declared.is_some_and(|declared| declared.unit == *unit) {
        record.and_then(|record| record.target_unit())
    } else {
        None
    };
    let unit = target.map_or(unit, |target| &**target);
    let known = declared.zip(record).filter(|(declared, record)| record.keeps_size(&declared.unit, unit));
    let present = known.map(|(declared, record)| record.desired_size(target.map_or(&declared.unit, |target| target)));
    Sizing {
        requested: unit.nearest_size(present.unwrap_or(unit.size())),
        max_cpu: unit.auto_cpu().map(|bounds| bounds.max),
        max_memory: unit.auto_memory().map(|bounds| bounds.max),
        used: None,
        killed: false,
        proposed: None,
        measured: Millis::default(),
        waiting: u32::try_from(state.waiting_for_size(service).count()).unwrap_or(u32::MAX),
    }
}
