use icefield_spec::{Port, ProxyConfig};

use super::{Driver, DriverHost, DriverOrder, Launch, NotStarted};
use crate::shim::ProgramOrder;

/// Runs the proxy of a gateway, which is a part of the agent's own program.
pub(super) struct GatewayDriver;

impl Driver for GatewayDriver {
    fn name(&self) -> &'static str {
        "gateway"
    }

    fn order(&self, host: &DriverHost, launch: &Launch<'_>) -> Result<DriverOrder, NotStarted> {
        let config = launch.files.join(ProxyConfig::FILE);
        let address = launch.variables.get("ICEFIELD_ADDRESS").cloned().unwrap_or_default();
        let mut arguments = vec!["icefield".into(), "proxy".into()];
        arguments.extend([config.as_path(), launch.endpoints].map(|path| path.to_string_lossy().into_owned()));
        arguments.push(address);
        for (name, number) in &launch.incarnation.ports {
            let protocol = if matches!(launch.unit.ports.get(name), Some(Port::Udp(_))) { "udp" } else { "tcp" };
            arguments.push(format!("{name}={number}/{protocol}"));
        }
        // A shim starts it, which is the same program. The service's user may have no access to the folder that this is in.
        let program = "/proc/self/exe".into();
        let environment = host.environment(launch.variables);
        Ok(ProgramOrder { program, arguments, environment, folder: launch.home.work() }.into())
    }
}
