use super::{Driver, DriverHost, DriverOrder, Launch, NotStarted, built_closure};
use crate::shim::ProgramOrder;

/// Runs a replica of a quantum simulation, which is a part of the agent's own program.
pub(super) struct QuantumDriver;

impl Driver for QuantumDriver {
    fn name(&self) -> &'static str {
        "quantum"
    }

    fn order(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverOrder, NotStarted> {
        let task = host.home.packages().path(built_closure(launch.unit, launch.system)?.base_name());
        let arguments = ["icefield", "quantum", "replica", &task.to_string_lossy()].map(String::from).into();
        // A shim starts it, which is the same program.
        let program = "/proc/self/exe".into();
        let environment = host.environment(launch.variables);
        Ok(ProgramOrder { program, arguments, environment, folder: launch.home.work() }.into())
    }
}
