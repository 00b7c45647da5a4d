//! The rollouts of bases: nodes switch to another system in waves.

mod due;
mod fleet;
mod view;
mod waits;
mod waves;

pub(super) use due::due;
pub(crate) use fleet::base_views;
pub(crate) use view::{BaseView, NodeProgress, is_switching};
pub(crate) use waits::base_waits_for;
