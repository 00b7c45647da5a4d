use std::collections::BTreeSet;
use std::sync::Arc;

use icefield_api::{RotationPhase, SshKey, SsoConfig};
use icefield_pki::{Chain, Fingerprint, Identity, KeyPin, TokenId};
use icefield_secrets::CaRecord;
use icefield_spec::{MachineFacts, Millis, Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::enrollment::Report;
use super::{JoinRecord, Renewal, Secret, SsoSession, Trust, UserRecord};
use crate::state::event::{EventDetails, TrustEvent};
use crate::state::{Effect, NotFound, Rejection, SecretRejection, State, TrustRejection};

/// A change of the cluster's CAs, machines or tokens.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum TrustStep {
    /// Gives the cluster its first CA, and a token for its first admin.
    Bootstrap {
        /// The CA.
        authority: Box<CaRecord>,
        /// The first server's certificate.
        server: Chain,
        /// The admin.
        admin: Name,
        /// The admin's token.
        token: Secret,
    },
    /// Creates a join token.
    CreateJoinToken {
        /// The token's id.
        id: TokenId,
        /// The token's record.
        record: JoinRecord,
    },
    /// Revokes a join token.
    RevokeJoinToken {
        /// The token's id.
        id: TokenId,
    },
    /// Registers a machine and marks its join token as used.
    Join {
        /// The token.
        token: TokenId,
        /// The hash of the machine's request.
        request: Revision,
        /// The issued certificate.
        chain: Chain,
        /// The facts that the machine reported.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        facts: Option<MachineFacts>,
    },
    /// Registers a server that issued itself a certificate after a restore: it has the state, and so the CA.
    Adopt {
        /// Its certificate.
        chain: Chain,
    },
    /// Records the certificate that a machine uses and the bundle that it has.
    Report {
        /// The server or node that this step applies to.
        identity: Identity,
        /// The CA of the certificate that it uses.
        authority: Fingerprint,
        /// The revision of its bundle.
        bundle: Revision,
        /// The key of the certificate that it uses.
        key: KeyPin,
        /// The renewal of its certificate, if it has asked for one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        renewal: Option<Renewal>,
    },
    /// Records the key of a machine whose key was unknown.
    Pin {
        /// The server or node that this step applies to.
        identity: Identity,
        /// The machine's public key to pin.
        key: KeyPin,
    },
    /// Revokes the certificates of a machine.
    Forget {
        /// The server or node that this step applies to.
        identity: Identity,
    },
    /// Creates a user with a token.
    CreateUser {
        /// The name of the user that this step applies to.
        name: Name,
        /// The user's role, namespaces and token.
        record: UserRecord,
    },
    /// Rotates a user's token.
    RotateUser {
        /// The name of the user that this step applies to.
        name: Name,
        /// The new token.
        token: Secret,
        /// The time for which the old token stays valid.
        #[serde(with = "icefield_spec::plain_millis")]
        overlap: Millis,
    },
    /// Replaces the SSH keys of a user.
    SetSshKeys {
        /// The name of the user that this step applies to.
        name: Name,
        /// The user's new SSH public keys.
        keys: BTreeSet<SshKey>,
    },
    /// Revokes the tokens of a user.
    RevokeUser {
        /// The name of the user that this step applies to.
        name: Name,
    },
    /// Replaces the single sign-on configuration.
    ConfigureSso {
        /// The configuration.
        config: Box<SsoConfig>,
    },
    /// Records a login through single sign-on.
    OpenSession {
        /// The ID of the session's token.
        id: TokenId,
        /// The session.
        session: Box<SsoSession>,
    },
    /// Starts a rotation of the CA.
    Rotate {
        /// The new CA.
        authority: Box<CaRecord>,
        /// The earliest time at which the rotation may leave its first phase, which distributes the new CA.
        until: Timestamp,
    },
    /// Ends a phase of the rotation.
    Advance {
        /// The CA rotation phase to complete.
        phase: RotationPhase,
        /// The machines that are no longer waited for.
        without: Vec<Identity>,
    },
}

impl State {
    /// Changes the CAs, machines or tokens.
    pub(in crate::state) fn trust_step(&mut self, at: Timestamp, step: TrustStep) -> Result<Effect, Rejection> {
        if let TrustStep::Bootstrap { authority, .. } | TrustStep::Rotate { authority, .. } = &step
            && self.secrets.key.as_ref().is_none_or(|key| key.id != authority.key.key)
        {
            return Err(SecretRejection::KeyReplaced.into());
        }
        if let TrustStep::Join { token, request, chain, .. } = &step
            && let Some(record) = self.trust.join_tokens.get(token).filter(|record| !record.has_served(*request))
            && let Some(grant) = &record.pool
        {
            self.check_member(&grant.pool.name, chain.identity())?;
        }
        // The labels of a machine that replaces another one may differ from those that replicas were placed by.
        let relabels = matches!(&step, TrustStep::Join { chain, facts, .. }
            if self.nodes.contains_key(chain.identity().name()) && self.facts(chain.identity().name()) != facts.as_ref());
        match Arc::make_mut(&mut self.trust).execute(at, step)? {
            StepOutcome::Unchanged => return Ok(Effect::Nothing),
            StepOutcome::Changed => {}
            StepOutcome::Event(event) => self.log(at, EventDetails::Trust(event)),
        }
        Ok(if relabels { Effect::Basis } else { Effect::Noted })
    }
}

/// The outcome of a step.
enum StepOutcome {
    /// The step was a no-op.
    Unchanged,
    /// The state has changed, without an event.
    Changed,
    /// The state has changed, with an event.
    Event(TrustEvent),
}

impl Trust {
    fn execute(&mut self, at: Timestamp, step: TrustStep) -> Result<StepOutcome, Rejection> {
        if self.is_empty() && !matches!(step, TrustStep::Bootstrap { .. }) {
            return Err(TrustRejection::NoCertificates.into());
        }
        let changed = |changed| if changed { StepOutcome::Changed } else { StepOutcome::Unchanged };
        let event = match step {
            TrustStep::Bootstrap { authority, server, admin, token } => {
                self.bootstrap(at, *authority, &server, admin, token)?;
                TrustEvent::Bootstrapped
            }
            TrustStep::CreateJoinToken { id, record } => {
                let by = record.by.clone();
                let role = record.role;
                self.create_join_token(at, id, record)?;
                TrustEvent::JoinTokenCreated { id, by, role }
            }
            TrustStep::RevokeJoinToken { id } => {
                self.join_tokens.remove(&id).ok_or(NotFound::JoinToken(id))?;
                TrustEvent::JoinTokenRevoked { id }
            }
            TrustStep::Join { token, request, chain, facts } => {
                let machine = chain.identity().clone();
                if !self.join(at, token, request, chain, facts)? {
                    return Ok(StepOutcome::Unchanged);
                }
                TrustEvent::Joined { machine, token }
            }
            TrustStep::Adopt { chain } => {
                if self.mark.is_none_or(|mark| mark.signer != chain.authority()) {
                    return Err(TrustRejection::CaMismatch.into());
                }
                self.add_member(&chain, None, at);
                TrustEvent::Adopted { machine: chain.identity().clone() }
            }
            TrustStep::Report { identity, authority, bundle, key, renewal } => {
                return Ok(changed(self.report(&identity, Report { authority, bundle, key, renewal })?));
            }
            TrustStep::Pin { identity, key } => return Ok(changed(self.pin(&identity, key))),
            TrustStep::Forget { identity } => {
                if !self.remove_member(&identity, at) {
                    return Ok(StepOutcome::Unchanged);
                }
                TrustEvent::Revoked { machine: identity }
            }
            TrustStep::CreateUser { name, record } => {
                let by = record.by.clone();
                let role = record.role;
                self.create_user(at, name.clone(), record)?;
                TrustEvent::UserCreated { user: name, by, role }
            }
            TrustStep::RotateUser { name, token, overlap } => {
                self.rotate_user(at, &name, token, overlap)?;
                TrustEvent::UserRotated { user: name }
            }
            TrustStep::SetSshKeys { name, keys } => {
                self.set_ssh_keys(&name, keys)?;
                TrustEvent::SshKeysChanged { user: name }
            }
            TrustStep::RevokeUser { name } => {
                self.revoke_user(&name)?;
                TrustEvent::UserRevoked { user: name }
            }
            TrustStep::ConfigureSso { config } => {
                self.configure_sso(*config);
                TrustEvent::SsoConfigured
            }
            TrustStep::OpenSession { id, session } => {
                self.open_session(at, id, *session)?;
                return Ok(StepOutcome::Changed);
            }
            TrustStep::Rotate { authority, until } => {
                self.rotate(*authority, until)?;
                TrustEvent::RotationStarted
            }
            TrustStep::Advance { phase, without } => {
                self.advance(phase)?;
                TrustEvent::RotationAdvanced { phase, without: without.into() }
            }
        };
        Ok(StepOutcome::Event(event))
    }

    fn bootstrap(
        &mut self,
        at: Timestamp,
        authority: CaRecord,
        server: &Chain,
        admin: Name,
        token: Secret,
    ) -> Result<(), TrustRejection> {
        if !self.is_empty() {
            return Err(TrustRejection::CaExists);
        }
        let signer = authority.fingerprint();
        self.authorities.push(authority);
        self.rebuild_bundle(signer);
        self.add_member(server, None, at);
        let record = UserRecord {
            role: icefield_api::Role::Admin,
            namespaces: Default::default(),
            secrets: vec![token],
            created: at,
            by: "the first server".into(),
            // A restored cluster has this user already.
            ssh_keys: self
                .users
                .remove(&admin)
                .filter(|user| user.role == icefield_api::Role::Admin)
                .map(|user| user.ssh_keys)
                .unwrap_or_default(),
        };
        self.users.insert(admin, record);
        Ok(())
    }
}
