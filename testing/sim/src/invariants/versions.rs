//! Services use the newest version of a secret as soon as it is set. A job that runs once uses it from the next spec
//! on, and does not run again for it. At the end, every replica was started with the newest value.

use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_cluster::State;
use icefield_cluster::state::SecretId;
use icefield_placement::ReplicaId;
use icefield_spec::{SecretName, SecretVersion, ServiceName, Unit};

use crate::declare::skeleton;

pub(crate) const NAME: &str = "the newest version of a secret is used";

/// The last state that was checked.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    before: Option<Arc<State>>,
}

impl Versions {
    /// Checks a newer state.
    pub(crate) fn check(&mut self, state: &Arc<State>) -> Result<(), String> {
        let before = self.before.replace(Arc::clone(state)).filter(|before| before.spec != state.spec);
        let Some(spec) = &state.spec else { return Ok(()) };
        for (service, declared) in &spec.services {
            for (secret, number) in &declared.unit.secrets {
                let newest = newest(state, secret).map(|(newest, _)| newest.get());
                if newest != Some(number.get()) {
                    return Err(format!(
                        "{service} targets version {number} of {secret}, but the newest is {newest:?}"
                    ));
                }
            }
        }
        let Some(old) = before.and_then(|before| before.spec.clone()) else { return Ok(()) };
        if skeleton(&old) != skeleton(spec) {
            return Ok(());
        }
        let is_kept = |(name, job): &(&ServiceName, &icefield_spec::Job)| old.jobs.get(*name) == Some(job);
        match spec.jobs.iter().find(|one| !is_kept(one)) {
            Some((job, _)) => Err(format!("job {job} would rerun although only a secret changed")),
            None => Ok(()),
        }
    }
}

/// Checks that each replica was started with the newest value of each secret that its service names. `values` has the
/// values that it was started with, by version number.
pub(crate) fn check_values(
    state: &State,
    values: &[(ReplicaId, BTreeMap<SecretVersion, String>)],
) -> Result<(), String> {
    let services = state.spec.iter().flat_map(|spec| &spec.services);
    let named: BTreeMap<&ServiceName, &Unit> = services.map(|(name, service)| (name, &service.unit)).collect();
    for (replica, values) in values {
        let Some(unit) = named.get(&replica.service) else { continue };
        let newest = unit.secret_variables().filter_map(|(_, secret, _)| newest(state, secret));
        let newest: BTreeMap<SecretVersion, String> =
            newest.map(|(number, value)| (number, value.to_owned())).collect();
        if newest != *values {
            return Err(format!("{replica} was started with {values:?}, and {newest:?} is the newest"));
        }
    }
    Ok(())
}

/// Returns the newest version of a secret and its value, which is not encrypted in the simulation.
fn newest<'s>(state: &'s State, secret: &SecretName) -> Option<(SecretVersion, &'s str)> {
    let (number, version) = state.secrets.newest(&SecretId { namespace: None, name: secret.clone() })?;
    Some((number, version.sealed.value.as_str()))
}

#[cfg(test)]
mod tests {
    use icefield_cluster::Command;
    use icefield_cluster::state::{KeyRecord, SecretStep};
    use icefield_secrets::{KeyId, Sealed};

    use icefield_spec::Timestamp;

    use super::*;
    use crate::declare::{SECRETS, SpecVariant};
    use crate::invariants::sample::Fleet;

    fn set(fleet: &mut Fleet, secret: &str, value: &str) {
        let sealed = Sealed { key: KeyId("0".into()), data_key: String::new(), value: value.to_owned() };
        let step = SecretStep::Set { id: secret.parse().unwrap(), sealed, team: None, by: String::new() };
        fleet.done(Command::Secret { at: Timestamp::EPOCH, step });
    }

    /// Returns a fleet whose spec names secrets.
    fn fleet() -> Fleet {
        let mut fleet = Fleet::of(3);
        let record = KeyRecord { id: KeyId("0".into()), granted: BTreeMap::new(), recovery: Default::default() };
        let step = SecretStep::Key {
            before: None,
            last: SecretVersion::default(),
            record,
            sealed: BTreeMap::new(),
            authorities: BTreeMap::new(),
        };
        fleet.done(Command::Secret { at: Timestamp::EPOCH, step });
        SECRETS.iter().for_each(|secret| set(&mut fleet, secret, "old"));
        let mut variant = SpecVariant::first();
        variant.name_secrets([1, 2].map(SecretVersion::new));
        fleet.done(Command::Apply { at: Timestamp::EPOCH, spec: Box::new(variant.spec(3)), expect: None });
        fleet
    }

    #[test]
    fn detects_an_unapplied_secret_version_and_a_rerun_job() {
        let mut fleet = fleet();
        let mut versions = Versions::default();
        assert_eq!(versions.check(&Arc::new(fleet.state.clone())), Ok(()));
        let old = fleet.state.spec.clone();
        set(&mut fleet, "api-key", "new");
        assert_eq!(versions.check(&Arc::new(fleet.state.clone())), Ok(()));
        let mut stale = fleet.state.clone();
        stale.spec = old;
        let message = versions.check(&Arc::new(stale)).unwrap_err();
        assert_eq!(message, "api targets version 1 of api-key, but the newest is Some(3)");

        let mut versions = Versions::default();
        versions.check(&Arc::new(fleet.state.clone())).unwrap();
        let spec = Arc::make_mut(fleet.state.spec.as_mut().unwrap());
        spec.jobs
            .values_mut()
            .for_each(|job| job.unit.secrets.values_mut().for_each(|number| *number = SecretVersion::new(3)));
        assert!(versions.check(&Arc::new(fleet.state.clone())).unwrap_err().starts_with("job move would rerun"));
    }

    #[test]
    fn detects_a_replica_with_an_older_value() {
        let mut fleet = fleet();
        set(&mut fleet, "api-key", "new");
        let check = |values: &[(u64, &str)]| {
            let values =
                values.iter().map(|(number, value)| (SecretVersion::new(*number), (*value).to_owned())).collect();
            check_values(&fleet.state, &[("api/0".parse().unwrap(), values)])
        };
        assert_eq!(check(&[(3, "new")]), Ok(()));
        assert!(check(&[(1, "old")]).is_err());
        assert!(check(&[]).is_err());
    }
}
