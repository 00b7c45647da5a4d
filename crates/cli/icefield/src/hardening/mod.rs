//! The hardening list: checks that this machine and its cluster are set up securely.
//!
//! Facts are gathered first (`program` for this machine, the API's responses for the cluster). The checks are pure functions of
//! them, in a file for each section of the list. Nothing is changed.

mod cluster;
mod exposure;
mod files;
mod finding;
mod program;
mod programs;

pub(crate) use cluster::{ClusterFacts, check as check_cluster};
pub(crate) use exposure::Exposure;
pub(crate) use files::check as check_files;
pub(crate) use finding::{Finding, Outcome};
pub(crate) use program::Daemon;
pub(crate) use programs::check as check_tools;
