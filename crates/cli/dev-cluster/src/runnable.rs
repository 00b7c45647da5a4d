use icefield_command::CommandError;
use icefield_spec::{Run, Spec, Unit};

/// Removes the backup policies from `spec`, and the services and jobs whose runtime is not installed. Returns messages that say so.
///
/// # Errors
/// Nothing would be left, or the others need them.
pub fn skip_unrunnable(spec: &mut Spec, drivers: &[String]) -> Result<Vec<String>, CommandError> {
    let mut lines = skip_without_runtime(spec, drivers)?;
    // A fleet of ARM servers must run on an x86 laptop, and the other way round. A mixed one shows where its replicas may go.
    let own = format!("{}-linux", std::env::consts::ARCH);
    if spec.machines().all(|machine| machine.system != own) {
        spec.machines_mut().for_each(|machine| machine.system.clone_from(&own));
    }
    // The file's targets hold the backups of production, and test data must not get there.
    if spec.has_backups() {
        spec.backup = None;
        spec.services.values_mut().for_each(|service| service.backups.clear());
        spec.jobs.values_mut().for_each(|job| job.backups.clear());
        lines.push("backups are skipped in a development cluster".to_owned());
    }
    // Without root, an agent cannot read the files of a container's other users.
    if spec.services.values_mut().filter_map(|service| service.standby.take()).count() > 0 {
        lines.push("standbys are skipped in a development cluster".to_owned());
    }
    Ok(lines)
}

fn skip_without_runtime(spec: &mut Spec, drivers: &[String]) -> Result<Vec<String>, CommandError> {
    let lacks = |unit: &Unit| {
        let nix = unit.run.closures().map(|_| "nix");
        std::iter::once(unit.run.driver())
            .chain(nix)
            .find(|needed| !drivers.iter().any(|driver| driver == needed))
            .and_then(Run::driver_requirements)
    };
    let services = spec.services.iter().map(|(name, service)| (name, &service.unit));
    let units = services.chain(spec.jobs.iter().map(|(name, job)| (name, &job.unit)));
    let missing: Vec<_> = units.filter_map(|(name, unit)| Some((name, lacks(unit)?))).collect();
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let mut rest = spec.clone();
    for (name, _) in &missing {
        rest.services.remove(*name);
        rest.jobs.remove(*name);
    }
    if (rest.services.is_empty() && rest.jobs.is_empty()) || !rest.validate().is_empty() {
        let error = CommandError::new("this machine cannot run what the file declares");
        return Err(missing.iter().fold(error, |error, (name, needs)| error.cause(format!("{name} needs {needs}"))));
    }
    let lines = missing.iter().map(|(name, needs)| format!("{name} is skipped: it needs {needs}")).collect();
    *spec = rest;
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_development_cluster_never_gets_the_backup_targets() {
        let policy = serde_json::json!({"target": {"kind": "directory", "path": "/mnt/backups"}});
        let workload = serde_json::json!({
            "unit": {"run": {"kind": "exec", "command": ["true"]}, "cpu": "1", "memory": "64MiB", "volumes": {"data": {}}},
            "backups": {"data": policy},
        });
        let spec = serde_json::json!({"schema": 1, "cluster": "c", "backup": policy, "services": {"a": workload}, "jobs": {"b": workload}});
        let mut spec: Spec = serde_json::from_value(spec).unwrap();
        assert_eq!(
            skip_unrunnable(&mut spec, &["exec".into()]).unwrap(),
            ["backups are skipped in a development cluster"]
        );
        assert!(spec.units().count() == 2 && !spec.canonical_json().contains("/mnt/backups"));
    }
}
