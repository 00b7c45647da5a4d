//! The functions that Icefield adds to Starlark, one file for each topic. Each entry contains its documentation
//! and its code.

pub(crate) mod auto;
mod backup;
mod backup_target;
mod base;
mod cloud;
mod cluster;
mod condition;
mod container;
mod container_options;
mod file;
mod floating_ip;
mod gateway;
mod health;
mod job;
mod kubernetes;
mod log_sink;
mod machine;
pub(crate) mod mesh;
mod microvm;
mod module;
mod mount;
pub(crate) mod namespace;
mod network;
pub(crate) mod objective;
mod package;
mod placement;
mod port;
mod process;
pub(crate) mod promql;
mod push;
mod resource;
mod restart;
pub(crate) mod route;
mod rule;
mod run;
pub(crate) mod secret;
mod service;
mod steering;
mod task;
mod telemetry;
mod terraform;
mod time;
mod tsn;
mod unit;
mod update;
mod var;
mod volume;

use starlark::values::Value;

pub(crate) use self::service::SERVICE;
use crate::call::Call;
use crate::component::Component;
use crate::docs::FunctionDoc;

/// A builtin function.
pub(crate) struct Function {
    pub(crate) doc: FunctionDoc,
    pub(crate) call: for<'c, 'v> fn(&mut Call<'c, 'v>) -> Outcome<'v>,
}

/// The result of a call.
pub(crate) enum Outcome<'v> {
    Nothing,
    Component(Component),
    Text(String),
    Integer(i64),
    Float(f64),
    Flag(bool),
    /// One of the call's own arguments.
    Given(Value<'v>),
    /// A Terraform reference, whose value is only known after apply.
    Reference(icefield_infra::Reference),
    /// No valid value. The reason has been reported.
    Invalid,
}

impl Outcome<'_> {
    /// Returns the component, or [`Self::Invalid`] if there is none.
    fn component(component: Option<Component>) -> Self {
        component.map_or(Self::Invalid, Self::Component)
    }
}

impl Function {
    /// Returns the function's index in [`FUNCTIONS`].
    pub(crate) fn number(&'static self) -> usize {
        FUNCTIONS.iter().position(|function| std::ptr::eq(*function, self)).unwrap_or_default()
    }
}

/// All functions, in an order that suits newcomers.
pub(crate) static FUNCTIONS: &[&Function] = &[
    &cluster::CLUSTER,
    &machine::NODE,
    &machine::POOL,
    &service::SERVICE,
    &auto::AUTO,
    &job::JOB,
    &job::CRON,
    &run::EXEC,
    &package::DIRECTORY,
    &package::FETCH,
    &run::NIX,
    &run::NIXOS,
    &container::CONTAINER,
    &task::TASK,
    &container::DOCKERFILE,
    &container::ARCHIVE,
    &mount::MOUNT,
    &mount::BIND,
    &mount::SCRATCH,
    &container::NODE_PATH,
    &microvm::MICROVM,
    &port::DYNAMIC,
    &port::FIXED,
    &volume::VOLUME,
    &volume::NFS,
    &volume::RBD,
    &volume::STORE,
    &volume::STANDBY,
    &backup::BACKUP,
    &backup::RETENTION,
    &backup::DUMP,
    &backup_target::S3_TARGET,
    &backup_target::SFTP_TARGET,
    &backup_target::DIRECTORY_TARGET,
    &backup_target::NODE_TARGET,
    &secret::SECRET,
    &secret::FORMAT_SECRET,
    &file::FILE,
    &file::TEMPLATE,
    &file::TEXT_FILE,
    &file::SIGNAL,
    &restart::RESTART,
    &process::PROCESS,
    &health::HTTP,
    &health::GRPC,
    &health::TCP,
    &health::COMMAND,
    &condition::EXISTS,
    &condition::ABSENT,
    &condition::NOT_IN,
    &condition::AT_LEAST,
    &condition::AT_MOST,
    &condition::BETWEEN,
    &rule::PREFER,
    &rule::SPREAD,
    &rule::NEAR,
    &update::ROLLING,
    &update::CANARY,
    &update::BLUE_GREEN,
    &gateway::GATEWAY,
    &route::ROUTE,
    &gateway::ACME,
    &gateway::DNS,
    &floating_ip::FLOATING_IP,
    &route::REDIRECT,
    &route::PAGE,
    &route::BASIC_AUTH,
    &route::FORWARD_AUTH,
    &network::NETWORK,
    &mesh::MESH,
    &mesh::ALLOW,
    &log_sink::LOG_SINK,
    &log_sink::LOKI,
    &log_sink::OTLP,
    &log_sink::SYSLOG,
    &objective::SLO,
    &telemetry::TELEMETRY,
    &telemetry::PROMETHEUS,
    &promql::PROMQL,
    &telemetry::WEBHOOK,
    &telemetry::EMAIL,
    &namespace::NAMESPACE,
    &push::PUSH,
    &placement::PLACEMENT,
    &placement::BALANCE,
    &base::BASE,
    &time::NTP,
    &time::PTP,
    &time::GPS,
    &module::NIX_FILE,
    &module::NIX_TEXT,
    &tsn::FLOW,
    &tsn::LINK,
    &tsn::SWITCH,
    &tsn::DEVICE,
    &tsn::TSN,
    &cloud::HETZNER,
    &cloud::AWS,
    &cloud::GCP,
    &cloud::AZURE,
    &cloud::PROXMOX,
    &cloud::TERRAFORM_MACHINE,
    &terraform::TERRAFORM,
    &terraform::TERRAFORM_DATA,
    &terraform::TERRAFORM_OUTPUT,
    &terraform::TERRAFORM_BACKEND,
    &terraform::PROVIDER,
    &terraform::EACH_MACHINE,
    &terraform::MACHINES,
    &terraform::PORT_OF,
    &kubernetes::KUBERNETES,
    &kubernetes::CONTROL_PLANE,
    &machine::WSL,
    &var::VAR,
];
