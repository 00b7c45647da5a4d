//! A schedule as the configuration of switches: the YANG modules `ieee802-dot1q-bridge` and `ieee802-dot1q-sched-bridge` of
//! IEEE 802.1Qcw, in JSON (RFC 7951).

use serde_json::{Value, json};

use crate::topology::{SECOND, gcd};
use crate::{PortSchedule, Schedule, ScheduledFlow, Switch};

impl Schedule {
    /// Returns the gate lists and the VLANs of a switch, to be merged into its configuration.
    pub fn yang(&self, switch: &Switch) -> Value {
        let interfaces: Vec<Value> =
            self.ports.iter().filter(|port| port.from.owner == switch.name).map(interface).collect();
        let vlans: Vec<Value> = self.flows.iter().filter_map(|flow| registration(switch, flow)).collect();
        let component = json!({
            "name": switch.name,
            "type": "ieee802-dot1q-bridge:c-vlan-component",
            "filtering-database": { "vlan-registration-entry": vlans },
        });
        json!({
            "ietf-interfaces:interfaces": { "interface": interfaces },
            "ieee802-dot1q-bridge:bridges": { "bridge": [{ "name": switch.name, "component": [component] }] },
        })
    }
}

fn interface(port: &PortSchedule) -> Value {
    // With eight traffic classes, the priorities from 2 to 7 have the class of their own number.
    let scheduled = port.gates.iter().filter_map(|gate| gate.priority).fold(0_u8, |all, priority| all | 1 << priority);
    let entries = port.gates.iter().enumerate().map(|(index, gate)| {
        json!({
            "index": index,
            "operation-name": "ieee802-dot1q-sched:set-gate-states",
            "gate-states-value": gate.priority.map_or(!scheduled, |priority| 1 << priority),
            "time-interval-value": gate.length.get(),
        })
    });
    let common = gcd(port.cycle.get(), SECOND);
    let table = json!({
        "gate-enabled": true,
        "admin-gate-states": u8::MAX,
        "admin-control-list": { "gate-control-entry": entries.collect::<Vec<_>>() },
        "admin-cycle-time": { "numerator": port.cycle.get() / common, "denominator": SECOND / common },
        "admin-base-time": { "seconds": "0", "nanoseconds": 0 },
        "config-change": true,
    });
    json!({
        "name": port.from.port,
        "type": "iana-if-type:ethernetCsmacd",
        "ieee802-dot1q-bridge:bridge-port": { "ieee802-dot1q-sched-bridge:gate-parameter-table": table },
    })
}

/// Returns the VLAN of a flow with its two ports; `None` if the flow does not pass the switch.
fn registration(switch: &Switch, flow: &ScheduledFlow) -> Option<Value> {
    let ports = flow.hops.iter().flat_map(|hop| [&hop.from, &hop.to]).filter(|port| port.owner == switch.name);
    let members = ports.filter_map(|port| {
        let number = switch.ports.iter().position(|name| *name == port.port)? + 1;
        let member = json!({ "registrar-admin-control": "fixed-new-ignored", "vlan-transmitted": "tagged" });
        Some(json!({ "port-ref": number, "static-vlan-registration-entries": member }))
    });
    let members: Vec<Value> = members.collect();
    (!members.is_empty())
        .then(|| json!({ "database-id": flow.vlan, "vids": flow.vlan.to_string(), "entry-type": "static", "port-map": members }))
}
