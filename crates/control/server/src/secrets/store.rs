use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::ServerKeyRequest;
use icefield_client::{Client, ClientError, Http};
use icefield_cluster::state::{Grant, KeyRecord, SecretStep};
use icefield_cluster::{Command, State};
use icefield_raft::{Group, Leader, ProposeError};
use icefield_secrets::{ClusterKey, PublicKey, RecoveryKey, Sealed, ServerKey, VaultError};
use icefield_spec::SecretVersion;

use super::KeyFile;
use super::authority::rewrap_cas;
use crate::clock::Clock;

/// This server's access to the cluster key, and by that to the secrets.
pub(crate) struct SecretStore {
    /// The server's name.
    server: String,
    key: ServerKey,
}

/// A task of the leader for the cluster key.
#[derive(Debug, PartialEq, Eq)]
enum KeyTask {
    /// Grant the key to this server.
    Grant(String),
    /// Rotate the key, because a server that has it was removed or has a new private key.
    Change,
}

impl SecretStore {
    /// Opens the vault of the server `server`, whose directory is `data`.
    pub(crate) fn of(data: &Path, server: &str) -> io::Result<Self> {
        Ok(Self { server: server.to_owned(), key: KeyFile::of(data).open()? })
    }

    /// Returns the cluster key; `None` if the cluster has none yet.
    ///
    /// # Errors
    /// The cluster has a key, and it was not granted to this server.
    pub(crate) fn cluster_key(&self, state: &State) -> Result<Option<ClusterKey>, VaultError> {
        let Some(record) = &state.secrets.key else { return Ok(None) };
        let grant = record.granted.get(&self.server).ok_or(VaultError::DecryptionFailed)?;
        ClusterKey::granted(&self.key, &grant.sealed).map(Some)
    }

    /// Returns the recovery key.
    ///
    /// # Errors
    /// This server does not have the cluster key, or there is none yet.
    pub(crate) fn recovery_key(&self, state: &State) -> Result<RecoveryKey, VaultError> {
        self.recovery_key_of(state, state.key_generation())
    }

    /// Like [`Self::recovery_key`], for the current key or a former one.
    pub(crate) fn recovery_key_of(&self, state: &State, generation: usize) -> Result<RecoveryKey, VaultError> {
        let (record, key) =
            state.secrets.key.as_ref().zip(self.cluster_key(state)?).ok_or(VaultError::DecryptionFailed)?;
        record.recovery.recovery_key(&key, generation)
    }

    /// Returns the step that gives `state` its first cluster key, granted to this server only; `None` if there is a
    /// usable one. If no server of `member_names` has the current key any more, it returns such a step, too: then all secrets
    /// are lost, and the step removes them.
    pub(crate) fn first_key(
        &self,
        state: &State,
        member_names: &BTreeSet<String>,
    ) -> Result<Option<SecretStep>, VaultError> {
        let lost = |record: &KeyRecord| !record.granted.keys().any(|server| member_names.contains(server));
        if state.secrets.key.as_ref().is_some_and(|record| !lost(record)) {
            return Ok(None);
        }
        let key = ClusterKey::generate()?;
        let record = self.record(&key, &[RecoveryKey::generate()?], [(self.server.clone(), self.key.public())])?;
        let before = state.secrets.key.as_ref().map(|record| record.id.clone());
        Ok(Some(SecretStep::Key {
            before,
            last: state.secrets.last,
            record,
            sealed: BTreeMap::new(),
            authorities: BTreeMap::new(),
        }))
    }

    fn record(
        &self,
        key: &ClusterKey,
        recovery_keys: &[RecoveryKey],
        servers: impl IntoIterator<Item = (String, PublicKey)>,
    ) -> Result<KeyRecord, VaultError> {
        let grant = |(server, public): (String, PublicKey)| {
            let sealed = key.grant(&public)?;
            Ok((server, Grant { public, sealed }))
        };
        let granted = servers.into_iter().map(grant).collect::<Result<_, VaultError>>()?;
        let (current, former) = recovery_keys.split_last().ok_or(VaultError::Corrupt)?;
        Ok(KeyRecord { id: key.id().clone(), granted, recovery: current.envelope(key, former)? })
    }

    /// Returns the step that does what is `due`.
    fn step(
        &self,
        state: &State,
        member_names: &BTreeSet<String>,
        due: KeyTask,
    ) -> Result<Option<SecretStep>, VaultError> {
        let Some(key) = self.cluster_key(state)? else { return Ok(None) };
        let secrets = &state.secrets;
        match due {
            KeyTask::Grant(server) => {
                let Some(public) = secrets.servers.get(&server).cloned() else { return Ok(None) };
                let sealed = key.grant(&public)?;
                Ok(Some(SecretStep::Grant { server, key: key.id().clone(), grant: Grant { public, sealed } }))
            }
            KeyTask::Change => self.change_keys(state, member_names, None).map(Some),
        }
    }

    /// Returns the step that replaces the cluster key, and the recovery key if there is a new one. Backups have the old cluster key,
    /// so it must not outlast the recovery key that opens them.
    pub(crate) fn change_keys(
        &self,
        state: &State,
        member_names: &BTreeSet<String>,
        recovery_key: Option<RecoveryKey>,
    ) -> Result<SecretStep, VaultError> {
        let (key, next) = (self.cluster_key(state)?.ok_or(VaultError::DecryptionFailed)?, ClusterKey::generate()?);
        let secrets = &state.secrets;
        let members = secrets.servers.iter().filter(|(server, _)| member_names.contains(*server));
        let members = members.map(|(server, public)| (server.clone(), public.clone()));
        let known = (0..=state.key_generation()).map(|generation| self.recovery_key_of(state, generation));
        let record = self.record(&next, &known.chain(recovery_key.map(Ok)).collect::<Result<Vec<_>, _>>()?, members)?;
        let mut sealed: BTreeMap<SecretVersion, Sealed> = BTreeMap::new();
        for (id, record) in &secrets.records {
            for (number, version) in &record.versions {
                sealed.insert(*number, key.rewrap(&id.to_string(), &version.sealed, &next)?);
            }
        }
        let authorities = rewrap_cas(&key, state, &next)?;
        Ok(SecretStep::Key { before: Some(key.id().clone()), last: secrets.last, record, sealed, authorities })
    }
}

/// Returns the leader's next task for the cluster key, if there is one. `member_names` are the names of the group's servers.
fn due(state: &State, member_names: &BTreeSet<String>) -> Option<KeyTask> {
    let record = state.secrets.key.as_ref()?;
    let servers = &state.secrets.servers;
    let is_good = |(server, grant): (&String, &Grant)| {
        member_names.contains(server) && servers.get(server).is_none_or(|public| *public == grant.public)
    };
    if !record.granted.iter().all(is_good) {
        return Some(KeyTask::Change);
    }
    let waits = servers.keys().find(|server| member_names.contains(*server) && !record.granted.contains_key(*server));
    waits.map(|server| KeyTask::Grant(server.clone()))
}

/// Ensures, until cancelled, that this server has the cluster key. While this server is the leader, it also ensures that every other server
/// of the group has the key and nobody else does.
#[tracing::instrument(name = "cluster_key", skip_all)]
pub(crate) async fn maintain(group: Arc<Group>, vault: Arc<SecretStore>, http: Http, clock: Clock) {
    /// The delay after each round: changes within it are handled together.
    const MIN_INTERVAL: Duration = Duration::from_millis(200);
    /// The number of failed rounds that are logged only for debugging. Some fail during each start and election.
    const EXPECTED_FAILURES: u32 = 20;
    let mut changes = group.changes();
    let mut failures = 0_u32;
    loop {
        changes.borrow_and_update();
        let acted = reconcile(&group, &vault, &http, clock).await;
        failures = if acted.is_err() { failures.saturating_add(1) } else { 0 };
        match &acted {
            Err(error) if failures > EXPECTED_FAILURES => {
                tracing::warn!(throttled = true, %error, "cannot update the cluster key; retrying")
            }
            Err(error) => tracing::debug!(%error, "the cluster key is not up to date yet"),
            Ok(_) => {}
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        // The group's members can change without a change of the state, so it also looks at them at intervals.
        let delay = if matches!(acted, Ok(true)) { Duration::ZERO } else { MIN_INTERVAL * 5 };
        if let Ok(Err(_)) = tokio::time::timeout(delay, changes.changed()).await {
            return;
        }
    }
}

/// An error from distributing or rotating the cluster key.
#[derive(Debug, thiserror::Error)]
enum KeySyncError {
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error(transparent)]
    Register(Box<ClientError>),
    #[error(transparent)]
    Propose(ProposeError),
}

/// Runs the pending cluster key task. Returns true if there was one.
async fn reconcile(group: &Group, vault: &SecretStore, http: &Http, clock: Clock) -> Result<bool, KeySyncError> {
    let leader = group.leader().borrow().clone();
    let (step, public) = {
        let state = group.state().await;
        if state.secrets.key.is_none() {
            return Ok(false);
        }
        let known = state.secrets.servers.get(&vault.server) == Some(&vault.key.public());
        let public = (!known).then(|| vault.key.public());
        let member_names = member_names(group);
        let due = if matches!(leader, Leader::Me(_)) && public.is_none() { due(&state, &member_names) } else { None };
        let step = due.map(|due| vault.step(&state, &member_names, due)).transpose()?;
        (step.flatten(), public)
    };
    match (public, step, leader) {
        (Some(public), _, Leader::Me(_)) => {
            let step = SecretStep::Public { server: vault.server.clone(), public };
            propose(group, clock, step).await
        }
        (Some(public), _, Leader::Other(leader)) => {
            let client = Client::over(http.clone(), [leader.api]);
            let registered = client.server_key(&vault.server, &ServerKeyRequest { public: public.to_string() }).await;
            registered.map(|_| true).map_err(|error| KeySyncError::Register(Box::new(error)))
        }
        (None, Some(step), _) => propose(group, clock, step).await,
        (Some(_), _, Leader::Unknown) | (None, None, _) => Ok(false),
    }
}

async fn propose(group: &Group, clock: Clock, step: SecretStep) -> Result<bool, KeySyncError> {
    let applied = group.propose(Command::Secret { at: clock.now(), step }).await;
    applied.map(|_| true).map_err(KeySyncError::Propose)
}

/// Returns the names of the group's servers.
pub(crate) fn member_names(group: &Group) -> BTreeSet<String> {
    group.member_infos().into_iter().map(|info| info.member.name).collect()
}

#[cfg(test)]
mod tests {
    use icefield_api::{StateVersion, TrustRevisions};
    use icefield_cluster::state::{SecretId, Trust};
    use icefield_pki::CertificateAuthority;
    use icefield_spec::{Revision, Timestamp};

    use super::*;

    fn vault(server: &str) -> SecretStore {
        SecretStore { server: server.to_owned(), key: ServerKey::generate() }
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Applies a step that must succeed.
    fn done(state: &mut State, step: SecretStep) {
        let applied = state.apply(state.version.next(), Command::Secret { at: Timestamp::from_millis(1), step });
        assert!(matches!(applied, icefield_cluster::Applied::Done(_)), "{applied:?}");
    }

    #[test]
    fn a_join_grants_the_key_and_a_removal_rotates_it() {
        let one = vault("s1");
        let two = vault("s2");
        let mut state = State::default();
        let both = names(&["s1", "s2"]);
        let first = one.first_key(&state, &both).unwrap().unwrap();
        done(&mut state, first);
        assert_eq!(one.first_key(&state, &both), Ok(None), "there is one");
        let key = one.cluster_key(&state).unwrap().unwrap();
        let id: SecretId = "db".parse().unwrap();
        let sealed = key.seal("db", &b"hunter2".to_vec().into()).unwrap();
        done(&mut state, SecretStep::Set { id, sealed, team: None, by: "anna".into() });
        assert_eq!(due(&state, &both), None, "s2 has not made its key known");
        assert!(two.cluster_key(&state).is_err());

        done(&mut state, SecretStep::Public { server: "s2".into(), public: two.key.public() });
        let grant = due(&state, &both).unwrap();
        assert_eq!(grant, KeyTask::Grant("s2".into()));
        let grant = one.step(&state, &both, grant).unwrap().unwrap();
        done(&mut state, grant);
        assert_eq!(two.cluster_key(&state).unwrap().unwrap().id(), key.id());
        assert_eq!(due(&state, &both), None);

        let recovery_key = one.recovery_key(&state).unwrap();
        let left = names(&["s2"]);
        assert_eq!(due(&state, &left), Some(KeyTask::Change));
        let change = two.step(&state, &left, KeyTask::Change).unwrap().unwrap();
        done(&mut state, change);
        assert_eq!(due(&state, &left), None);
        assert!(one.cluster_key(&state).is_err(), "the one that left has the new key not");
        let next = two.cluster_key(&state).unwrap().unwrap();
        assert_ne!(next.id(), key.id());
        let recovered = state.secrets.key.as_ref().unwrap().recovery.cluster_key(&recovery_key).unwrap();
        assert_eq!(recovered.id(), next.id(), "the recovery key outlives the rotation");
        let (_, version) = state.secrets.version(SecretVersion::new(1)).unwrap();
        assert_eq!(next.open("db", &version.sealed).unwrap().reveal(), b"hunter2");
        assert!(key.open("db", &version.sealed).is_err());
    }

    #[test]
    fn a_server_with_another_key_of_its_own_changes_it_too() {
        let one = vault("s1");
        let two = vault("s2");
        let again = vault("s2");
        let mut state = State::default();
        let both = names(&["s1", "s2"]);
        let first = one.first_key(&state, &both).unwrap().unwrap();
        done(&mut state, first);
        done(&mut state, SecretStep::Public { server: "s2".into(), public: two.key.public() });
        let grant = one.step(&state, &both, KeyTask::Grant("s2".into())).unwrap().unwrap();
        done(&mut state, grant);
        done(&mut state, SecretStep::Public { server: "s2".into(), public: again.key.public() });
        assert_eq!(due(&state, &both), Some(KeyTask::Change));
        let change = one.step(&state, &both, KeyTask::Change).unwrap().unwrap();
        done(&mut state, change);
        assert!(two.cluster_key(&state).is_err() && again.cluster_key(&state).is_ok());
    }

    #[test]
    fn a_key_that_nobody_has_any_more_is_given_up() {
        let gone = vault("s1");
        let new = vault("s2");
        let mut state = State::default();
        let first = gone.first_key(&state, &names(&["s1"])).unwrap().unwrap();
        done(&mut state, first);
        let key = gone.cluster_key(&state).unwrap().unwrap();
        let sealed = key.seal("db", &b"x".to_vec().into()).unwrap();
        done(&mut state, SecretStep::Set { id: "db".parse().unwrap(), sealed, team: None, by: String::new() });
        let next = new.first_key(&state, &names(&["s2"])).unwrap().unwrap();
        done(&mut state, next);
        assert!(state.secrets.records.is_empty() && state.secrets.last.get() == 1);
        assert!(new.cluster_key(&state).unwrap().is_some());
    }

    #[test]
    fn the_ca_key_is_resealed_when_the_cluster_key_changes() {
        let one = vault("s1");
        let two = vault("s2");
        let mut state = State::default();
        let both = names(&["s1", "s2"]);
        let name = icefield_spec::Name::new("s1").unwrap();
        let authority = CertificateAuthority::create(&name, Timestamp::from_millis(1_800_000_000_000)).unwrap();
        let first = one.first_key(&state, &both).unwrap().unwrap();
        done(&mut state, first);
        let record = one.cluster_key(&state).unwrap().unwrap().seal_ca(&authority).unwrap();
        let mark = TrustRevisions { bundle: Revision::of(""), signer: authority.fingerprint(), revoked: None };
        state.trust = Arc::new(Trust { authorities: vec![record], mark: Some(mark), ..Trust::default() });
        done(&mut state, SecretStep::Public { server: "s2".into(), public: two.key.public() });
        let grant = one.step(&state, &both, KeyTask::Grant("s2".into())).unwrap().unwrap();
        done(&mut state, grant);
        assert!(!serde_json::to_string(&state).unwrap().contains("PRIVATE KEY"));
        for vault in [&one, &two] {
            assert_eq!(vault.signer(&state).unwrap().as_ref(), Some(&authority));
        }
        let change = two.step(&state, &names(&["s2"]), KeyTask::Change).unwrap().unwrap();
        let SecretStep::Key { before, last, record, sealed, .. } = change.clone() else { panic!() };
        let without = SecretStep::Key { before, last, record, sealed, authorities: BTreeMap::new() };
        let rejected =
            state.apply(StateVersion::new(99), Command::Secret { at: Timestamp::from_millis(1), step: without });
        assert!(
            matches!(rejected, icefield_cluster::Applied::Rejected(_)),
            "the authority's key would be lost: {rejected:?}"
        );
        done(&mut state, change);
        assert_eq!(two.signer(&state).unwrap(), Some(authority));
        assert_eq!(one.signer(&state), Err(VaultError::DecryptionFailed));
    }
}
