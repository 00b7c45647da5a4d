//! The spec: everything that a user can declare about a cluster's machines and services.
//!
//! A [`Spec`] is the evaluated form of a source file. It is plain data: this crate reads no file and no clock, and
//! every function in it is pure. Equal specs have the same canonical JSON text, and hence the same [`Revision`].
//!
//! Validation does not stop at the first error. [`Spec::validate`] returns every [`Problem`] with the path of the
//! value at fault; it lists the first hundred and counts the rest.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type))]

mod fleet;
mod names;
mod network;
mod observability;
mod parts;
pub mod plain_millis;
mod problem;
mod problems;
mod resolved_spec;
mod runtime;
mod scheduling;
mod spec;
mod suggest;
pub mod template;
mod units;
mod validate;
mod workload;

pub use fleet::base::{Base, NixModule, RebootPolicy};
pub use fleet::machine::{FleetNode, IMPLIED_LABELS, Machine, Node, Pool};
pub use fleet::machine_facts::MachineFacts;
pub use fleet::privilege::Privilege;
pub use fleet::push_policy::PushPolicy;
pub use fleet::quota::{Isolation, Quota};
pub use fleet::systems::FleetSystems;
pub use fleet::time_sync::{
    CLOCK_LABEL, Gps, GpsReceiver, MAX_DRIFT_PPM, Ptp, Pulse, TimeSync, clock_grade, is_interface,
};
pub use names::name::{InvalidName, Name};
pub use names::qualified::DuplicateName;
pub use names::replica_index::ReplicaIndex;
pub use names::revision::Revision;
pub use names::secret_name::SecretName;
pub use names::secret_version::SecretVersion;
pub use names::service_name::ServiceName;
pub use names::service_pattern::ServicePattern;
pub use names::service_ref::{NotFound, ServiceIndex, ServiceRef};
pub use names::stack_name::{RepositoryName, StackName};
pub use names::system_group::{InvalidSystemGroup, SystemGroup};
pub use names::system_user::{InvalidSystemUser, SystemUser};
pub use network::acme::{Acme, AcmeChallenge, DnsProvider};
pub use network::cluster_network::{ClusterNetwork, Routing, ServiceDns};
pub use network::demand_report::DemandReport;
pub use network::discovery::{DOMAIN, FixedPorts};
pub use network::egress::{Egress, EgressDestination, EgressRule, InvalidEgressRule};
pub use network::floating_ip::FloatingIp;
pub use network::gateway::{Gateway, GatewayTls};
pub use network::gateway_report::{GatewayReport, RoutedRequests};
pub use network::host::{CLOUD_METADATA_NETWORKS, Host, InvalidHost, is_public};
pub use network::ingress::{Ingress, RouteRejection, RouteSecret, ServiceRoute};
pub use network::mesh::{Allow, DeniedCall, Mesh, MeshTarget, Permission};
pub use network::mesh_config::{Flow, LocalService, MeshAddresses, MeshConfig, MeshReport};
pub use network::port::{InvalidPortRange, Port, PortClaim, PortKind, PortRange, Protocols};
pub use network::proxy_config::{AcmeHost, PendingChallenge, ProxyConfig};
pub use network::publish::Publish;
pub use network::route::{
    Backend, IpRange, IpRules, Page, RateLimit, Route, RouteAction, RouteAuth, Sticky, StreamRoute,
};
pub use observability::log_sink::{HttpEndpoint, LogSink, SinkTarget, SyslogProtocol};
pub use observability::objective::{InvalidPercent, MetricsEndpoint, Objective, Percent};
pub use observability::query::{CanaryCheck, Query, QueryTarget, ViolatedBound};
pub use observability::telemetry::{AlertReceiver, EmailReceiver, Telemetry};
pub use problem::{Problem, ProblemCode};
pub use problems::Problems;
pub use resolved_spec::ResolvedSpec;
pub use runtime::attribute_path::{AttributePath, InvalidAttributePath};
pub use runtime::bridge::{BridgeName, InvalidBridgeName, InvalidMacAddress, MacAddress};
pub use runtime::capability::{Capability, InvalidCapability};
pub use runtime::container::Container;
pub use runtime::container_options::ContainerOptions;
pub use runtime::container_task::ContainerTask;
pub use runtime::image::{Dockerfile, Image, ImageFiles, ImageReference, InvalidImage, StoredImage};
pub use runtime::microvm::{Microvm, VmSettings, Vmm};
pub use runtime::mount::{BindMount, BindUpload, ContainerMount, VolumeMount};
pub use runtime::nix::{Closures, NixFile, NixSource, NixText};
pub use runtime::nixos::{BootSettings, NixosContainer};
pub use runtime::package::Package;
pub use runtime::process::ProcessSettings;
pub use runtime::process_limit::{Limit, LimitedResource};
pub use runtime::run::Run;
pub use runtime::store_path::{InvalidStorePath, StorePath};
pub use scheduling::autoscale::{Autoscale, InvalidLevel, Level, LoadTarget};
pub use scheduling::autosize::{Autosize, Bounds, Size};
pub use scheduling::condition::Condition;
pub use scheduling::policy::{Balance, Policy, RebalanceRule, RiskPolicy, SoftReserve, SolverChoice};
pub use scheduling::reserve::Reserve;
pub use scheduling::rules::{Affinity, Layout, Prefer, Rules, Spread};
pub use spec::{SCHEMA_VERSION, Spec, json_schema};
pub use suggest::nearest;
pub use units::amount::Amount;
pub use units::nanos::Nanos;
pub use units::quantity::{Bytes, Cpu, InvalidQuantity, Millis};
pub use units::timestamp::Timestamp;
pub use workload::backup::{BackupPolicy, Dump, DumpFormat, Retention};
pub use workload::backup_target::BackupTarget;
pub use workload::config_file::{ConfigFile, FileContent, FileMode, InvalidMode, Reload, ReloadSignal};
pub use workload::dependency::Dependency;
pub use workload::http_check::{CheckTls, HttpCheck, HttpMethod, InvalidStatus, StatusRange};
pub use workload::job::Job;
pub use workload::memory_limit::MemoryLimit;
pub use workload::probe::{Health, Probe};
pub use workload::restart_policy::RestartPolicy;
pub use workload::schedule::{CalendarFields, InvalidSchedule, ParsedSchedule, Schedule};
pub use workload::secret_variable::{SecretVariable, ValuePart};
pub use workload::service::Service;
pub use workload::standby::StandbyPolicy;
pub use workload::stop::{Stop, StopSignal, StopTarget};
pub use workload::store::{Lineage, Membership, Store};
pub use workload::unit::Unit;
pub use workload::update::{Share, Strategy, Update, Wait};
pub use workload::variables::{
    InvalidReference, Piece, ReplicaContext, credential_name, expand, expand_all, file_variable, is_env_name,
    is_shell_name, pieces, port_variable, references, replica_variables,
};
pub use workload::volume::{NamedVolume, Volume, VolumeSource};
pub use workload::volume_key::volume_key;

/// The name of the secret that the SSH host key of the git endpoints is derived from. No spec may name it.
pub const GIT_HOST_KEY: &str = "icefield-git-host-key";

/// The secret with the OAuth client secret for single sign-on.
pub const SSO_CLIENT_SECRET: &str = "icefield-sso-client-secret";

/// Returns true if the secret with this name and no namespace belongs to the servers. No declaration can use it.
pub fn is_reserved_secret(name: &SecretName) -> bool {
    *name == GIT_HOST_KEY || *name == SSO_CLIENT_SECRET || name.as_str().starts_with(Acme::SECRET)
}
