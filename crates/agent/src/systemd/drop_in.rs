//! The drop-in for a service of a replica: the settings that depend on the node, and those that leave tasks to the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use icefield_emit::{cpu_weight, is_plain_path, kill_mode, stop_timeout, unit_argument, unit_assignment};
use icefield_plan::ReplicaId;
use icefield_spec::{Bytes, Cpu, Millis, Stop};

/// The content of a drop-in.
#[derive(Debug, Clone, Copy)]
pub(super) struct DropIn<'a> {
    /// The comment that marks the file as made by Icefield.
    pub(super) mark: &'a str,
    /// The target that represents the replica.
    pub(super) target: &'a str,
    pub(super) variables: &'a BTreeMap<String, String>,
    /// The settings for its user and that user's privileges, one per line.
    pub(super) user: &'a str,
    /// The file with the secret variables.
    pub(super) secrets: Option<&'a Path>,
    pub(super) log: &'a Path,
    /// The signal that asks it to end, if its unit does not say that.
    pub(super) stop: Option<Stop>,
    pub(super) stop_grace: Millis,
    /// True if the agent restarts it instead of systemd. The agent counts failures, and pauses longer after each one.
    pub(super) restarted_by_agent: bool,
    /// True if it counts as active after its process has finished.
    pub(super) stays_active: bool,
    /// True if it writes its standard output to a socket, for a client.
    pub(super) talks_to_a_socket: bool,
    pub(super) part: Part<'a>,
}

/// The settings that only one kind of service has.
#[derive(Debug, Clone, Copy)]
pub(super) enum Part<'a> {
    /// For `nix(…)`: the only service of the replica.
    Whole { program: &'a Path, arguments: &'a [String], folder: &'a Path, cpu: Cpu, memory: Bytes },
    /// For `nixos(…)`: one of the replica's units.
    Of {
        slice: &'a str,
        /// True if systemd creates its user for as long as it runs.
        dynamic_user: bool,
        /// The files that it sees below `/etc`, each with its real location.
        files: &'a BTreeMap<String, String>,
    },
}

impl DropIn<'_> {
    pub(super) fn text(&self) -> String {
        let mut out = format!("{}\n\n[Unit]\nPartOf={}\n", self.mark, self.target);
        if self.restarted_by_agent {
            out.push_str("StartLimitIntervalSec=0\n");
        }
        out.push_str("\n[Service]\n");
        match self.part {
            Part::Whole { program, arguments, folder, cpu, memory } => {
                out.push_str("ExecStart=\nExecStart=");
                let program = program.to_string_lossy();
                if !is_plain_path(&program) {
                    out.push_str("/usr/bin/env ");
                }
                unit_argument(&mut out, &program);
                for argument in arguments.iter().skip(1) {
                    out.push(' ');
                    unit_argument(&mut out, argument);
                }
                let _ = writeln!(out, "\nWorkingDirectory={}", path(folder));
                out.push_str(&limits(cpu, memory));
            }
            Part::Of { slice, dynamic_user, files } => {
                let _ = writeln!(out, "Slice={slice}");
                if dynamic_user {
                    out.push_str("DynamicUser=yes\n");
                }
                for (file, source) in files {
                    let _ = writeln!(out, "BindReadOnlyPaths={}:{}", escaped(source), escaped(&format!("/etc/{file}")));
                }
            }
        }
        out.push_str(self.user);
        for (name, value) in self.variables {
            out.push_str("Environment=");
            unit_assignment(&mut out, name, value);
            out.push('\n');
        }
        if let Some(file) = self.secrets {
            let _ = writeln!(out, "EnvironmentFile={}", path(file));
        }
        let _ = match self.talks_to_a_socket {
            true => writeln!(out, "StandardError=append:{}", path(self.log)),
            false => writeln!(out, "StandardOutput=append:{}\nStandardError=inherit", path(self.log)),
        };
        if self.restarted_by_agent {
            out.push_str("Restart=no\n");
            if let Part::Of { .. } = self.part {
                // Modules may list exit statuses there, after which systemd would restart it in spite of `Restart=no`.
                out.push_str("RestartForceExitStatus=\n");
            }
        }
        if self.stays_active {
            out.push_str("RemainAfterExit=yes\n");
        }
        if let Some(stop) = self.stop {
            let _ = writeln!(out, "KillSignal={}\nKillMode={}", stop.signal.name(), kill_mode(stop));
        }
        let _ = writeln!(out, "TimeoutStopSec={}", stop_timeout(self.stop_grace));
        out
    }
}

/// Returns the text of the service of a `nix(…)` replica, which its drop-in completes. Nothing of it may come from the closure: a
/// tenant builds that, and systemd runs a unit's commands as root.
pub(super) fn service(mark: &str, ReplicaId { service, index }: &ReplicaId) -> String {
    format!(
        "{mark}\n\n[Unit]\nDescription=Replica {index} of {service}\nAfter=network-online.target\n\n[Service]\nType=exec\n"
    )
}

/// Returns the text of the slice that holds all units of a tree.
pub(super) fn slice(mark: &str, cpu: Cpu, memory: Bytes) -> String {
    format!("{mark}\n\n[Slice]\n{}", limits(cpu, memory))
}

/// Returns the lines that limit a service or a slice.
pub(super) fn limits(cpu: Cpu, memory: Bytes) -> String {
    format!("CPUWeight={}\nMemoryMax={}\n", cpu_weight(cpu), memory.get())
}

/// Returns the text of the target that represents a replica.
pub(super) fn target(mark: &str, what: &str, wants: &BTreeSet<String>) -> String {
    let wants: Vec<&str> = wants.iter().map(String::as_str).collect();
    format!("{mark}\n\n[Unit]\nDescription={what}\nDefaultDependencies=no\nWants={}\n", wants.join(" "))
}

fn path(path: &Path) -> String {
    path.to_string_lossy().replace('%', "%%")
}

fn escaped(path: &str) -> String {
    path.replace('\\', "\\\\").replace(':', "\\:").replace('%', "%%").replace(' ', "\\x20")
}

#[cfg(test)]
mod tests {
    use icefield_spec::{StopSignal, StopTarget};

    use super::*;

    #[test]
    fn what_depends_on_the_node_is_written_out() {
        let variables =
            BTreeMap::from([("PORT_HTTP".to_owned(), "80".to_owned()), ("A".to_owned(), "5 % $x".to_owned())]);
        let arguments = ["web", "--port=80", "$x"].map(str::to_owned);
        let drop_in = DropIn {
            mark: "# ours",
            target: "icefield-web-0-0123456789.target",
            variables: &variables,
            user: "User=7\n",
            secrets: Some(Path::new("/data/secrets")),
            log: Path::new("/data/log"),
            stop: None,
            stop_grace: Millis::new(2_000),
            restarted_by_agent: true,
            stays_active: false,
            talks_to_a_socket: false,
            part: Part::Whole {
                program: Path::new("/nix/store/x/bin/web"),
                arguments: &arguments,
                folder: Path::new("/data/100%"),
                cpu: Cpu::from_millis(500),
                memory: Bytes::new(1024),
            },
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
        User=7
        Environment="A=5 %% $x"
        Environment=PORT_HTTP=80
        EnvironmentFile=/data/secrets
        StandardOutput=append:/data/log
        StandardError=inherit
        Restart=no
        TimeoutStopSec=2s
        "#);
        let stop = Some(Stop { signal: StopSignal::Quit, to: StopTarget::Main });
        let text = DropIn { stop, ..drop_in }.text();
        assert!(text.contains("\nKillSignal=SIGQUIT\nKillMode=mixed\n"), "{text}");
        let files = BTreeMap::from([("web.conf".to_owned(), "/nix/store/y:z".to_owned())]);
        let of = Part::Of { slice: "icefield-web-0-0123456789.slice", dynamic_user: true, files: &files };
        assert!(DropIn { part: of, ..drop_in }.text().contains("\nRestart=no\nRestartForceExitStatus=\n"));
        let text = DropIn { part: of, restarted_by_agent: false, ..drop_in }.text();
        assert!(text.contains("DynamicUser=yes\nBindReadOnlyPaths=/nix/store/y\\:z:/etc/web.conf\n"), "{text}");
        assert!(!text.contains("Kill"), "the unit's own settings hold: {text}");
        assert!(!text.contains("Restart") && !text.contains("ExecStart") && !text.contains("MemoryMax"), "{text}");
    }
}
