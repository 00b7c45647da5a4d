//! Generates `bases/<base>.time.nix` and `flows/<node>.nix`.

use std::fmt::Write as _;

use icefield_spec::{Name, TimeSync};
use icefield_tsn::NodeSetup;

use super::header_comment;
use crate::time::{WAIT_FOR_SYNC, chrony_config, daemons, udp_ports};

/// Returns the time synchronization module of a base. No escaping is needed, because the spec allows no character that Nix would interpret.
pub(super) fn time(cluster: &Name, time: &TimeSync) -> String {
    let mut out = header_comment(cluster);
    out.push_str("{ pkgs, ... }:\n{\n  services.chrony.enable = true;\n  services.chrony.servers = [ ];\n");
    out.push_str("  services.chrony.extraConfig = ''\n");
    for line in chrony_config(time).lines() {
        let _ = writeln!(out, "    {line}");
    }
    out.push_str("  '';\n");
    let ports: Vec<String> = udp_ports(time).iter().map(u16::to_string).collect();
    if !ports.is_empty() {
        let _ = writeln!(out, "\n  networking.firewall.allowedUDPPorts = [ {} ];", ports.join(" "));
    }
    for daemon in daemons(time) {
        let program = daemon.program;
        let package = daemon.package;
        if program == "gpsd" {
            out.push_str("\n  # The agent does not read the GPS receiver if gpsd is installed.\n");
            out.push_str("  environment.systemPackages = [ pkgs.gpsd ];\n");
        }
        let _ = write!(
            out,
            "\n  systemd.services.icefield-{program} = {{\n    description = \"{}\";\n    \
             wantedBy = [ \"multi-user.target\" ];\n    after = [ \"chronyd.service\" ];\n    serviceConfig = {{\n",
            daemon.description
        );
        if daemon.serves {
            let _ = writeln!(out, "      ExecStartPre = \"${{pkgs.chrony}}/bin/chronyc {WAIT_FOR_SYNC}\";");
        }
        let _ = writeln!(out, "      ExecStart = \"${{pkgs.{package}}}/bin/{program} {}\";", daemon.arguments);
        out.push_str("      Restart = \"always\";\n      RestartSec = \"2s\";\n    };\n  };\n");
    }
    out.push_str("}\n");
    out
}

/// Returns the module that sets up the flows of a node.
pub(super) fn flows(cluster: &Name, setup: &NodeSetup) -> String {
    let mut out = header_comment(cluster);
    out.push_str(
        "{ pkgs, ... }:\n{\n  systemd.services.icefield-flows = {\n    \
         description = \"Gates and VLANs of time-sensitive flows\";\n    wantedBy = [ \"multi-user.target\" ];\n    \
         after = [ \"network.target\" ];\n    serviceConfig = {\n      Type = \"oneshot\";\n      RemainAfterExit = true;\n      \
         Restart = \"on-failure\";\n      RestartSec = \"2s\";\n",
    );
    for (key, may_fail, commands) in
        [("ExecStartPre", "-", &setup.stop), ("ExecStart", "", &setup.start), ("ExecStopPost", "-", &setup.stop)]
    {
        let _ = writeln!(out, "      {key} = [");
        for command in commands {
            let _ = writeln!(out, "        \"{may_fail}${{pkgs.iproute2}}/bin/{command}\"");
        }
        out.push_str("      ];\n");
    }
    out.push_str("    };\n  };\n");
    for (device, script) in &setup.watchers {
        let _ = write!(
            out,
            r#"
  systemd.services."icefield-gates-{device}" = {{
    description = "Restart of the gates of {device} with its link";
    wantedBy = [ "multi-user.target" ];
    after = [ "icefield-flows.service" ];
    partOf = [ "icefield-flows.service" ];
    path = [ pkgs.iproute2 ];
    script = "{script}";
    serviceConfig.Restart = "always";
    serviceConfig.RestartSec = "2s";
  }};
"#
        );
    }
    out.push_str("}\n");
    out
}
