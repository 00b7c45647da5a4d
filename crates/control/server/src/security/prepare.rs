use std::path::Path;

use icefield_client::{IdentityDirectory, Keyring, KeyringContent, join};
use icefield_pki::{Credential, Identity, JoinToken, KeyPair};
use icefield_raft::DirectoryDisk;
use icefield_spec::{Name, Timestamp};

use super::local_ca::{LocalCa, known};
use super::{Bootstrap, PendingIdentity, SecurityError};
use crate::start_mode::StartMode;

/// A server's identity, ready to use.
pub(crate) struct PreparedIdentity {
    pub(crate) keyring: Keyring,
    pub(crate) directory: IdentityDirectory,
    /// The part of the identity that the state does not have yet.
    pub(crate) unwritten: Option<PendingIdentity>,
}

/// Loads a server's identity from its directory, or gets a new one. The first server creates the cluster's CA. A
/// server that joins asks the cluster with its token. A server that is alone with the state after a restore issues its own certificate.
pub(crate) async fn prepare(
    data: &Path,
    name: &str,
    begin: &StartMode,
    token: Option<&str>,
    now: Timestamp,
) -> Result<PreparedIdentity, SecurityError> {
    let name = Name::new(name).map_err(|_| SecurityError::Name(name.to_owned()))?;
    // This creates the directory with access for its owner only.
    DirectoryDisk::open(data.to_owned()).map_err(|source| SecurityError::Io { path: data.to_owned(), source })?;
    let directory = IdentityDirectory::new(data);
    let token = token.map(str::parse::<JoinToken>).transpose()?;
    let joins = matches!(begin, StartMode::Join { .. });
    let is_new_token = joins && token.as_ref().is_some_and(|token| !directory.was_issued_for(token.id()));
    if let Some(content) = directory.load()?
        && !is_new_token
    {
        check(&content, &name, data)?;
        if is_invalid(&content, now) && is_used(data) {
            // The server was off for long, or its clock was ahead, so nobody would accept its certificate. But it can open the
            // CA's key and issue itself a new one. It keeps its own key, because the others know it by that.
            let authority = LocalCa::open(&known(data)?, data, &name)?;
            let renew =
                |own: Credential| own.renewed(authority.issue(&own.request()?, now)?).map_err(SecurityError::from);
            let credential = content.credential.clone().map(renew).transpose()?;
            let content = KeyringContent { bundle: authority.bundle, credential, ..content };
            directory.save(&content)?;
            return Ok(PreparedIdentity { keyring: Keyring::new(content), directory, unwritten: None });
        }
        let unwritten = Bootstrap::load_pending(data)?.map(|bootstrap| PendingIdentity::Bootstrap(bootstrap.into()));
        return Ok(PreparedIdentity { keyring: Keyring::new(content), directory, unwritten });
    }
    let found = || {
        let content = Bootstrap::begin(data, &directory, &name, now)?;
        Ok::<_, SecurityError>((
            content,
            Bootstrap::load_pending(data)?.map(|bootstrap| PendingIdentity::Bootstrap(bootstrap.into())),
        ))
    };
    let (content, unwritten) = match begin {
        _ if is_used(data) && !is_new_token => {
            let known = known(data)?;
            if known.state().trust.orphaned_ca() {
                found()?
            } else if known.is_alone() {
                let authority = LocalCa::open(&known, data, &name)?;
                let key = KeyPair::generate()?;
                let chain = authority.issue(&key.request()?, now)?;
                let content = KeyringContent::new(authority.bundle, Some(Credential::new(chain.clone(), key)?));
                (content, Some(PendingIdentity::Adoption(chain)))
            } else {
                return Err(SecurityError::LostIdentity { data: data.to_owned(), name: name.to_string() });
            }
        }
        StartMode::Form(peers) if peers.len() > 1 => return Err(SecurityError::MultipleInitialMembers),
        StartMode::Form(_) => found()?,
        StartMode::Join { servers, .. } => {
            let token = token.ok_or(SecurityError::NoToken)?;
            (join(&directory, servers, &token, Identity::Server(name).into()).await?, None)
        }
        StartMode::Resume => return Err(SecurityError::NoIdentity(data.to_owned())),
    };
    directory.save(&content)?;
    Ok(PreparedIdentity { keyring: Keyring::new(content), directory, unwritten })
}

fn is_used(data: &Path) -> bool {
    DirectoryDisk::open(data.to_owned()).is_ok_and(|disk| icefield_raft::is_used(&disk))
}

fn is_invalid(content: &KeyringContent, now: Timestamp) -> bool {
    content.credential.as_ref().is_some_and(|credential| !credential.is_valid_at(now))
}

fn check(content: &KeyringContent, name: &Name, data: &Path) -> Result<(), SecurityError> {
    let found = content.credential.as_ref().map(Credential::identity);
    if found == Some(&Identity::Server(name.clone())) {
        return Ok(());
    }
    let found = found.map_or_else(|| "nobody".into(), ToString::to_string);
    Err(SecurityError::Other { path: data.to_owned(), found, name: name.to_string() })
}
