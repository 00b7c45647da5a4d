use icefield_spec::{Port, ProxyConfig};

use super::{Driver, DriverHost, DriverSpec, Launch};
use crate::StartError;
use crate::launch::ProgramSpec;

/// Runs the proxy that is built into the agent's executable.
pub(super) enum ProxyDriver {
    Gateway,
    Mesh,
}

impl Driver for ProxyDriver {
    fn name(&self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Mesh => "mesh",
        }
    }

    fn build_spec(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverSpec, StartError> {
        let (config, endpoints) = match self {
            Self::Gateway => (launch.files.join(ProxyConfig::FILE), launch.endpoints.to_owned()),
            Self::Mesh => (host.dirs.mesh().join(ProxyConfig::FILE), host.dirs.mesh_endpoints()),
        };
        let address = launch.variables.get("ICEFIELD_ADDRESS").cloned().unwrap_or_default();
        let mut arguments = vec!["icefield".into(), "proxy".into()];
        arguments.extend([config, endpoints].map(|path| path.to_string_lossy().into_owned()));
        arguments.push(address);
        for (name, number) in &launch.incarnation.ports {
            let protocol = if matches!(launch.unit.ports.get(name), Some(Port::Udp(_))) { "udp" } else { "tcp" };
            arguments.push(format!("{name}={number}/{protocol}"));
        }
        if matches!(self, Self::Gateway) {
            arguments.push(format!("--memory={}", launch.unit.memory.get()));
        }
        // The shim that starts it is the same executable. The service's user may have no access to its real path.
        let program = "/proc/self/exe".into();
        let environment = host.environment(launch.variables);
        Ok(ProgramSpec { program, arguments, environment, directory: launch.dirs.work() }.into())
    }
}
