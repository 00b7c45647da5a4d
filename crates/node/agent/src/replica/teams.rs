use std::collections::BTreeMap;
use std::sync::Arc;

use icefield_spec::{Name, ServiceName};
use parking_lot::Mutex;

/// The teams of namespaces, for a node's per-team limits. Clones share the table.
///
/// It remembers earlier node configs, because terminating replicas and draining log sinks are no longer planned.
#[derive(Debug, Clone, Default)]
pub(crate) struct Teams(Arc<Mutex<BTreeMap<Name, Name>>>);

impl Teams {
    /// Each branch of a repository has a namespace, so they come and go.
    const MAX_REMEMBERED: usize = 10_000;

    /// Adds the [`teams`](icefield_plan::NodeConfig::teams) of a node config.
    pub(crate) fn extend(&self, planned: &BTreeMap<Name, Name>) {
        let mut known = self.0.lock();
        if known.len() > Self::MAX_REMEMBERED {
            known.clear();
        }
        known.extend(planned.clone());
    }

    /// Returns the team of a service; `None` if it has no namespace.
    pub(crate) fn of(&self, service: &ServiceName) -> Option<String> {
        let namespace = service.namespace()?;
        let known = self.0.lock();
        Some(known.get(namespace).map_or(namespace, Name::as_str).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environments_share_a_team_and_similar_names_do_not() {
        let teams = Teams::default();
        teams.extend(&[("team-a-staging".parse().unwrap(), "team-a".parse().unwrap())].into());
        teams.extend(&BTreeMap::new());
        let of = |service: &str| teams.of(&service.parse().unwrap());
        assert_eq!(of("team-a-staging/web"), of("team-a/web"));
        assert_ne!(of("team-b/web"), of("team-a/web"));
        assert_eq!(of("web"), None);
    }
}
