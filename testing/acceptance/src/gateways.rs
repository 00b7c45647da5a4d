use std::fs;
use std::net::IpAddr;

use icefield_lab::require;

use crate::{Machine, Network, Shell, wait_for};

/// Three installed machines, `m0` to `m2`, with a gateway on each, and their operator's laptop. `m0` is the only server.
pub struct GatewayFleet {
    /// The operator's machine, which is also the client.
    pub laptop: Machine,
    /// The nodes, by the number in their names.
    pub machines: [Machine; 3],
}

impl GatewayFleet {
    /// A free address on the machines' network.
    pub const ADDRESS: &str = "10.213.200.10";

    /// Installs the machines with the `icefield` that `copy_program` puts on the laptop.
    pub fn install(copy_program: impl FnOnce(&Machine)) -> Self {
        require::programs(&["curl"]);
        let network = Network::new();
        let laptop = Machine::workstation(&network, "laptop");
        copy_program(&laptop);
        let machines = ["m0", "m1", "m2"].map(|name| Machine::new(&network, name));
        for (machine, role) in machines.iter().zip(["--new-cluster", "", ""]) {
            laptop.shell().run(&format!("icefield install --on ssh://root@{} {role} --yes", machine.address()));
        }
        Self { laptop, machines }
    }

    /// Applies the gateway, with this Starlark expression as its `floating_ip`.
    pub fn apply(&self, floating_ip: &str) {
        let file = format!(
            "cluster('edge')\nnode('m0')\nnode('m1')\nnode('m2')\n\
             gateway('public', routes = [route('/*', to = page('hello', status = 200))], floating_ip = {floating_ip})\n"
        );
        fs::write(self.laptop.shell().host_path("/root/icefield.star"), file).unwrap();
        self.laptop.shell().run("icefield apply --yes");
    }

    /// Returns the machines that have power, and whose kernel has `address`.
    pub fn holders(&self, address: &str) -> Vec<usize> {
        let has_it = |shell: Shell| !shell.run(&format!("ip -oneline address show to {address}")).is_empty();
        (0..self.machines.len()).filter(|index| self.machines[*index].try_shell().is_some_and(has_it)).collect()
    }

    /// Waits until exactly one machine has `address`, other than `except`, and the gateway responds there. Returns that machine.
    #[track_caller]
    pub fn wait_for_holder(&self, address: &str, except: Option<usize>) -> usize {
        let socket = std::net::SocketAddr::new(address.parse::<IpAddr>().unwrap(), 80);
        wait_for("one holder that responds", || match self.holders(address)[..] {
            [holder] if Some(holder) != except => {
                self.laptop.shell().try_run(&format!("curl -sS --max-time 2 'http://{socket}/' | grep hello"))?;
                Ok(holder)
            }
            ref holders => Err(format!("the holders are {holders:?}")),
        })
    }

    /// Waits until keepalived runs on all machines.
    pub fn wait_for_backups(&self) {
        for machine in &self.machines {
            wait_for("keepalived", || machine.shell().try_run("pgrep -x keepalived"));
        }
    }
}

impl Drop for GatewayFleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for shell in self.machines.iter().filter_map(Machine::try_shell) {
                let (Ok(log) | Err(log)) = shell.try_run("journalctl --unit icefield-agent --lines 30");
                eprintln!("{log}");
            }
        }
    }
}
