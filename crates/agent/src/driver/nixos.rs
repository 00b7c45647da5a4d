use super::{Driver, DriverHost, DriverOrder, Launch, NotStarted, built_closure};
use crate::shim::ProgramOrder;

/// Runs services of NixOS modules. Their units define the program, so this only provides the environment, which other programs such
/// as health checks get.
pub(super) struct NixosDriver;

impl Driver for NixosDriver {
    fn name(&self) -> &'static str {
        "nixos"
    }

    fn is_available(&self, host: &DriverHost) -> bool {
        host.has_nix() && host.has_systemd
    }

    fn order(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverOrder, NotStarted> {
        let program = host.nix.physical(built_closure(launch.unit, launch.system)?.as_str()).into();
        let environment = host.environment(launch.variables);
        Ok(ProgramOrder { program, arguments: Vec::new(), environment, folder: launch.home.work() }.into())
    }
}
