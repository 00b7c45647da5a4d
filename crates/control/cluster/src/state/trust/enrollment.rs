use std::time::Duration;

use icefield_pki::{CertificateAuthority, Chain, Fingerprint, Identity, KeyPin};
use icefield_spec::{MachineFacts, Millis, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::Trust;
use crate::state::TrustRejection;

/// A node or a server that belongs to the cluster.
///
/// A certificate of the machine is valid if it starts no earlier than the one that the machine joined with, and if it
/// is for one of the machine's keys. When another machine joins under the same name, its certificate starts later than
/// all earlier ones, so these become invalid. A certificate that was forged with the CA's key is rejected,
/// because it is for another key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    /// The time when the machine joined.
    pub since: Timestamp,
    /// The not-before time of its first certificate.
    pub starts: Timestamp,
    /// The not-before time of its newest recorded certificate.
    pub newest: Timestamp,
    /// The CA of the certificate that the machine used last.
    pub authority: Fingerprint,
    /// The revision of the bundle that the machine has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<Revision>,
    /// The machine's keys: that of its last request for a renewal, and that of its next certificate. Empty for a
    /// machine that has not been in contact since a restore. Then the first key that it uses is taken for its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<KeyPin>,
    /// The facts that the machine reported when it joined. They are immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facts: Option<MachineFacts>,
}

/// The renewal of a machine's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The not-before time of the certificate that the machine presented.
    pub shown: Timestamp,
    /// The not-before time of the new certificate.
    pub next: Timestamp,
    /// The key of the new certificate.
    pub key: KeyPin,
}

/// The report of a machine about its certificate and its bundle.
#[derive(Debug, Clone, Copy)]
pub(super) struct Report {
    pub(super) authority: Fingerprint,
    pub(super) bundle: Revision,
    pub(super) key: KeyPin,
    pub(super) renewal: Option<Renewal>,
}

impl Enrollment {
    /// Returns the not-before time of the machine's newest certificate.
    pub fn latest(&self) -> Timestamp {
        self.starts.max(self.newest)
    }

    /// Returns the expiry of the machine's newest certificate.
    pub fn certificate_expiry(&self) -> Timestamp {
        self.latest() + LIFETIME
    }

    /// Returns true if `key` is one of the machine's, or if its keys are not known yet.
    pub fn recognises(&self, key: KeyPin) -> bool {
        self.keys.is_empty() || self.keys.contains(&key)
    }
}

impl Trust {
    /// Returns true if a certificate for `identity` and `key` that starts at `starts` is valid. TLS has checked already
    /// that a CA of the bundle issued it and that it has not expired.
    pub fn admits(&self, identity: &Identity, starts: Timestamp, key: KeyPin) -> bool {
        self.enrolled.get(identity).is_some_and(|enrolment| starts >= enrolment.starts && enrolment.recognises(key))
    }

    /// Returns true if the key of this machine is not recorded yet.
    pub fn lacks_key(&self, identity: &Identity) -> bool {
        self.enrolled.get(identity).is_some_and(|enrolment| enrolment.keys.is_empty())
    }

    /// Returns true if the state already has what a machine reports about its certificate and its bundle.
    pub fn knows(&self, identity: &Identity, authority: Fingerprint, bundle: Revision) -> bool {
        let enrolment = self.enrolled.get(identity);
        enrolment.is_some_and(|enrolment| enrolment.authority == authority && enrolment.bundle == Some(bundle))
            && !self.lacks_key(identity)
    }

    /// Registers the machine that `chain` was issued to. If another machine had the name, its certificates are revoked.
    pub(super) fn add_member(&mut self, chain: &Chain, facts: Option<MachineFacts>, at: Timestamp) {
        let identity = chain.identity().clone();
        let starts = chain.starts();
        let keys = vec![chain.key()];
        let enrolment =
            Enrollment { since: at, starts, newest: starts, authority: chain.authority(), bundle: None, keys, facts };
        if self.enrolled.insert(identity.clone(), enrolment).is_some() {
            self.revoke(identity, starts - Millis::new(1), at);
        }
    }

    /// Removes a machine and revokes all certificates that it was issued until `at`; returns false if it is not a member.
    pub(crate) fn remove_member(&mut self, identity: &Identity, at: Timestamp) -> bool {
        let Some(enrolment) = self.enrolled.remove(identity) else { return false };
        // A server that was off for long may have issued itself a certificate that is not recorded.
        self.revoke(identity.clone(), enrolment.latest().max(at - BACKDATE), at);
        true
    }

    /// Records the key of a machine without recorded keys. Returns false if it has some by now.
    pub(super) fn pin(&mut self, identity: &Identity, key: KeyPin) -> bool {
        match self.enrolled.get_mut(identity) {
            Some(enrolment) if enrolment.keys.is_empty() => {
                enrolment.keys = vec![key];
                true
            }
            _ => false,
        }
    }

    /// Records a machine's report. Returns false if it says nothing new.
    pub(super) fn report(&mut self, identity: &Identity, report: Report) -> Result<bool, TrustRejection> {
        let Report { authority, bundle, key, renewal } = report;
        let known = self.knows(identity, authority, bundle);
        let enrolment = self.enrolled.get_mut(identity).ok_or_else(|| TrustRejection::NotEnrolled(identity.clone()))?;
        if renewal.is_some_and(|renewal| renewal.shown < enrolment.starts) || !enrolment.recognises(key) {
            return Err(TrustRejection::Replaced(identity.clone()));
        }
        enrolment.authority = authority;
        enrolment.bundle = Some(bundle);
        if let Some(Renewal { next, .. }) = renewal {
            enrolment.newest = enrolment.newest.max(next);
        }
        if renewal.is_some() || enrolment.keys.is_empty() {
            enrolment.keys = vec![key];
            enrolment.keys.extend(renewal.map(|renewal| renewal.key));
            enrolment.keys.dedup();
        }
        Ok(!known || renewal.is_some())
    }
}

/// The validity of an issued certificate. It is renewed after half of that.
pub const VALIDITY: Duration = Duration::from_secs(30 * 24 * 3600);

/// The amount by which certificates are backdated.
pub(super) const BACKDATE: Millis = Millis::new(CertificateAuthority::BACKDATE.as_millis() as u64);

/// The validity period of a certificate.
pub(super) const LIFETIME: Millis = Millis::new(VALIDITY.as_millis() as u64 + BACKDATE.get());
