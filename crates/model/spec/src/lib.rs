//! The spec: everything that a user can declare about a cluster's machines and services.
//!
//! A [`Spec`] is the evaluated form of a source file. It is plain data: this crate reads no file and no clock, and
//! every function in it is pure. Equal specs have the same canonical JSON text, and hence the same [`Revision`].
//!
//! Validation does not stop at the first mistake. [`Spec::validate`] returns every [`Problem`] with the path of the
//! value at fault; it lists the first hundred and counts the rest.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod amount;
mod attribute_path;
mod autoscale;
mod autosize;
mod base;
mod canonical;
mod capability;
mod condition;
mod config_file;
mod container;
mod declaration_name;
mod dependency;
mod discovery;
mod gateway;
mod gateway_report;
mod host;
mod http_check;
mod image;
mod job;
mod log_sink;
mod machine;
mod machine_facts;
mod mesh;
mod mesh_config;
mod microvm;
mod name;
mod nanos;
mod nix;
mod nixos;
mod objective;
mod package;
mod parts;
pub mod plain_millis;
mod policy;
mod port;
mod priorities;
mod privilege;
mod probe;
mod problem;
mod problems;
mod process;
mod process_limit;
mod proxy_config;
mod push_policy;
mod qualified;
mod quantity;
mod quota;
mod replica_index;
mod reserve;
mod resolved_spec;
mod restart_policy;
mod revision;
mod route;
mod rules;
mod run;
mod schedule;
mod secret_version;
mod service;
mod service_name;
mod service_pattern;
mod service_ref;
mod spec;
mod stop;
mod store_path;
mod suggest;
mod system_group;
mod system_user;
mod telemetry;
pub mod template;
mod time_sync;
mod timestamp;
mod unit;
mod update;
mod validate;
mod variables;
mod volume;

pub use amount::Amount;
pub use attribute_path::{AttributePath, InvalidAttributePath};
pub use autoscale::{Autoscale, InvalidLevel, Level, LoadTarget};
pub use autosize::{Autosize, Bounds, Size};
pub use base::{Base, NixModule};
pub use capability::{Capability, InvalidCapability};
pub use condition::Condition;
pub use config_file::{ConfigFile, FileContent, FileMode, InvalidMode, Reload, ReloadSignal};
pub use container::{Container, ContainerMount};
pub use declaration_name::{DeclarationName, RepositoryName};
pub use dependency::Dependency;
pub use discovery::{DOMAIN, FixedPorts};
pub use gateway::{Acme, AcmeChallenge, Gateway, GatewayTls};
pub use gateway_report::{GatewayReport, RoutedRequests};
pub use host::{CLOUD_METADATA_NETWORKS, Host, InvalidHost};
pub use http_check::{CheckTls, HttpCheck, HttpMethod, InvalidStatus, StatusRange};
pub use image::{Dockerfile, Image, ImageFiles, ImageReference, InvalidImage, StoredImage};
pub use job::Job;
pub use log_sink::{HttpEndpoint, LogSink, SinkTarget, SyslogProtocol};
pub use machine::{FleetNode, IMPLIED_LABELS, Machine, Node, Pool};
pub use machine_facts::MachineFacts;
pub use mesh::{Allow, DeniedCall, Mesh, MeshTarget, Permission};
pub use mesh_config::{Flow, LocalService, MeshAddresses, MeshConfig, MeshReport};
pub use microvm::{Microvm, VmSettings, Vmm};
pub use name::{InvalidName, Name};
pub use nanos::Nanos;
pub use nix::{Closures, NixFile, NixSource, NixText};
pub use nixos::{BootSettings, NixosContainer};
pub use objective::{InvalidPercent, MetricsEndpoint, Objective, Percent};
pub use package::Package;
pub use policy::{Balance, Policy, RebalanceRule, RiskPolicy, SoftReserve, SolverChoice};
pub use port::{InvalidPortRange, Port, PortClaim, PortRange, Protocols};
pub use privilege::Privilege;
pub use probe::{Health, Probe};
pub use problem::Problem;
pub use problems::Problems;
pub use process::ProcessSettings;
pub use process_limit::{Limit, LimitedResource};
pub use proxy_config::{IssuedCertificate, IssuedCertificates, ProxyConfig};
pub use push_policy::PushPolicy;
pub use qualified::SameName;
pub use quantity::{Bytes, Cpu, InvalidQuantity, Millis};
pub use quota::Quota;
pub use replica_index::ReplicaIndex;
pub use reserve::Reserve;
pub use resolved_spec::ResolvedSpec;
pub use restart_policy::RestartPolicy;
pub use revision::Revision;
pub use route::{Backend, IpRange, IpRules, Page, RateLimit, Route, RouteAction, RouteAuth, StreamRoute};
pub use rules::{Affinity, Layout, Prefer, Rules, Spread};
pub use run::Run;
pub use schedule::{CalendarFields, InvalidSchedule, Schedule, Timetable};
pub use secret_version::SecretVersion;
pub use service::Service;
pub use service_name::ServiceName;
pub use service_pattern::ServicePattern;
pub use service_ref::{NotFound, ServiceIndex, ServiceRef};
pub use spec::{SCHEMA_VERSION, Spec, json_schema};
pub use stop::{Stop, StopSignal, StopTarget};
pub use store_path::{InvalidStorePath, StorePath};
pub use suggest::nearest;
pub use system_group::{InvalidSystemGroup, SystemGroup};
pub use system_user::{InvalidSystemUser, SystemUser};
pub use telemetry::{AlertReceiver, EmailReceiver, Telemetry};
pub use time_sync::{CLOCK_LABEL, Gps, GpsReceiver, MAX_DRIFT_PPM, Ptp, Pulse, TimeSync, clock_grade, is_interface};
pub use timestamp::Timestamp;
pub use unit::Unit;
pub use update::{Share, Strategy, Update, Wait};
pub use variables::{
    InvalidReference, Piece, ReplicaContext, credential_name, expand, expand_all, file_variable, pieces, references,
    replica_variables,
};
pub use volume::{NamedVolume, Volume, VolumeSource};

/// The name of the secret that the SSH host key of the git endpoints is derived from. No spec may name it.
pub const GIT_HOST_KEY: &str = "icefield-git-host-key";

/// The secret with the OAuth client secret for single sign-on.
pub const SSO_CLIENT_SECRET: &str = "icefield-sso-client-secret";

/// Returns true if the secret with this name and no namespace belongs to the servers. No declaration can use it.
pub fn is_reserved_secret(name: &Name) -> bool {
    *name == GIT_HOST_KEY || *name == SSO_CLIENT_SECRET || name.as_str().starts_with(Acme::SECRET)
}
