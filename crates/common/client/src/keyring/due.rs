use icefield_api::TrustRevisions;
use icefield_spec::{Revision, Timestamp};

use super::KeyringContent;

/// The next maintenance action for a machine's certificate and CA trust bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyringTask {
    /// Neither a renewal nor a trust bundle report is due.
    Nothing,
    /// Report which bundle the machine has, and get the current one.
    Report,
    /// Report the bundle and renew the certificate.
    Renew,
}

/// The trust bundle and revocation list revisions at a machine's last sync with the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastExchange {
    /// The revision of the bundle that the machine has reported.
    pub(super) bundle: Revision,
    /// The revision of the list of revoked certificates that the cluster had announced when the machine fetched it.
    pub(super) revoked: Option<Revision>,
}

/// Returns what is due at `now`. `reported` is `None` before the first exchange. `trust_revisions` is the
/// cluster's last announcement. `jitter`, from 0 to 1, spreads the renewals of many machines.
pub(super) fn due(
    content: &KeyringContent,
    reported: Option<LastExchange>,
    trust_revisions: Option<&TrustRevisions>,
    now: Timestamp,
    jitter: f64,
) -> KeyringTask {
    let Some(credential) = &content.credential else { return KeyringTask::Nothing };
    let superseded =
        trust_revisions.is_some_and(|trust_revisions| credential.chain().authority() != trust_revisions.signer);
    if superseded || credential.renew_at(jitter) <= now {
        return KeyringTask::Renew;
    }
    let bundle = content.bundle.revision();
    // Before the cluster has announced anything, there is no server to report to.
    let news = trust_revisions.is_some_and(|trust_revisions| {
        trust_revisions.bundle != bundle || reported != Some(LastExchange { bundle, revoked: trust_revisions.revoked })
    });
    if news { KeyringTask::Report } else { KeyringTask::Nothing }
}

#[cfg(test)]
mod tests {
    use icefield_pki::{Bundle, CertificateAuthority, Credential, Identity, KeyPair};
    use icefield_spec::{Millis, Name};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
    const DAY: Millis = Millis::new(24 * 3_600_000);

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn content(authority: &CertificateAuthority) -> KeyringContent {
        let key = KeyPair::generate().unwrap();
        let validity = (DAY * 30).duration();
        let chain = authority.issue(&key.request().unwrap(), &Identity::Node(name("n1")), validity, NOW).unwrap();
        KeyringContent::new(authority.into(), Some(Credential::new(chain, key).unwrap()))
    }

    #[test]
    fn renews_at_half_life_and_when_another_authority_signs() {
        let [old, new] = [(); 2].map(|()| CertificateAuthority::create(&name("shop"), NOW).unwrap());
        let content = content(&old);
        let reported = Some(LastExchange { bundle: content.bundle.revision(), revoked: None });
        let trust_revisions =
            TrustRevisions { bundle: content.bundle.revision(), signer: old.fingerprint(), revoked: None };
        let due =
            |reported, trust_revisions: &TrustRevisions, now| due(&content, reported, Some(trust_revisions), now, 0.5);
        assert_eq!(due(reported, &trust_revisions, NOW), KeyringTask::Nothing);
        assert_eq!(due(reported, &trust_revisions, NOW + DAY * 14), KeyringTask::Nothing);
        assert_eq!(due(reported, &trust_revisions, NOW + DAY * 16), KeyringTask::Renew);
        assert_eq!(due(None, &trust_revisions, NOW), KeyringTask::Report, "nobody knows yet what it has");
        assert_eq!(super::due(&content, None, None, NOW, 0.5), KeyringTask::Nothing, "nor does it know of anybody");
        let both = content.bundle.with(&Bundle::from(&new)).revision();
        let spreading = TrustRevisions { bundle: both, ..trust_revisions };
        assert_eq!(due(reported, &spreading, NOW), KeyringTask::Report);
        let renewing = TrustRevisions { bundle: both, signer: new.fingerprint(), revoked: None };
        assert_eq!(due(reported, &renewing, NOW), KeyringTask::Renew);
        let removed = TrustRevisions { revoked: Some(both), ..trust_revisions };
        assert_eq!(due(reported, &removed, NOW), KeyringTask::Report, "it fetches the list once");
        let reported = reported.map(|reported| LastExchange { revoked: Some(both), ..reported });
        assert_eq!(due(reported, &removed, NOW), KeyringTask::Nothing);
    }
}
