//! Renders a schedule as iproute2 commands.
//!
//! Each flow gets a VLAN interface at both ends. A filter there gives UDP datagrams a priority from 15 downwards, which the kernel
//! gives no other traffic by itself. That priority selects the flow's queue and its priority code point.

use icefield_spec::Name;

use crate::schedule::TOP_PRIORITY;
use crate::{PortSchedule, Schedule, ScheduledFlow, Shaper};

/// The offset from a flow's priority code point to its kernel priority.
const KERNEL_PRIORITIES: u8 = 8;
/// The lead time with which a frame is handed to a NIC with launch time offload, in nanoseconds.
const OFFLOAD_LEAD: u64 = 300_000;

/// The setup and teardown commands for one node. No argument needs shell quoting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSetup {
    /// The commands that configure the node's interfaces for its flows.
    pub start: Vec<String>,
    /// The teardown commands. Each fails if its target does not exist.
    pub stop: Vec<String>,
    /// For each interface whose gates the kernel runs, a shell script without `$` and quotes that must keep running after the start.
    pub watchers: Vec<(String, String)>,
}

impl Schedule {
    /// Returns the commands for a node; `None` if it has no flows.
    pub fn node_setup(&self, node: &Name) -> Option<NodeSetup> {
        let mut setup = NodeSetup::default();
        for port in self.ports.iter().filter(|port| port.from.owner == *node) {
            let own: Vec<&ScheduledFlow> = self.flows.iter().filter(|flow| flow.hops[0].from == port.from).collect();
            setup.shape(port, &own);
        }
        for flow in &self.flows {
            let first = &flow.hops[0].from;
            let last = &flow.hops[flow.hops.len() - 1].to;
            for (end, port) in [first, last].into_iter().enumerate().filter(|(_, port)| port.owner == *node) {
                setup.add_vlan(flow, &port.port, end);
            }
        }
        (!setup.start.is_empty()).then_some(setup)
    }
}

impl NodeSetup {
    /// Gives the flows of a port the first queues, which on many interfaces are the only ones with launch times.
    fn shape(&mut self, port: &PortSchedule, flows: &[&ScheduledFlow]) {
        let device = &port.from.port;
        let link = &port.link;
        let class = |priority: u8| TOP_PRIORITY - priority;
        let others = flows.iter().map(|flow| class(flow.priority) + 1).max().unwrap_or(0);
        let map: Vec<String> = (0..16_u8).map(|priority| (15 - priority).min(others).to_string()).collect();
        let queues: Vec<String> = (0..=others).map(|queue| format!("1@{queue}")).collect();
        let classes = format!("num_tc {} map {} queues {}", others + 1, map.join(" "), queues.join(" "));
        let qdisc = match link.shaper {
            Shaper::LaunchTime => format!("mqprio {classes} hw 0"),
            Shaper::Gates => {
                let entries = port.gates.iter().map(|gate| {
                    format!(" sched-entry S {:02x} {}", 1 << gate.priority.map_or(others, class), gate.length.get())
                });
                let clock = if link.offload { "flags 0x2" } else { "clockid CLOCK_TAI" };
                format!("taprio {classes} base-time 0{} {clock}", entries.collect::<String>())
            }
        };
        self.start.push(format!("ip link set {device} up"));
        let add = format!("tc qdisc replace dev {device} parent root handle 100 {qdisc}");
        let remove = format!("tc qdisc del dev {device} root");
        if link.shaper == Shaper::Gates && !link.offload {
            // Linux 6.1 stops the gates' timer when the link goes down, and never starts it again.
            let script = format!("ip -o monitor link dev {device} | while read -r _; do {remove}; {add}; done");
            self.watchers.push((device.clone(), script));
        }
        self.start.push(add);
        self.stop.push(remove);
        if let Some((flow, launch)) = flows.iter().find_map(|flow| Some((flow, flow.launch?))) {
            let (delta, offload) =
                if link.offload { (OFFLOAD_LEAD, " offload") } else { (launch.get() - flow.hops[0].opens.get(), "") };
            let parent = class(flow.priority) + 1;
            self.start.push(format!(
                "tc qdisc replace dev {device} parent 100:{parent} etf clockid CLOCK_TAI delta {delta}{offload}"
            ));
        }
    }

    /// Adds the interface of a flow at its sender (`end` 0) or its receiver (1).
    fn add_vlan(&mut self, flow: &ScheduledFlow, device: &str, end: usize) {
        let ScheduledFlow { vlan, priority, .. } = flow;
        let name = format!("flow{vlan}");
        let own = priority + KERNEL_PRIORITIES;
        // A frame that is longer than its window would block its queue forever. IPv4 needs 68 bytes.
        let mtu = (flow.declared.bytes + 28).max(68);
        let up = format!("ip link set {device} up");
        if !self.start.contains(&up) {
            self.start.push(up);
        }
        self.start.extend([
            format!(
                "ip link add link {device} name {name} mtu {mtu} up type vlan id {vlan} egress-qos-map {own}:{priority}"
            ),
            format!("ip address add {}/30 dev {name}", flow.addresses[end]),
        ]);
        if end == 0 {
            self.start.extend([
                format!("tc qdisc add dev {name} clsact"),
                format!("tc filter add dev {name} egress protocol ip u32 match ip protocol 17 0xff action skbedit priority {own:x}"),
            ]);
        }
        self.stop.push(format!("ip link del {name}"));
    }
}
