//! Applying specs, and operating services and jobs.

pub(crate) mod apply;
pub(crate) mod endpoints;
pub(crate) mod job;
pub(crate) mod report;
pub(crate) mod rollout;
pub(crate) mod route;
pub(crate) mod scale;
pub(crate) mod session;
pub(crate) mod stack;
