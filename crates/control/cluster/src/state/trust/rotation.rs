use icefield_api::RotationPhase;
use icefield_pki::{Fingerprint, Identity};
use icefield_secrets::CaRecord;
use icefield_spec::Timestamp;

use super::Trust;
use crate::state::TrustRejection;

/// A CA rotation has two phases, so that no peer is ever presented with an untrusted certificate:
///
/// 1. *Spreading*: the new CA is in the bundle, and the old one still issues certificates. This phase lasts until every machine
///    has reported that it has the bundle, and at least for the time that the operator has chosen, so that users' clients get it too.
/// 2. *Renewing*: the new CA issues certificates. This phase lasts until every machine has used one of them.
///
/// Then the old CA is no longer trusted.
///
/// A stolen private key of the old CA is useless after that: only machines that show their own key get a new
/// certificate. So a rotation cannot start while the key of a machine is unknown.
impl Trust {
    /// Starts a rotation.
    pub(super) fn rotate(&mut self, next: CaRecord, until: Timestamp) -> Result<(), TrustRejection> {
        let mark = self.mark.ok_or(TrustRejection::NoCertificates)?;
        if let Some(phase) = self.phase {
            return Err(TrustRejection::Rotating(phase));
        }
        let unknown: Vec<Identity> =
            self.enrolled.keys().filter(|identity| self.lacks_key(identity)).cloned().collect();
        if !unknown.is_empty() {
            return Err(TrustRejection::UnknownKeys(unknown.into()));
        }
        self.authorities.push(next);
        self.phase = Some(RotationPhase::Distributing);
        self.spread_until = Some(until);
        self.rebuild_bundle(mark.signer);
        Ok(())
    }

    /// Ends `phase`.
    pub(super) fn advance(&mut self, phase: RotationPhase) -> Result<(), TrustRejection> {
        if self.phase != Some(phase) {
            return Err(TrustRejection::NotRotating);
        }
        let next = self.next_signer().ok_or(TrustRejection::NotRotating)?;
        self.spread_until = None;
        match phase {
            RotationPhase::Distributing => self.phase = Some(RotationPhase::Renewing),
            RotationPhase::Renewing => {
                self.phase = None;
                self.authorities.retain(|authority| authority.fingerprint() == next);
            }
        }
        self.rebuild_bundle(next);
        Ok(())
    }

    /// Returns the machines that the rotation waits for; none if no rotation is in progress.
    pub fn waits_for(&self) -> Vec<&Identity> {
        let (Some(phase), Some(mark)) = (self.phase, self.mark) else { return Vec::new() };
        let waits = self.enrolled.iter().filter(|(_, enrolment)| match phase {
            RotationPhase::Distributing => enrolment.bundle != Some(mark.bundle),
            RotationPhase::Renewing => enrolment.authority != mark.signer,
        });
        waits.map(|(identity, _)| identity).collect()
    }

    /// Returns true if a CA is trusted now. A connection outlasts the trust that it was opened with.
    pub fn trusts(&self, authority: Fingerprint) -> bool {
        self.mark.is_some_and(|mark| mark.signer == authority)
            || self.authorities.iter().any(|record| record.fingerprint() == authority)
    }

    /// Returns the CA that issues certificates after the rotation.
    fn next_signer(&self) -> Option<Fingerprint> {
        self.authorities.last().map(CaRecord::fingerprint)
    }
}
