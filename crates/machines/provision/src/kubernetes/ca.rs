use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use data_encoding::{BASE64, HEXLOWER};
use icefield_fs::write_private;
use icefield_infra::Endpoint;
use icefield_spec::{Millis, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use time::{Duration, OffsetDateTime};

use super::Kubectl;
use crate::seed::random;
use crate::system::{Context as _, now};

/// The CA of a Kubernetes cluster whose control plane Icefield provisions.
///
/// It is generated locally, not on the control plane, so that worker seeds can pin it before any machine exists.
///
/// ```text
/// authority.json  the certificate and its key
/// token.json      the newest bootstrap token
/// admin.conf      a kubeconfig with all permissions
/// ```
#[derive(Serialize, Deserialize)]
pub struct KubernetesCa {
    #[serde(skip)]
    directory: PathBuf,
    /// The certificate, in PEM.
    pub certificate: String,
    /// The CA's private key, in PEM.
    pub key: String,
}

/// A bootstrap token of Kubernetes.
#[derive(Serialize, Deserialize)]
pub struct BootstrapToken {
    /// The token, in the format `[a-z0-9]{6}.[a-z0-9]{16}`.
    pub text: String,
    made: Timestamp,
}

impl BootstrapToken {
    /// The token TTL, in hours.
    pub const TTL_HOURS: u64 = 24;
    /// The maximum age at which a token is reused for new seeds.
    const MAX_REUSE_AGE: Millis = Millis::new(Self::TTL_HOURS * 3_600_000 / 2);

    /// Returns true if a string has the form of a token.
    pub fn is_valid(text: &str) -> bool {
        let is_plain = |part: &str| part.bytes().all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit());
        text.split_once('.')
            .is_some_and(|(id, secret)| id.len() == 6 && secret.len() == 16 && is_plain(id) && is_plain(secret))
    }

    fn generate() -> io::Result<Self> {
        const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let mut text: String = random::<22>()?.iter().map(|byte| char::from(LETTERS[usize::from(byte % 32)])).collect();
        text.insert(6, '.');
        Ok(Self { text, made: now() })
    }
}

impl KubernetesCa {
    /// The name of the kubeconfig in the CA's directory.
    pub const KUBECONFIG: &str = "admin.conf";

    /// Reads the CA in `directory`; `None` if there is none.
    ///
    /// # Errors
    /// The CA's files are corrupt.
    pub fn read(directory: &Path) -> io::Result<Option<Self>> {
        let path = directory.join("authority.json");
        if !path.exists() {
            return Ok(None);
        }
        let read = fs::read(&path).and_then(|json| Ok(serde_json::from_slice::<Self>(&json)?));
        Ok(Some(Self { directory: directory.into(), ..read.context(format_args!("read {}", path.display()))? }))
    }

    /// Generates a CA in `directory`, valid for ten years.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn create(directory: &Path) -> io::Result<Self> {
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let mut parameters = parameters("kubernetes", 3_650);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages.push(KeyUsagePurpose::KeyCertSign);
        let certificate = parameters.self_signed(&key).map_err(io::Error::other)?.pem();
        let authority = Self { directory: directory.into(), certificate, key: key.serialize_pem() };
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        write_private(&directory.join("authority.json"), &serde_json::to_vec(&authority)?)?;
        Ok(authority)
    }

    fn key_pair(&self) -> io::Result<KeyPair> {
        KeyPair::from_pem(&self.key).map_err(io::Error::other)
    }

    /// Returns the public key hash that kubeadm pins for discovery.
    ///
    /// # Errors
    /// The key is corrupt.
    pub fn hash(&self) -> io::Result<String> {
        let hash = ring::digest::digest(&ring::digest::SHA256, &self.key_pair()?.subject_public_key_info());
        Ok(format!("sha256:{}", HEXLOWER.encode(hash.as_ref())))
    }

    /// Writes a kubeconfig for an administrator, valid for a year, and returns its path.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write_kubeconfig(&self, endpoint: &Endpoint) -> io::Result<PathBuf> {
        let mut parameters = parameters("icefield-admin", 365);
        parameters.distinguished_name.push(DnType::OrganizationName, "kubeadm:cluster-admins");
        parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, self.key_pair()?).map_err(io::Error::other)?;
        let certificate = parameters.signed_by(&key, &issuer).map_err(io::Error::other)?.pem();
        let [authority, certificate, key] =
            [&self.certificate, &certificate, &key.serialize_pem()].map(|pem| BASE64.encode(pem.as_bytes()));
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "admin",
            "clusters": [{"name": "kubernetes", "cluster": {"server": format!("https://{endpoint}"), "certificate-authority-data": authority}}],
            "users": [{"name": "admin", "user": {"client-certificate-data": certificate, "client-key-data": key}}],
            "contexts": [{"name": "admin", "context": {"cluster": "kubernetes", "user": "admin"}}],
        });
        let path = self.directory.join(Self::KUBECONFIG);
        write_private(&path, format!("{config:#}\n").as_bytes()).map(|()| path)
    }

    /// Returns a token that is valid for at least twelve more hours. A new one is registered by `running`. Without that, the seed of
    /// the control plane must carry it.
    ///
    /// # Errors
    /// The control plane is unreachable.
    pub fn token(&self, running: Option<&Kubectl>) -> io::Result<BootstrapToken> {
        let path = self.directory.join("token.json");
        let known = fs::read(&path).ok().and_then(|json| serde_json::from_slice::<BootstrapToken>(&json).ok());
        if let Some(known) = known.filter(|known| now() < known.made + BootstrapToken::MAX_REUSE_AGE) {
            return Ok(known);
        }
        let token = BootstrapToken::generate()?;
        if let Some(kubectl) = running {
            let ends = OffsetDateTime::now_utc() + Duration::hours(BootstrapToken::TTL_HOURS.cast_signed());
            let (id, secret) = token.text.split_once('.').unwrap_or_default();
            let data = json!({
                "token-id": id, "token-secret": secret, "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
                "usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true",
                "expiration": format!("{}T{:02}:{:02}:00Z", ends.date(), ends.hour(), ends.minute()),
            });
            let name = json!({"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"});
            let object = json!({"apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token", "metadata": name,
                "stringData": data});
            kubectl.create(&object).context("register a bootstrap token")?;
        }
        write_private(&path, &serde_json::to_vec(&token)?).map(|()| token)
    }
}

fn parameters(name: &str, days: i64) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // The clock of a new machine may be behind.
    parameters.not_before = OffsetDateTime::now_utc() - Duration::hours(1);
    parameters.not_after = parameters.not_before + Duration::days(days);
    parameters
}
