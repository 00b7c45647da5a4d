use icefield_placement::ReplicaId;
use icefield_spec::{Dependency, ReplicaIndex, ServiceName};

use super::view::RolloutView;
use crate::reconcile::dependencies::{UnmetDependency, unmet};
use crate::reconcile::replica_view::ReplicaView;

impl RolloutView<'_> {
    /// Returns a dependency of the service that is not ready: it is not done, or not healthy.
    pub(super) fn unmet(&self) -> Option<UnmetDependency> {
        let after = &self.service.after;
        unmet(self.state, after).or_else(|| after.iter().find_map(|dependency| self.unhealthy(dependency)))
    }

    fn unhealthy(&self, dependency: &Dependency) -> Option<UnmetDependency> {
        let Dependency::Service(name) = dependency else { return None };
        let service = self.state.spec.as_ref()?.services.get(name)?;
        let own = self.wanted.own(name, service, self.state.services.get(name)?);
        let serves = |index: &ReplicaIndex| {
            let replica = ReplicaId::new(ServiceName::clone(name), *index);
            ReplicaView::new(self.state, self.seen, replica, service.update.healthy_for, self.now).serves()
        };
        let serving = own.iter().filter(|index| serves(index)).count();
        let waits = || UnmetDependency::Waits(format!("service {name} ({serving} of {} replicas ready)", own.len()));
        (serving < own.len()).then(waits)
    }
}
