use std::fmt;
use std::time::Duration;

use icefield_spec::{Name, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, SanType, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::{CaCertificate, Chain, Fingerprint, Identity, KeyPair, PkiError, SigningRequest};

/// A certificate authority of a cluster: its self-signed certificate, and the key that it issues others with.
///
/// It is serialised as a record of two PEM texts. Anyone who has it can pretend to be any machine of the cluster. So
/// `Debug` does not show the key; only serde and [`key`](Self::key) return it. Seal it before it is stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Record", into = "Record")]
pub struct CertificateAuthority {
    certificate: CaCertificate,
    /// The PEM-encoded private key of the CA.
    key: String,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    certificate: CaCertificate,
    key: String,
}

impl CertificateAuthority {
    /// The validity of a CA: ten years.
    pub const LIFETIME: Duration = Duration::from_secs(3652 * 24 * 3600);
    /// The time by which certificates are backdated, to tolerate clock skew. A hardware clock in local time is up to 14 hours ahead. A
    /// machine that joined with it could not get an earlier certificate once the clock is corrected, because certificates are revoked by
    /// their start time.
    pub const BACKDATE: Duration = Duration::from_secs(24 * 3600);

    /// Creates a CA for `cluster`, valid for [`LIFETIME`](Self::LIFETIME) from `now`.
    ///
    /// # Errors
    /// The system RNG failed, or `now` is outside the range of a certificate's times.
    pub fn create(cluster: &Name, now: Timestamp) -> Result<Self, PkiError> {
        let key = KeyPair::generate()?;
        let mut params = params(now, seconds(now)? + whole(Self::LIFETIME))?;
        params.distinguished_name = subject(cluster.as_str(), "Icefield CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(key.inner()).map_err(unwritable)?.der().clone();
        Self::new(CaCertificate::from_pem(&crate::pem::write([&certificate]))?, key.to_pem())
    }

    /// Combines a CA's certificate with the PEM text of its private key.
    ///
    /// # Errors
    /// The text contains no key, or the key of another certificate.
    pub fn new(certificate: CaCertificate, key: String) -> Result<Self, PkiError> {
        if KeyPair::from_pem(&key)?.public() != certificate.public {
            return Err(PkiError::ForeignKey);
        }
        Ok(Self { certificate, key })
    }

    /// Issues a certificate for the key of `request` that names `identity`, valid from a day before `now` until `validity` after it,
    /// or until the CA ends.
    ///
    /// The request's signature is checked, and only its key is used. The caller must check that the requester may be
    /// `identity`.
    ///
    /// # Errors
    /// The request is rejected, the CA is not valid at `now`, or the system RNG failed.
    pub fn issue(
        &self,
        request: &SigningRequest,
        identity: &Identity,
        validity: Duration,
        now: Timestamp,
    ) -> Result<Chain, PkiError> {
        let holder =
            (subject(identity.organization(), identity.name().as_str()), names(identity.uri(), identity.dns_names())?);
        Chain::new(vec![self.sign(request, holder, validity, now)?, self.certificate.der().clone()])
    }

    /// Issues the HTTPS certificate of a git endpoint, for the name `git.icefield`, and returns it as PEM text. It names no
    /// [`Identity`], so no server, agent or client takes it for one of a machine.
    ///
    /// # Errors
    /// See [`Self::issue`].
    pub fn issue_for_git(
        &self,
        request: &SigningRequest,
        validity: Duration,
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let holder =
            (subject("Icefield git endpoints", "git"), names("icefield:///git".into(), vec!["git.icefield".into()])?);
        Ok(crate::pem::write([&self.sign(request, holder, validity, now)?]))
    }

    /// Signs a certificate with this subject and these alternative names.
    pub(crate) fn sign(
        &self,
        request: &SigningRequest,
        holder: (DistinguishedName, Vec<SanType>),
        validity: Duration,
        now: Timestamp,
    ) -> Result<CertificateDer<'static>, PkiError> {
        let public_key = request.public_key()?;
        let at = seconds(now)?;
        let [starts, ends] = self.certificate.validity;
        if at < starts || ends <= at {
            return Err(PkiError::CaExpired);
        }
        let mut params = params(now, at.saturating_add(whole(validity)).min(ends))?;
        (params.distinguished_name, params.subject_alt_names) = holder;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::from_pem(&self.key)?;
        let issuer = Issuer::from_ca_cert_der(self.certificate.der(), key.inner()).map_err(unwritable)?;
        Ok(params.signed_by(&public_key, &issuer).map_err(unwritable)?.der().clone())
    }

    /// Returns the CA's self-signed certificate.
    pub fn certificate(&self) -> &CaCertificate {
        &self.certificate
    }

    /// Returns the private key as PEM text, to be sealed.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the fingerprint of the CA certificate, which tokens pin.
    pub fn fingerprint(&self) -> Fingerprint {
        self.certificate.fingerprint()
    }
}

impl TryFrom<Record> for CertificateAuthority {
    type Error = PkiError;

    fn try_from(Record { certificate, key }: Record) -> Result<Self, PkiError> {
        Self::new(certificate, key)
    }
}

impl From<CertificateAuthority> for Record {
    fn from(CertificateAuthority { certificate, key }: CertificateAuthority) -> Self {
        Self { certificate, key }
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").field("fingerprint", &self.fingerprint()).finish_non_exhaustive()
    }
}

/// Returns the parameters that all certificates share: a random serial number, and a validity from a day before `now`.
fn params(now: Timestamp, ends: i64) -> Result<CertificateParams, PkiError> {
    let time = |seconds| OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| PkiError::InvalidTime(now));
    let mut serial = [0; 16];
    SystemRandom::new().fill(&mut serial).map_err(|_| PkiError::NoRandomness)?;
    // A serial number must be positive.
    serial[0] = serial[0] & 0x7f | 0x40;
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.not_before = time(seconds(now)? - whole(CertificateAuthority::BACKDATE))?;
    params.not_after = time(ends)?;
    Ok(params)
}

pub(crate) fn subject(organization: &str, common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, organization);
    name.push(DnType::CommonName, common_name);
    name
}

pub(crate) fn names(uri: String, dns: Vec<String>) -> Result<Vec<SanType>, PkiError> {
    let uri = uri.try_into().map(SanType::URI);
    let dns = dns.into_iter().map(|name| name.try_into().map(SanType::DnsName));
    std::iter::once(uri).chain(dns).collect::<Result<_, _>>().map_err(unwritable)
}

fn unwritable(error: rcgen::Error) -> PkiError {
    PkiError::unwritable("a certificate", error)
}

/// Converts a time to Unix seconds, up to the year 9000, so that sums stay within the range of a certificate's times.
fn seconds(now: Timestamp) -> Result<i64, PkiError> {
    const LATEST: i64 = 221_845_392_000;
    i64::try_from(now.millis() / 1000).ok().filter(|at| *at <= LATEST).ok_or(PkiError::InvalidTime(now))
}

fn whole(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
