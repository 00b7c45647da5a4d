use super::exec::program;
use super::{Driver, DriverHost, DriverSpec, Launch, built_closure};
use crate::StartError;

/// Runs programs that come with their own files. They start in the directory with these files, which is read-only.
pub(super) struct PackageDriver;

impl Driver for PackageDriver {
    fn name(&self) -> &'static str {
        "package"
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        let directory = host.dirs.packages().path(built_closure(launch.unit, launch.system)?.base_name());
        let path = format!("{0}/bin:{0}", directory.display());
        program(host, launch, Some(path), directory).map(DriverSpec::from)
    }
}
