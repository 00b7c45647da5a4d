//! Single sign-on sessions. They are kept apart from permanent users, so they use up none of their limit, and cannot be extended.

use std::collections::BTreeSet;

use icefield_api::SsoConfig;
use icefield_pki::TokenId;
use icefield_spec::{Name, Revision, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Trust, UserRecord};
use crate::state::TrustRejection;

/// All CI jobs of a role binding are one user. A further login ends the oldest session.
pub(super) const MAX_SESSIONS_PER_USER: usize = 500;

/// One login through single sign-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsoSession {
    /// The user name. All sessions with the same name have the same identity and permissions.
    pub user: Name,
    /// A hash of the identity at the provider. One identity has a separate user for each set of permissions.
    pub identity: Revision,
    /// The session's permissions and token.
    pub record: UserRecord,
    /// The IDs of the role bindings that granted the permissions.
    pub bindings: BTreeSet<Revision>,
}

impl Trust {
    pub(super) fn configure_sso(&mut self, config: SsoConfig) {
        let bindings = config.binding_ids();
        self.end_sessions(|session| !session.bindings.is_subset(&bindings));
        self.sso = config.into();
    }

    pub(super) fn open_session(
        &mut self,
        at: Timestamp,
        id: TokenId,
        session: SsoSession,
    ) -> Result<(), TrustRejection> {
        if !session.bindings.is_subset(&self.sso.binding_ids()) {
            return Err(TrustRejection::SsoChanged);
        }
        self.check_free(&session.record.secrets)?;
        self.end_sessions(|other| !other.record.is_valid(at));
        self.evict_sessions_for(&session.user);
        self.sessions.insert(id, session);
        Ok(())
    }

    /// Ends the sessions that `select` picks.
    pub(super) fn end_sessions(&mut self, select: impl Fn(&SsoSession) -> bool) {
        let ids: Vec<TokenId> =
            self.sessions.iter().filter(|(_, session)| select(session)).map(|(id, _)| *id).collect();
        for id in &ids {
            self.sessions.remove(id);
        }
    }

    fn evict_sessions_for(&mut self, user: &Name) {
        let own = self.sessions.iter().filter(|(_, session)| session.user == *user);
        let ages: Vec<_> = own.map(|(id, session)| (session.record.created, *id)).collect();
        if ages.len() >= MAX_SESSIONS_PER_USER
            && let Some((_, oldest)) = ages.iter().min()
        {
            self.sessions.remove(oldest);
        }
    }
}
