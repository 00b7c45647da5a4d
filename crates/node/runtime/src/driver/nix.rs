use super::exec::program;
use super::{Driver, DriverHost, DriverOrder, Launch, built_closure};
use crate::NotStarted;
use crate::launch::ProgramOrder;

/// Runs programs that Nix has built, from their closures.
pub(super) struct NixDriver;

impl Driver for NixDriver {
    fn name(&self) -> &'static str {
        "nix"
    }

    fn is_available(&self, host: &DriverHost) -> bool {
        host.has_nix()
    }

    fn order(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverOrder, NotStarted> {
        let closure = host.nix.physical(built_closure(launch.unit, launch.system)?.as_str());
        let found = program(host, launch, Some(format!("{closure}/bin")), closure.into())?;
        Ok(ProgramOrder { folder: launch.home.work(), ..found }.into())
    }
}
