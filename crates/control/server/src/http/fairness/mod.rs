//! Admission control, and each client's share of a server. `limits` has the numbers.

pub(crate) mod admission;
pub(crate) mod open_streams;
pub(crate) mod parse_memory;
pub(crate) mod requester;
pub(crate) mod shares;
