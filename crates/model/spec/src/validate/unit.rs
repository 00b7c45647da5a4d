use std::collections::{BTreeMap, BTreeSet};

use super::Check;
use crate::{
    Bytes, MemoryLimit, Millis, Name, PortClaim, Protocols, RestartPolicy, Run, Unit, is_env_name, is_shell_name,
};

impl<'a> Check<'a> {
    /// Reports port numbers that two ports of the unit take for the same protocol.
    fn fixed_ports(&mut self, path: &str, unit: &Unit) {
        let mut fixed: BTreeMap<u16, Vec<(PortClaim, &Name)>> = BTreeMap::new();
        let ports = unit.host_ports();
        for (name, port) in &ports {
            let Some(claim) = port.fixed_claim() else { continue };
            let at = format!("{path}.ports.{name}");
            if claim.number == 0 {
                self.report(at, "invalid port 0: must be from 1 to 65535");
                continue;
            }
            let taken = fixed.entry(claim.number).or_default();
            if let Some((other, other_name)) = taken.iter().find(|(other, _)| other.clashes(claim)) {
                let message = format!("port {claim} is already used by {:?}", other_name.as_str());
                let help = (claim.protocols == Protocols::Both || other.protocols == Protocols::Both).then(|| {
                    let number = claim.number;
                    format!(
                        "one name is enough for TCP and UDP; for a name each, write \"{number}/tcp\" and \"{number}/udp\""
                    )
                });
                self.report(at, message).help = help;
            }
            // More than two ports of a number clash in any case.
            if taken.len() < 2 {
                taken.push((claim, name));
            }
        }
    }

    /// Checks the plain variables of a unit. `discovery` has the variables for the services that it uses.
    pub(super) fn env(&mut self, path: &str, unit: &Unit, discovery: &BTreeSet<String>) {
        let given: BTreeSet<String> = unit.builtin_variables().into_iter().collect();
        let known = given.union(discovery).cloned().collect();
        for (variable, value) in &unit.env {
            let at = format!("{path}.env.{variable}");
            self.variable_name(&at, variable, unit);
            if variable.starts_with("ICEFIELD_") || given.contains(variable) {
                self.invalid_key(&at, format!("{variable} is reserved by Icefield"));
            }
            self.text(&at, value, &known, unit);
        }
        for (variable, value) in &unit.secret_env {
            for text in value.texts() {
                self.text(&format!("{path}.secret_env.{variable}"), text, &known, unit);
            }
        }
    }

    pub(super) fn variable_name(&mut self, at: &str, variable: &str, unit: &Unit) {
        if !is_env_name(variable) {
            self.invalid_key(at, format!("invalid variable name {variable:?}"));
        } else if matches!(unit.run, Run::Nixos(_) | Run::Microvm(_)) && !is_shell_name(variable) {
            self.invalid_key(at, format!("invalid variable name {variable:?}: the guest's systemd would ignore it"))
                .help = Some("use letters, digits and '_'".into());
        }
    }

    fn memory_limit(&mut self, path: &str, unit: &Unit) {
        let Some(limit) = unit.memory_limit else { return };
        let at = format!("{path}.memory_limit");
        let request = unit.auto_memory().map_or(unit.memory, |bounds| bounds.max);
        if limit < MemoryLimit::AtMost(request) {
            self.report(at, format!("the limit of {limit} is below the memory request of up to {request}")).help =
                Some("raise memory_limit, or lower memory".into());
        } else if unit.run.vm().is_some() && unit.is_burstable() {
            self.report(at, "a VM has a fixed amount of memory").help = Some("remove memory_limit".into());
        }
    }

    pub(super) fn unit(&mut self, path: &str, unit: &'a Unit) {
        self.run(path, unit);
        self.process(path, unit);
        if unit.memory == Bytes::default() {
            self.report(format!("{path}.memory"), "memory must be greater than 0");
        } else {
            self.check_min_memory(&format!("{path}.memory"), unit.memory, "too little to run a process");
        }
        self.memory_limit(path, unit);
        self.check_resource_requests(&format!("{path}.resources"), &unit.resources);
        self.volumes(path, unit);
        self.fixed_ports(path, unit);
        let given: BTreeSet<String> = unit.builtin_variables().into_iter().collect();
        let discovery = self.discovery_variables(unit);
        self.env(path, unit, &discovery);
        for variable in discovery.intersection(&given) {
            let message = format!("${variable} is defined both by the service and by a service in uses");
            self.report(format!("{path}.uses"), message).help = Some("rename one of them".into());
        }
        self.variable_collisions(path, unit);
        self.secret_env(path, unit);
        self.files(path, unit, &discovery);
        for used in &unit.uses {
            self.find_or_report(&format!("{path}.uses"), used);
        }
        for port in unit.public.iter().filter(|port| !unit.ports.contains_key(*port)) {
            let help = self.suggestion(port.as_str(), unit.ports.keys().map(|name| name.as_str()));
            self.unknown_port(format!("{path}.public"), port).help = help;
        }
        for health in unit.health.iter().chain(&unit.route_check) {
            self.health(&format!("{path}.health"), unit, health);
        }
        if let Some(active) = &unit.active {
            self.health(&format!("{path}.active"), unit, active);
        }
        if let Some(liveness) = &unit.liveness {
            self.health(&format!("{path}.liveness"), unit, liveness);
        }
        if unit.restart.backoff > unit.restart.max_backoff {
            let RestartPolicy { backoff, max_backoff, .. } = unit.restart;
            let message = format!("backoff ({backoff}) is longer than max_backoff ({max_backoff})");
            self.report(format!("{path}.restart"), message);
        }
        if unit.restart.max_backoff > RestartPolicy::MAX_BACKOFF {
            let RestartPolicy { max_backoff, .. } = unit.restart;
            let message = format!("max_backoff ({max_backoff}) is longer than {}", RestartPolicy::MAX_BACKOFF);
            self.report(format!("{path}.restart"), message);
        }
        if unit.stop_grace > Millis::new(3_600_000) {
            self.report(format!("{path}.stop_grace"), "the time to stop must be at most 1h");
        }
    }
}
