//! The HTTP API that every server serves, and the messages between the servers, on one port.
//!
//! Every request under `/v1` is answered by the leader (`dispatch`, `duplex`, `forward`), so that an answer is true for the whole
//! group. A client can also accept the state of the server that it asks (`reading`), and agents are answered by the
//! server that they are connected to (`crate::relay`). A request that changes something
//! has an idempotency key and is carried out once (`write`). The operations are declared in `icefield_api::operations`,
//! and `router` connects each with its handler (`handler`). Handlers are in `cluster`, `specs`, `rebalance`,
//! `services`, `endpoints`, `servers`, `nodes` and others, which `router` lists. They wait with `watch`, and ask a
//! node's agent with `agents`.
//!
//! These modules keep clients from harming each other: `icefield_listen` and `serve` limit connections, `admission`
//! limits requests, `requester` and `shares` limit what each client may use of a server, and `body` and `parse_memory`
//! limit what clients send. `limits` has all the numbers. `compute_limit` keeps requests that all agents send at once
//! from holding up Raft.
//!
//! `guard` checks permissions, and identifies the `sender`. `long_request` ends long answers when the sender loses the
//! permission. `pins` records the keys of machines, `enrol` issues certificates, and `trust` is about tokens,
//! authorities and the audit log.

mod admission;
mod agents;
mod answer;
mod app;
mod autoscale;
mod bases;
mod blocking;
mod body;
mod closure_cache;
mod closures;
mod cluster;
mod compute_limit;
mod declarations;
mod dispatch;
mod duplex;
mod endpoints;
mod enrol;
mod failure;
mod forward;
mod git;
mod guard;
mod handler;
mod headers;
mod heartbeats;
mod jobs;
mod joining_names;
mod limits;
mod lineups;
mod live;
mod login;
mod long_request;
mod mesh;
mod metrics;
mod names;
mod nodes;
mod open_streams;
mod packages;
mod parse_memory;
mod peers;
mod pins;
mod reach;
mod reading;
pub(crate) mod rebalance;
mod request_clock;
mod requester;
mod rollouts;
mod router;
mod scale;
mod secrets;
mod sender;
mod series;
mod serve;
mod server_url;
mod servers;
mod services;
mod sessions;
mod shares;
mod silence;
mod specs;
mod token_end;
mod transport;
mod trust;
mod usage;
mod volume_moves;
mod volumes;
mod watch;
mod write;

pub(crate) use self::watch::LONGEST_OF_AGENTS;
pub(crate) use admission::Admission;
pub(crate) use agents::AgentClient;
pub(crate) use app::{App, settle};
pub(crate) use blocking::blocking;
pub(crate) use compute_limit::ComputeLimit;
pub(crate) use failure::Failure;
pub(crate) use mesh::DenialLimits;
pub(crate) use parse_memory::ParseMemory;
pub(crate) use reach::UNREACHABLE_REPORTS;
pub(crate) use router::router;
pub(crate) use secrets::set_own_secret;
pub(crate) use series::take_sample;
pub(crate) use serve::serve;
pub(crate) use transport::HttpTransport;
