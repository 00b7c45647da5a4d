use super::exec::program;
use super::{Driver, DriverHost, DriverSpec, Launch, built_closure};
use crate::StartError;
use crate::launch::ProgramSpec;

/// Runs programs that Nix has built, from their closures.
pub(super) struct NixDriver;

impl Driver for NixDriver {
    fn name(&self) -> &'static str {
        "nix"
    }

    fn is_available(&self, host: &DriverHost) -> bool {
        host.has_nix()
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        let closure = host.nix.physical_path(built_closure(launch.unit, launch.system)?.as_str());
        let found = program(host, launch, Some(format!("{closure}/bin")), closure.into())?;
        Ok(ProgramSpec { directory: launch.dirs.work(), ..found }.into())
    }
}
