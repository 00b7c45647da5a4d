//! The drop-in for a service of a replica: the settings that depend on the node, and those that leave tasks to the agent.

use std::fmt::Write as _;
use std::path::Path;

use icefield_emit::{cpu_weight, is_plain_path, kill_mode, stop_timeout, unit_argument, unit_assignment};
use icefield_plan::ReplicaId;
use icefield_spec::{Bytes, Cpu, Unit};

use crate::launch::ProgramSpec;

/// The content of a drop-in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DropIn<'a> {
    /// The comment that marks the file as made by Icefield.
    pub(crate) mark: &'a str,
    /// The target that represents the replica.
    pub(crate) target: &'a str,
    pub(crate) program: &'a ProgramSpec,
    pub(crate) unit: &'a Unit,
    /// True if the program has its own user. The shim then applies all restrictions but the task limit.
    pub(crate) has_own_user: bool,
    /// The file with the secret variables.
    pub(crate) secrets: Option<&'a Path>,
    pub(crate) log: &'a Path,
}

impl DropIn<'_> {
    pub(crate) fn text(&self) -> String {
        let Self { mark, target, program, unit, .. } = self;
        let mut out = format!("{mark}\n\n[Unit]\nPartOf={target}\nStartLimitIntervalSec=0\n");
        out.push_str("\n[Service]\nExecStart=\nExecStart=");
        let executable = program.program.to_string_lossy();
        if !is_plain_path(&executable) {
            out.push_str("/usr/bin/env ");
        }
        unit_argument(&mut out, &executable);
        for argument in program.arguments.iter().skip(1) {
            out.push(' ');
            unit_argument(&mut out, argument);
        }
        let _ = writeln!(out, "\nWorkingDirectory={}", path(&program.directory));
        out.push_str(&limits(unit.cpu, unit.memory));
        if self.has_own_user {
            out.push_str("TasksMax=15%\n");
        }
        for (name, value) in &program.environment {
            out.push_str("Environment=");
            unit_assignment(&mut out, name, value);
            out.push('\n');
        }
        if let Some(file) = self.secrets {
            let _ = writeln!(out, "EnvironmentFile={}", path(file));
        }
        let _ = writeln!(out, "StandardOutput=append:{}\nStandardError=inherit\nRestart=no", path(self.log));
        if let Some(stop) = unit.stop {
            let _ = writeln!(out, "KillSignal={}\nKillMode={}", stop.signal.name(), kill_mode(stop));
        }
        let _ = writeln!(out, "TimeoutStopSec={}", stop_timeout(unit.stop_grace));
        out
    }
}

/// Returns the text of the service of a `nix(…)` replica, which its drop-in completes. Nothing of it may come from the closure: a
/// tenant builds that, and systemd runs a unit's commands as root.
pub(crate) fn service(mark: &str, ReplicaId { service, index }: &ReplicaId) -> String {
    format!(
        "{mark}\n\n[Unit]\nDescription=Replica {index} of {service}\nAfter=network-online.target\n\n[Service]\nType=exec\n"
    )
}

/// Returns the lines that limit a service.
pub(crate) fn limits(cpu: Cpu, memory: Bytes) -> String {
    format!("CPUWeight={}\nMemoryMax={}\n", cpu_weight(cpu), memory.get())
}

/// Returns the text of the target that represents a replica.
pub(crate) fn target(mark: &str, ReplicaId { service, index }: &ReplicaId, wants: &str) -> String {
    format!("{mark}\n\n[Unit]\nDescription=Replica {index} of {service}\nDefaultDependencies=no\nWants={wants}\n")
}

fn path(path: &Path) -> String {
    path.to_string_lossy().replace('%', "%%")
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Millis, Run, Stop, StopSignal, StopTarget};

    use super::*;

    #[test]
    fn the_drop_in_has_the_node_specific_settings() {
        let program = ProgramSpec {
            program: "/nix/store/x/bin/web".into(),
            arguments: ["web", "--port=80", "$x"].map(str::to_owned).into(),
            environment: [("PORT_HTTP".into(), "80".into()), ("A".into(), "5 % $x".into())].into(),
            directory: "/data/100%".into(),
        };
        let mut unit = Unit::new(Run::Exec { command: Vec::new() }, Cpu::from_millis(500), Bytes::new(1024));
        unit.stop_grace = Millis::new(2_000);
        let drop_in = DropIn {
            mark: "# ours",
            target: "icefield-web-0-0123456789.target",
            program: &program,
            unit: &unit,
            has_own_user: true,
            secrets: Some(Path::new("/data/secrets")),
            log: Path::new("/data/log"),
        };
        insta::assert_snapshot!(drop_in.text(), @r#"
        # ours

        [Unit]
        PartOf=icefield-web-0-0123456789.target
        StartLimitIntervalSec=0

        [Service]
        ExecStart=
        ExecStart=/nix/store/x/bin/web --port=80 "$$x"
        WorkingDirectory=/data/100%%
        CPUWeight=50
        MemoryMax=1024
        TasksMax=15%
        Environment="A=5 %% $x"
        Environment=PORT_HTTP=80
        EnvironmentFile=/data/secrets
        StandardOutput=append:/data/log
        StandardError=inherit
        Restart=no
        TimeoutStopSec=2s
        "#);
        let stop = Some(Stop { signal: StopSignal::Quit, to: StopTarget::Main });
        let text = DropIn { unit: &Unit { stop, ..unit.clone() }, ..drop_in }.text();
        assert!(text.contains("\nKillSignal=SIGQUIT\nKillMode=mixed\n"), "{text}");
    }
}
