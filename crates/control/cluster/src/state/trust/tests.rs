mod users;

use std::collections::BTreeSet;
use std::time::Duration;

use icefield_api::{JoinRole, NodeAction, Role, RotationPhase, TokenVerifier};
use icefield_pki::{CertificateAuthority, Chain, Identity, JoinToken, KeyPair, UserToken};
use icefield_secrets::{ClusterKey, KeyId, ServerKey};
use icefield_spec::{Millis, Revision, SecretVersion, Timestamp};

use super::*;
use crate::observe::Observations;
use crate::reconcile::{Config, reconcile};
use crate::state::sample::{Sample, name, rejection_message, time};
use crate::state::{Grant, KeyRecord, SecretStep, TrustRejection};
use crate::{Applied, Command};

const NOW: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;

/// A state with a CA.
struct Cluster {
    sample: Sample,
    now: Timestamp,
    /// The key that the CA's private key is sealed with.
    key: ClusterKey,
}

fn authority() -> CertificateAuthority {
    CertificateAuthority::create(&name("shop"), time(NOW)).unwrap()
}

fn node(text: &str) -> Identity {
    Identity::Node(name(text))
}

fn secret(token: &UserToken, expires: Option<Timestamp>) -> Secret {
    Secret::new(TokenVerifier { id: token.id(), hash: token.hash(), authority: token.authority() }, expires)
}

impl Cluster {
    fn new() -> (Self, UserToken) {
        let mut cluster = Self { sample: Sample::default(), now: time(NOW), key: ClusterKey::generate().unwrap() };
        cluster.change_key(None, &ServerKey::generate());
        let token = cluster.found();
        (cluster, token)
    }

    fn found(&mut self) -> UserToken {
        let authority = authority();
        let token = UserToken::generate(authority.fingerprint()).unwrap();
        let server = issue(&authority, Identity::Server(name("s1")), time(NOW));
        let admin = name("admin");
        let secret = secret(&token, None);
        let authority = self.sealed(&authority);
        self.done(TrustStep::Bootstrap { authority, server, admin, token: secret });
        token
    }

    /// Sets the cluster key, granted to s1.
    fn change_key(&mut self, before: Option<KeyId>, s1: &ServerKey) {
        let grant = Grant { public: s1.public(), sealed: self.key.grant(&s1.public()).unwrap() };
        let record = KeyRecord {
            id: self.key.id().clone(),
            granted: [("s1".to_owned(), grant)].into(),
            recovery: Default::default(),
        };
        let (sealed, authorities) = Default::default();
        self.sample.done(Command::Secret {
            at: self.now,
            step: SecretStep::Key { before, last: SecretVersion::default(), record, sealed, authorities },
        });
    }

    fn sealed(&self, authority: &CertificateAuthority) -> Box<CaRecord> {
        self.key.seal_ca(authority).unwrap().into()
    }

    fn step(&mut self, step: TrustStep) -> Applied {
        self.sample.command(Command::Trust { at: self.now, step })
    }

    fn done(&mut self, step: TrustStep) {
        let applied = self.step(step);
        assert!(matches!(applied, Applied::Done(_)), "{applied:?}");
    }

    fn refused(&mut self, step: TrustStep, words: &str) {
        let before = self.sample.state.clone();
        let reason = rejection_message(self.step(step));
        assert!(reason.contains(words), "{reason}");
        assert_eq!(self.sample.state, before);
    }

    fn trust(&self) -> &Trust {
        &self.sample.state.trust
    }

    fn join_token(&mut self, role: JoinRole, only: Option<&str>) -> JoinToken {
        let token = JoinToken::generate(self.trust().mark.unwrap().signer).unwrap();
        let hash = token.hash();
        let expires = self.now + Millis::new(HOUR);
        let record =
            JoinRecord { hash, role, name: only.map(name), expires, by: "user admin".into(), used: None, pool: None };
        self.done(TrustStep::CreateJoinToken { id: token.id(), record });
        token
    }

    fn chain(&self, identity: Identity) -> Chain {
        issue(&self.key.unseal_ca(self.trust().signer().unwrap()).unwrap(), identity, self.now)
    }

    fn admits(&self, chain: &Chain) -> bool {
        self.trust().admits(chain.identity(), chain.starts(), chain.key())
    }

    /// Registers a node, and returns its certificate.
    fn join(&mut self, text: &str) -> Chain {
        let token = self.join_token(JoinRole::Node, Some(text));
        let step = self.enroll(&token, text, node(text));
        self.done(step.clone());
        let TrustStep::Join { chain, .. } = step else { panic!() };
        chain
    }

    /// Returns a machine's report that it has the current bundle, with a renewal to `next` if that is given.
    fn renewal(&self, shown: &Chain, next: Option<&Chain>) -> TrustStep {
        let renewal = next.map(|next| Renewal { shown: shown.starts(), next: next.starts(), key: next.key() });
        let identity = shown.identity().clone();
        let authority = shown.authority();
        let key = shown.key();
        TrustStep::Report { identity, authority, bundle: self.trust().mark.unwrap().bundle, key, renewal }
    }

    fn enroll(&self, token: &JoinToken, request: &str, identity: Identity) -> TrustStep {
        TrustStep::Join { token: token.id(), request: Revision::of(request), chain: self.chain(identity), facts: None }
    }

    /// Applies the commands that the reconciler proposes. Returns true if it then proposes more.
    fn reconcile(&mut self) -> bool {
        let seen = Observations::new(self.now);
        let due = reconcile(&self.sample.state, &seen, &Config::default(), self.now);
        due.into_iter().for_each(|command| self.sample.done(command.clone()));
        !reconcile(&self.sample.state, &seen, &Config::default(), self.now).is_empty()
    }
}

fn issue(authority: &CertificateAuthority, identity: Identity, now: Timestamp) -> Chain {
    let key = KeyPair::generate().unwrap();
    authority.issue(&key.request().unwrap(), &identity, Duration::from_secs(3600), now).unwrap()
}

#[test]
fn a_join_token_is_single_use_scoped_and_expires() {
    let (mut cluster, _) = Cluster::new();
    let token = cluster.join_token(JoinRole::Node, Some("n1"));
    let step = cluster.enroll(&token, "a", Identity::Server(name("n1")));
    cluster.refused(step, "is for a node, not a server");
    let step = cluster.enroll(&token, "a", node("n2"));
    cluster.refused(step, "is for node n1, not n2");
    let step = cluster.enroll(&token, "a", node("n1"));
    cluster.done(step.clone());
    assert!(matches!(cluster.step(step), Applied::Unchanged(_)), "the same request again");
    let step = cluster.enroll(&token, "b", node("n1"));
    cluster.refused(step, "already used by node/n1");

    let token = cluster.join_token(JoinRole::Node, None);
    let step = cluster.enroll(&token, "c", node("n1"));
    cluster.refused(step, "node n1 already exists");
    cluster.now += Millis::new(HOUR);
    let step = cluster.enroll(&token, "c", node("n2"));
    cluster.refused(step, "has expired");
    cluster.done(TrustStep::RevokeJoinToken { id: token.id() });
    let step = cluster.enroll(&token, "c", node("n2"));
    cluster.refused(step, "was revoked");
    let other = issue(&authority(), node("n3"), time(NOW));
    let token = cluster.join_token(JoinRole::Node, None);
    let step = TrustStep::Join { token: token.id(), request: Revision::of("d"), chain: other, facts: None };
    cluster.refused(step, "the CA was rotated");
}

#[test]
fn certificates_count_from_the_first_one_on() {
    let (mut cluster, _) = Cluster::new();
    let first = cluster.join("n1");
    assert!(cluster.admits(&first));
    let of_others = cluster.chain(node("n2"));
    let server = cluster.chain(Identity::Server(name("n1")));
    assert!(!cluster.admits(&of_others) && !cluster.admits(&server));
    cluster.now += Millis::new(1_000);
    let renewed = cluster.chain(node("n1"));
    assert!(!cluster.admits(&renewed), "nobody has asked for it");
    let step = cluster.renewal(&first, Some(&renewed));
    cluster.done(step);
    assert!(cluster.admits(&renewed) && cluster.admits(&first), "the answer may get lost");
    // A token for exactly this name replaces the machine, with all certificates that it had renewed until then.
    let token = cluster.join_token(JoinRole::Node, Some("n1"));
    let step = cluster.enroll(&token, "b", node("n1"));
    cluster.refused(step, "renewed during the join");
    cluster.now += Millis::new(1_000);
    let step = cluster.enroll(&token, "b", node("n1"));
    cluster.done(step.clone());
    assert!(!cluster.admits(&first) && !cluster.admits(&renewed));
    let again = cluster.renewal(&renewed, Some(&of_others));
    cluster.refused(again, "was taken over by another machine");
    let TrustStep::Join { chain: second, .. } = step else { panic!() };
    assert!(cluster.admits(&second));
    let revoked = |cluster: &Cluster, chain: &Chain| cluster.trust().revoked.contains(chain.identity(), chain.starts());
    assert!(
        revoked(&cluster, &renewed) && !revoked(&cluster, &second),
        "agents and people's commands refuse the first"
    );
    cluster.done(TrustStep::Forget { identity: node("n1") });
    assert!(!cluster.admits(&second) && revoked(&cluster, &second));
    let mark = cluster.trust().mark.unwrap();
    assert_eq!(mark.revoked, Some(cluster.trust().revoked.revision()), "they hear of it");
    // Another machine may join under the name at once.
    let starts = cluster.trust().earliest_not_before(&node("n1"));
    assert!(starts > second.starts() && starts <= cluster.now);
}

#[test]
fn a_certificate_forged_with_the_ca_key_fails_key_pinning() {
    let (mut cluster, _) = Cluster::new();
    let own = cluster.join("n1");
    cluster.now += Millis::new(1_000);
    let forged = cluster.chain(node("n1"));
    assert!(!cluster.admits(&forged));
    let next = cluster.chain(node("n1"));
    let renew = cluster.renewal(&forged, Some(&next));
    cluster.refused(renew, "the identity of node/n1 was taken over");
    // The same holds during a rotation.
    let step = TrustStep::Rotate { authority: cluster.sealed(&authority()), until: time(NOW) };
    cluster.done(step);
    let renew = cluster.renewal(&forged, Some(&next));
    cluster.refused(renew, "the identity of node/n1 was taken over");
    let reported = cluster.renewal(&own, None);
    cluster.done(reported);
}

#[test]
fn servers_reach_the_servers_of_the_cluster_alone() {
    let (mut cluster, _) = Cluster::new();
    let token = cluster.join_token(JoinRole::Server, None);
    let step = cluster.enroll(&token, "s2", Identity::Server(name("s2")));
    cluster.done(step.clone());
    let TrustStep::Join { chain: s2, .. } = step else { panic!() };
    let refuses = |cluster: &Cluster, members: &[&str], chain: &Chain| {
        let members: BTreeSet<String> = members.iter().map(|one| (*one).to_owned()).collect();
        cluster.trust().policy_of_servers(&members).check(&chain.certificates()[0]).is_err()
    };
    assert!(!refuses(&cluster, &["s1", "s2"], &s2) && !refuses(&cluster, &["s1"], &s2), "it is about to get a seat");
    for forged in ["s1", "s2", "s9"] {
        let forged = cluster.chain(Identity::Server(name(forged)));
        assert!(refuses(&cluster, &["s1", "s2"], &forged), "{forged:?}");
    }
    cluster.done(TrustStep::Forget { identity: s2.identity().clone() });
    assert!(!refuses(&cluster, &["s1", "s2"], &s2), "its successor has yet to catch up");
    assert!(refuses(&cluster, &["s1"], &s2));

    cluster.sample.state.reset_after_restore("s1", cluster.now);
    let other = cluster.chain(Identity::Server(name("s1")));
    assert!(!refuses(&cluster, &["s1"], &other), "its key is not known after a restore");
}

#[test]
fn a_ca_key_must_be_sealed_with_the_current_cluster_key() {
    let (mut cluster, _) = Cluster::new();
    assert!(!serde_json::to_string(&cluster.sample.state).unwrap().contains("PRIVATE KEY"));
    let foreign = ClusterKey::generate().unwrap().seal_ca(&authority()).unwrap();
    cluster.refused(TrustStep::Rotate { authority: foreign.into(), until: time(NOW) }, "was just rotated");
}

#[test]
fn a_restored_cluster_learns_keys_before_a_rotation() {
    let (mut cluster, _) = Cluster::new();
    let own = cluster.join("n1");
    let other = cluster.chain(node("n1"));
    cluster.sample.state.reset_after_restore("s1", cluster.now);
    assert!(cluster.admits(&own) && cluster.admits(&other), "no key is known");

    let rotate = TrustStep::Rotate { authority: cluster.sealed(&authority()), until: time(NOW) };
    cluster.refused(rotate.clone(), "the keys of server/s1, node/n1 are not known yet");
    let s1 = cluster.chain(Identity::Server(name("s1")));
    for chain in [&own, &s1] {
        cluster.done(TrustStep::Pin { identity: chain.identity().clone(), key: chain.key() });
    }
    let late = cluster.step(TrustStep::Pin { identity: node("n1"), key: other.key() });
    assert!(matches!(late, Applied::Unchanged(_)));
    assert!(cluster.admits(&own) && !cluster.admits(&other));
    cluster.done(rotate);
}

#[test]
fn a_node_that_never_sent_a_heartbeat_can_be_removed() {
    let remove = |cluster: &mut Cluster| {
        let at = cluster.now;
        let action = NodeAction::Remove;
        cluster.sample.command(Command::Node { at, node: name("n1"), action })
    };
    let (mut cluster, _) = Cluster::new();
    let own = cluster.join("n1");
    assert!(cluster.sample.state.is_unseen_node(&name("n1")));
    assert!(matches!(remove(&mut cluster), Applied::Done(_)));
    assert!(!cluster.admits(&own) && !cluster.sample.state.is_unseen_node(&name("n1")));
}

#[test]
fn a_restored_cluster_has_one_server_and_relearns_keys() {
    let (mut cluster, _) = Cluster::new();
    let first = cluster.join("n1");
    let token = cluster.join_token(JoinRole::Server, None);
    let step = cluster.enroll(&token, "s2", Identity::Server(name("s2")));
    cluster.done(step.clone());
    let TrustStep::Join { chain: s2, .. } = step else { panic!() };
    cluster.now += Millis::new(1_000);
    let renewed = cluster.chain(node("n1"));
    assert!(!cluster.admits(&renewed));
    cluster.sample.state.reset_after_restore("s1", cluster.now);
    assert!(cluster.admits(&renewed) && cluster.admits(&first), "the backup may be older than the renewal");
    assert!(!cluster.admits(&s2) && cluster.trust().revoked.contains(s2.identity(), s2.starts()));
}

#[test]
fn a_rotation_waits_for_everyone_in_both_phases() {
    let (mut cluster, _) = Cluster::new();
    let server = Identity::Server(name("s1"));
    let n1 = cluster.join("n1");
    let token = cluster.join_token(JoinRole::Node, None);
    let step = cluster.enroll(&token, "n2", node("n2"));
    cluster.done(step.clone());
    let TrustStep::Join { chain: n2, .. } = step else { panic!() };
    cluster.done(TrustStep::Forget { identity: server });
    let old = cluster.trust().mark.unwrap();
    let next = authority();
    let step = TrustStep::Rotate { authority: cluster.sealed(&next), until: time(NOW + HOUR) };
    cluster.done(step.clone());
    cluster.refused(step, "is in progress");
    let spreading = cluster.trust().mark.unwrap();
    assert!(spreading.signer == old.signer && spreading.bundle != old.bundle);
    assert_eq!(cluster.trust().waits_for(), [n1.identity(), n2.identity()]);
    for chain in [&n1, &n2] {
        assert!(!cluster.reconcile());
        let step = cluster.renewal(chain, None);
        cluster.done(step);
    }
    assert_eq!(cluster.trust().phase, Some(RotationPhase::Distributing), "people are given time to hear of it");
    cluster.now += Millis::new(HOUR);
    cluster.reconcile();
    assert_eq!(cluster.trust().phase, Some(RotationPhase::Renewing));
    let renewing = cluster.trust().mark.unwrap();
    assert!(renewing.signer == next.fingerprint() && renewing.bundle == spreading.bundle);
    for chain in [&n1, &n2] {
        cluster.reconcile();
        assert_eq!(cluster.trust().phase, Some(RotationPhase::Renewing), "{chain:?} is waited for");
        let renewed = cluster.chain(chain.identity().clone());
        let step = cluster.renewal(chain, Some(&renewed));
        cluster.done(step);
        let step = cluster.renewal(&renewed, None);
        cluster.done(step);
    }
    cluster.reconcile();
    let [left] = cluster.trust().authorities.as_slice() else { panic!() };
    assert_eq!((cluster.trust().phase, left.fingerprint()), (None, next.fingerprint()));
    let text = serde_json::to_string(&cluster.sample.state).unwrap();
    assert_eq!(serde_json::from_str::<crate::State>(&text).unwrap(), cluster.sample.state);
}

#[test]
fn no_debug_output_no_event_and_no_state_shows_a_secret() {
    let (mut cluster, _) = Cluster::new();
    cluster.join_token(JoinRole::Node, None);
    let state = &cluster.sample.state;
    let command = Command::Trust {
        at: time(1),
        step: TrustStep::Rotate { authority: cluster.sealed(&authority()), until: time(0) },
    };
    let shown = format!("{state:?} {command:?} {}", serde_json::to_string(&state.events).unwrap());
    assert!(!shown.contains("PRIVATE KEY") && !shown.contains("BEGIN"), "{shown}");
    assert!(!serde_json::to_string(state).unwrap().contains("PRIVATE KEY"));
}

#[test]
fn a_cluster_without_certificates_has_nothing_of_it() {
    let mut sample = Sample::default();
    let step = TrustStep::Forget { identity: node("n1") };
    let refused = Applied::Rejected(TrustRejection::NoCertificates.into());
    assert_eq!(sample.command(Command::Trust { at: time(1), step }), refused);
    assert!(!serde_json::to_string(&sample.state).unwrap().contains("enrolled"));
}
