//! Node capacity that is reserved for forecast replicas.
//!
//! A rebalance *plans* reservations. When its moves have ended, the leader *holds* those whose capacity is free. Placement then sees the
//! capacity as part of the node's reserve, until the service grows into it.

use std::collections::{BTreeMap, BTreeSet};

use icefield_api::{Reservation, StateVersion};
use icefield_spec::{Bytes, Cpu, Name, ServiceName, Size, Spec, Timestamp};
use serde::{Deserialize, Serialize};

use crate::state::event::{EventDetails, RebalanceEvent};
use crate::state::{Effect, Rejection, State};

/// The reservations of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Reservations {
    /// The reservations that become active once the rebalance finishes.
    pub(crate) planned: Vec<Reservation>,
    /// The active reservations, by node. No list is empty.
    pub(crate) held: BTreeMap<Name, Vec<Reservation>>,
    /// The services that have grown into their capacity since the last placement.
    pub(crate) claimed: BTreeSet<ServiceName>,
}

/// The reason why reservations are released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReleaseCause {
    /// The reservations have expired.
    Expired,
    /// A running replica would otherwise be unplaced. All are released.
    Needed,
    /// A user stopped the rebalance. All are released.
    Stopped,
}

impl Reservations {
    /// True if there are no planned, active or just-claimed reservations.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the active reservations.
    pub fn held(&self) -> impl Iterator<Item = &Reservation> {
        self.held.values().flatten()
    }

    /// Returns the reserved capacity of a node.
    pub(crate) fn on(&self, node: &Name) -> Size {
        self.held.get(node).into_iter().flatten().fold(Size::default(), |sum, own| add(sum, own.size))
    }

    /// Releases all reservations.
    pub(in crate::state) fn clear(&mut self) -> Effect {
        match std::mem::take(self) {
            before if before.is_empty() => Effect::Nothing,
            before if before.held.is_empty() && before.claimed.is_empty() => Effect::Noted,
            _ => Effect::Basis,
        }
    }

    fn retain(&mut self, mut keeps: impl FnMut(&Reservation) -> bool) {
        self.held.values_mut().for_each(|held| held.retain(&mut keeps));
        self.held.retain(|_, held| !held.is_empty());
        self.planned.retain(keeps);
    }

    /// Releases one reservation for each replica that a service has gained, and all those of changed or removed services and of removed
    /// nodes.
    pub(in crate::state) fn release_outdated(&mut self, before: Option<&Spec>, spec: &Spec) {
        let mut claims: BTreeMap<ServiceName, u32> = BTreeMap::new();
        self.retain(|own| {
            let old = before.and_then(|before| before.services.get(&own.service));
            let Some((old, new)) = old.zip(spec.services.get(&own.service)) else { return false };
            let is_claimed = claims.get(&own.service).copied().unwrap_or(0) < new.replicas.saturating_sub(old.replicas);
            if is_claimed {
                *claims.entry(own.service.clone()).or_default() += 1;
            }
            !is_claimed && old.unit == new.unit && spec.fleet_node(own.node.as_str()).is_some()
        });
        self.claimed.extend(claims.into_keys());
    }
}

/// Adds two sizes.
pub(crate) fn add(a: Size, b: Size) -> Size {
    Size {
        cpu: Cpu::from_millis(a.cpu.millis().saturating_add(b.cpu.millis())),
        memory: Bytes::new(a.memory.get().saturating_add(b.memory.get())),
    }
}

impl State {
    /// Replaces the planned reservations with `fitting`, and activates them.
    pub(in crate::state) fn hold_reservations(
        &mut self,
        at: Timestamp,
        seen: StateVersion,
        fitting: Vec<Reservation>,
    ) -> Result<Effect, Rejection> {
        self.check_basis(seen)?;
        let planned = std::mem::take(&mut self.reservations.planned).len() as u32;
        if planned == 0 {
            return Ok(Effect::Nothing);
        }
        self.log(at, EventDetails::Rebalance(RebalanceEvent::Reserved { held: fitting.len() as u32, planned }));
        for reservation in fitting {
            self.reservations.held.entry(reservation.node.clone()).or_default().push(reservation);
        }
        Ok(Effect::Basis)
    }

    pub(in crate::state) fn release_reservations(&mut self, at: Timestamp, cause: ReleaseCause) -> Effect {
        let before = self.reservations.held().count();
        self.reservations.retain(|own| cause == ReleaseCause::Expired && own.until > at);
        match (before - self.reservations.held().count()) as u32 {
            0 => Effect::Noted,
            released => {
                self.log(at, EventDetails::Rebalance(RebalanceEvent::Released { released, cause }));
                Effect::Basis
            }
        }
    }
}
