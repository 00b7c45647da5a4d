//! Formats API responses as text. This module does no network I/O and prints nothing.

mod audit;
mod autoscale;
mod backups;
mod bases;
mod clocks;
mod commands;
mod conditions;
mod docs;
mod drain;
mod event;
mod explanation;
mod generation_diff;
mod git;
#[cfg(feature = "linux")]
mod hardening;
mod jobs;
mod live;
mod namespace;
mod nodes;
mod plan;
mod proposal;
mod rollout;
mod rollout_state;
mod routes;
mod scale;
mod secrets;
mod servers;
mod size;
mod sizes;
mod slo;
mod stale;
mod status;
mod stubs;
mod table;
mod top;
mod trust;
mod volumes;

pub(crate) use audit::audit_entry;
pub(crate) use autoscale::{forecast, replay};
pub(crate) use backups::{
    backup_progress, backup_snapshot, backups, backups_in_detail, restore_preview, restore_progress,
};
pub(crate) use bases::{base_history, bases, node_history, system_changes};
pub(crate) use clocks::{clock_warnings, clocks, schedule};
pub(crate) use commands::{addon_markdown, commands_markdown};
pub(crate) use docs::{docs_function, docs_markdown, docs_overview};
pub(crate) use drain::drain;
pub(crate) use event::{event, history, is_same_day};
pub use explanation::explanation;
pub(crate) use generation_diff::{generation_diff, version_changes};
pub(crate) use git::{gitops_sources, repositories, stacks};
#[cfg(feature = "linux")]
pub(crate) use hardening::hardening;
pub use icefield_command::format::{count, size, time};
pub(crate) use icefield_fleet::drain::drain_remaining;
pub(crate) use jobs::{job_runs, jobs};
pub use live::LiveText;
pub(crate) use nodes::{node_list, nodes};
pub(crate) use plan::{plan, unschedulable_count};
pub(crate) use proposal::proposal;
pub(crate) use rollout::{rollout_history, rollouts};
pub use rollout_state::rollout_state;
pub(crate) use routes::{routes, urls};
pub(crate) use scale::scaled;
pub(crate) use secrets::secrets;
pub(crate) use servers::servers;
pub(crate) use size::amount;
pub(crate) use sizes::sizes;
pub(crate) use slo::slos;
pub(crate) use stale::stale;
pub(crate) use status::{replicas, service, services, status};
pub(crate) use stubs::stubs;
pub use table::Table;
pub(crate) use top::Top;
pub(crate) use trust::{authorities, join_tokens, token_expiry_warning, user_tokens};
pub(crate) use volumes::volumes;
