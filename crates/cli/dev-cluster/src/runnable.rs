use icefield_command::CommandError;
use icefield_spec::{Run, Spec, Unit};

/// Removes the services and jobs whose runtime is not installed from `spec`. Returns a message for each.
///
/// # Errors
/// Nothing would be left, or the others need them.
pub fn skip_unrunnable(spec: &mut Spec, drivers: &[String]) -> Result<Vec<String>, CommandError> {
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
