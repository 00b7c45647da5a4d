//! The decisions of the leader: the next commands, as a pure function of the state, the observations and the time.
//!
//! `controllers` lists the modules that decide, by priority. Those that move healthy replicas all do so through `safe_moves`.
//!
//! `health` detects unreachable nodes, and `conditions` the problems that need an operator. `incremental_planner` keeps the placement
//! engine between decisions and feeds it only the changes.

mod backups;
mod bases;
mod batches;
mod budget;
mod builders;
mod changed_nodes;
mod clocks;
mod conditions;
mod config;
mod controllers;
mod demands;
mod dependencies;
mod desired_replicas;
mod displaced;
mod drain;
mod drain_preview;
mod evacuations;
mod forecasts;
mod health;
mod holders;
mod host;
mod improve;
mod incremental_planner;
mod job_demands;
mod jobs;
mod leases;
mod moves;
mod objective;
mod offline;
mod on_demand;
mod overload;
mod placing;
mod pushes;
mod rebalance;
mod reconciler;
mod recovery;
mod replica_view;
mod reservations;
mod restarts;
mod risks;
mod rollouts;
mod safe_moves;
mod schedule;
mod shared_volumes;
mod sizes;
mod spread;
mod standbys;
mod stores;
mod stranded;
mod trust;
mod upgrade;
mod volumes;

pub use backups::plan_restore;
pub use budget::check_stop;
pub use builders::{NoBuilder, choose_builder};
pub use config::Config;
pub use displaced::Displaced;
pub use forecasts::Forecasts;
pub use health::{heartbeat_interval, lease};
pub use holders::grant_singleton_lease;
pub use improve::{LayoutError, Search, SearchRejection, check, export_problem, propose, propose_layout};
pub use offline::place_offline;
pub use reconciler::{Reconciler, reconcile};
pub use recovery::{Difference, differences};
pub use schedule::PlacementInputs;
pub use upgrade::{OlderMachines, check_upgrade};

pub(crate) use backups::{backup_waits_for, wal_report};
pub(crate) use bases::{BaseView, NodeProgress, base_views, base_waits_for};
pub(crate) use budget::DisruptionBudget;
pub(crate) use desired_replicas::DesiredReplicas;
pub(crate) use drain_preview::preview_drain;
pub(crate) use host::{UnjoinedNodes, architecture_mismatch, awaits_driver, pending_drivers};
pub(crate) use jobs::{blocking_dependency, run_waits_for};
pub(crate) use moves::{check_cutover, violated_constraints};
pub(crate) use on_demand::is_waking;
pub(crate) use placing::{engine, solve};
pub(crate) use rollouts::waits_for;
pub(crate) use standbys::{FailoverObstacle, can_take_over, judge_failover, standby_report};
