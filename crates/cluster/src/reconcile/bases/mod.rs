//! The rollouts of bases: nodes switch to another system in waves.

mod due;
mod view;
mod waits;
mod waves;

pub(super) use due::due;
pub(crate) use view::{BaseView, NodeProgress};
pub(crate) use waits::base_waits_for;
