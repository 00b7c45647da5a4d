use icefield_api::{PlannedScale, Scale};
use icefield_spec::ServiceName;

use crate::render::{count, time};

/// Describes a manual scale override: its replica count, its author, and the declared count.
pub(crate) fn scaled(service: &ServiceName, scale: &Scale) -> String {
    let replicas = count(scale.replicas.into(), "replica");
    let attribution = attribution(scale);
    let declared = scale.declared;
    format!(
        "{service}: {replicas}, scaled{attribution}; the file says {declared} (revert with `icefield service scale {service} --reset`)"
    )
}

/// Says how applying a file would affect a service that was scaled.
pub(super) fn planned_scale(planned: &PlannedScale) -> String {
    let PlannedScale { service, scale, file } = planned;
    let attribution = attribution(scale);
    match planned.clears_override() {
        true => format!(
            "{service}: reverts to the file's {}; it was scaled to {}{attribution}, when the file said {}",
            count((*file).into(), "replica"),
            scale.replicas,
            scale.declared
        ),
        false => scaled(service, scale),
    }
}

fn attribution(scale: &Scale) -> String {
    let by = scale.by.as_deref().filter(|by| *by != "local").map(|by| by.strip_prefix("user ").unwrap_or(by));
    let by = by.map_or_else(String::new, |by| format!(" by {by}"));
    format!("{by} on {}", time(scale.at, "%Y-%m-%d at %H:%M"))
}
