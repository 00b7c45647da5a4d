//! A node gets exactly the secrets that the units of its replicas name.

use std::collections::{BTreeMap, BTreeSet};

use icefield_cluster::{State, view};
use icefield_spec::{Name, SecretVersion};

pub(crate) const NAME: &str = "a secret reaches only its nodes";

/// Checks that the servers would give each node the secrets of its own replicas and no others.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let mut named: BTreeMap<&Name, BTreeSet<SecretVersion>> = BTreeMap::new();
    for (replica, assignment) in state.placed.placement().iter() {
        let of_service = state.services.get(&replica.service).map(|record| &record.units);
        let units = of_service.or_else(|| state.jobs.get(&replica.service).map(|record| &record.units));
        let Some(planned) = units.and_then(|units| units.get(&assignment.revision)) else { continue };
        named.entry(&assignment.node).or_default().extend(planned.unit.secrets.values());
    }
    for node in state.nodes.keys() {
        let own = named.remove(node).unwrap_or_default();
        let given: BTreeSet<SecretVersion> = view::secrets_of(state, node).into_keys().collect();
        if let Some(version) = given.difference(&own).next() {
            return Err(format!("{node} would be given version {version}, which none of its replicas names"));
        }
        if let Some(version) = own.difference(&given).next() {
            return Err(format!("{node} would not be given version {version}, which a replica of it names"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use icefield_spec::ReplicaIndex;

    use super::*;

    #[test]
    fn a_state_without_secrets_gives_none() {
        assert_eq!(check(&State::default()), Ok(()));
    }

    #[test]
    fn detects_a_secret_that_does_not_arrive() {
        use icefield_api::Capacity;
        use icefield_cluster::state::{KeyRecord, SecretStep};
        use icefield_cluster::{Applied, Command};
        use icefield_placement::{Assignment, Change, ChangeKind, ReplicaId};
        use icefield_secrets::{KeyId, Sealed};
        use icefield_spec::{Bytes, Cpu, ServiceName, Timestamp};

        use crate::declare::{SECRETS, SpecVariant, node_name};

        let mut state = State::default();
        let done = |state: &mut State, command| {
            let applied = state.apply(state.version.next(), command);
            assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
        };
        let key = KeyId("0".into());
        let record = KeyRecord { id: key.clone(), granted: BTreeMap::new(), recovery: Default::default() };
        let step = SecretStep::Key {
            before: None,
            last: SecretVersion::default(),
            record,
            sealed: BTreeMap::new(),
            authorities: BTreeMap::new(),
        };
        done(&mut state, Command::Secret { at: Timestamp::EPOCH, step });
        for secret in SECRETS {
            let sealed = Sealed { key: key.clone(), data_key: String::new(), value: String::new() };
            let step = SecretStep::Set { id: secret.parse().unwrap(), sealed, team: None, by: String::new() };
            done(&mut state, Command::Secret { at: Timestamp::EPOCH, step });
        }
        let mut variant = SpecVariant::first();
        variant.name_secrets([1, 2].map(SecretVersion::new));
        let spec = variant.spec(2);
        let capacity = Capacity { cpu: Cpu::from_millis(4_000), memory: Bytes::new(8 << 30), ports: None };
        let address = String::new();
        let api = String::new();
        let drivers = Vec::new();
        let register = Command::Register {
            at: Timestamp::EPOCH,
            node: node_name(0),
            address,
            link: Default::default(),
            api,
            capacity,
            drivers,
            info: Default::default(),
            started: Timestamp::from_millis(1),
        };
        done(&mut state, register);
        done(&mut state, Command::Apply { at: Timestamp::EPOCH, spec: Box::new(spec.clone()), expect: None });
        assert_eq!(state.spec.as_deref(), Some(&spec), "the versions are as the servers fill them in");
        let service: ServiceName = "api".parse().unwrap();
        let to =
            Assignment { node: node_name(0), revision: spec.services[&service].revision(), ports: Default::default() };
        let replica = ReplicaId::new(service, ReplicaIndex::new(0));
        let change = Change { replica, kind: ChangeKind::Place { to }, reason: String::new() };
        let seen = state.version;
        done(&mut state, Command::Place { at: Timestamp::EPOCH, seen, changes: vec![change] });
        assert_eq!(check(&state), Ok(()));
        Arc::make_mut(&mut state.secrets).records.clear();
        assert_eq!(check(&state).unwrap_err(), "n1 would not be given version 1, which a replica of it names");
    }
}
