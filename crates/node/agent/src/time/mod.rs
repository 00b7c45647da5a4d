//! Clocks and timers: the machine's clocks, the timers of the kernel, and the alignment of periodic work.

mod alarm;
mod align;
mod timer;
mod uptime;
mod wall_clock;

pub(crate) use alarm::Alarm;
pub(crate) use align::align_down;
pub(crate) use timer::Timer;
pub use uptime::Uptime;
pub(crate) use wall_clock::since_1970;
