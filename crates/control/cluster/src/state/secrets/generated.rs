//! Secrets whose values the cluster generates. The leader creates them just before it applies the spec that asks for them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use icefield_secrets::{KeyId, Sealed};
use icefield_spec::{Name, Spec, StackName, Timestamp, is_reserved_secret};

use super::{SecretId, Secrets, Version};
use crate::state::event::{EventBatch, EventDetails, SecretEvent};
use crate::state::{Effect, Rejection, SecretRejection, State};

impl State {
    /// Returns the missing secrets that the stack `part` of `spec` asks to generate. Its author may change `namespaces`; all if empty.
    pub fn secrets_to_generate(
        &self,
        spec: &Spec,
        namespaces: &BTreeSet<Name>,
        part: Option<&StackName>,
    ) -> BTreeSet<SecretId> {
        let is_allowed = |id: &SecretId| match &id.namespace {
            Some(namespace) => namespaces.is_empty() || namespaces.contains(namespace),
            None => namespaces.is_empty() && !is_reserved_secret(&id.name),
        };
        spec.generated_secrets()
            .filter(|(user, ..)| spec.declared_by.get(*user) == part)
            .map(|(_, namespace, name)| SecretId { namespace: namespace.cloned(), name: name.clone() })
            .filter(|id| is_allowed(id) && !self.secrets.records.contains_key(id))
            .collect()
    }

    /// Returns the state as if these secrets had been generated, for a plan. They have their future versions, but no values.
    pub fn assuming_secrets(&self, ids: BTreeSet<SecretId>) -> Cow<'_, Self> {
        let mut state = Cow::Borrowed(self);
        for id in ids {
            let sealed = Sealed { key: KeyId::default(), data_key: String::new(), value: String::new() };
            Arc::make_mut(&mut state.to_mut().secrets)
                .add(id, Version { sealed, set: Timestamp::EPOCH, by: String::new() });
        }
        state
    }

    pub(super) fn add_generated_secrets(
        &mut self,
        at: Timestamp,
        mut values: BTreeMap<SecretId, Sealed>,
        by: &str,
    ) -> Result<Effect, Rejection> {
        // A user or a concurrent apply may have been faster, and a database may depend on that value by now.
        values.retain(|id, _| !self.secrets.records.contains_key(id));
        if values.is_empty() {
            return Ok(Effect::Nothing);
        }
        if self.secrets.key.as_ref().is_none_or(|key| values.values().any(|sealed| sealed.key != key.id)) {
            return Err(SecretRejection::KeyReplaced.into());
        }
        if self.secrets.records.len() + values.len() > Secrets::MAX {
            return Err(SecretRejection::TooMany { limit: Secrets::MAX as u64 }.into());
        }
        let mut events = EventBatch::new(at);
        for (id, sealed) in values {
            Arc::make_mut(&mut self.secrets).add(id.clone(), Version { sealed, set: at, by: by.to_owned() });
            events.add(EventDetails::Secret(SecretEvent::Generated { id }));
        }
        self.log_all(events);
        Ok(Effect::Noted)
    }
}
