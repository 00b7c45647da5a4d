//! The launch spec that the agent hands to a shim, the records that come back, and the steps from a root process to the program.

mod background;
mod copy;
mod environment_file;
mod exec;
mod exec_context;
mod exec_error;
mod exit_status;
mod mount_namespace;
mod privileges;
mod spec;
mod too_long;

pub(crate) use copy::{pack, unpack};
pub(crate) use environment_file::render_env_file;
pub use exec::{Overrides, Task, read_spec};
pub(crate) use exec::{
    SecretValues, die_with_parent, enter_replica, exec_program, join_cgroups, join_monitor_cgroups, run_task,
    take_secret_variables, variables,
};
pub use exec_context::ExecContext;
pub(crate) use exec_context::check_limit;
pub use exec_error::ExecError;
pub(crate) use exit_status::{EXIT_EXEC_FAILED, EXIT_INTERNAL_ERROR, fail};
pub use icefield_plan::Incarnation;
pub use mount_namespace::renew_private_tmp;
pub use spec::{
    DEFERRED_ENV_PREFIX, ExitRecord, LaunchSpec, Mount, Outcome, ProcessRecord, ProgramSpec, SandboxSpec,
    SecretVariables, StopRequest,
};
