//! Metrics, their history, and the SLIs computed from it. This crate does no networking: agents and servers supply the data.
//!
//! ```text
//!  status, counters ──exposition──▶ OpenMetrics ──▶ Prometheus
//!                                        └──text──▶ otlp ──▶ a collector
//!  a service's own metrics ──text──▶ summary ──▶ NodeSample ──recorder──▶ Frame ──▶ history ──▶ charts, SLIs, alerts
//! ```
//!
//! `exposition`, `text` and `summary` are in [`icefield_openmetrics`].
//! `files` has what is written for other programs: rules for Prometheus, OpenSLO, dashboards for Grafana.
//!
//! # Terms
//!
//! - **sample**: what an agent has measured since its last one; the leader makes one *step* of the history of all samples.
//! - **objective**: the fraction of a service's requests that must be good (an SLO).
//!
//! # Invariants
//!
//! - The history does not go through Raft. Servers join their copies as sets, so the order does not matter.
//! - Only numbers of replicas, sizes, risks, the traffic between services and plans of `rebalance` are decided by measurements. Their
//!   changes are commands. The state rejects numbers and sizes outside the declared bounds; the leader bounds traffic.
//! - A node's sample counts only for the replicas that are placed on it.
//! - The dashboard can do only what the API lets its user do. It never makes markup of text, and its content security policy forbids
//!   that.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod deadline;
pub mod files;
pub mod history;
pub mod indicators;
pub mod otlp;
pub mod queries;
pub mod recorder;
