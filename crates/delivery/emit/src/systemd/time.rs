//! The units that keep a node's time, and those that set up its flows. Paths are below `/etc`.

use std::fmt::Write as _;

use icefield_spec::{Name, TimeSync};
use icefield_tsn::NodeSetup;

use crate::File;
use crate::time::{WAIT_FOR_SYNC, chrony_config, daemons};

/// The place of chrony's configuration. AppArmor lets chrony read only this directory.
const CONFIG: &str = "chrony/icefield.conf";
const FLOWS: &str = "icefield-flows.service";
const RESTARTS: &str = "Restart=always\nRestartSec=2s\n";

fn mark(cluster: &Name) -> String {
    format!("# Made by Icefield from the cluster \"{cluster}\"; edits are lost.\n")
}

/// Returns the unit `icefield-<name>.service` with the lines of its two sections.
fn unit(cluster: &Name, name: &str, unit: &str, service: &str) -> File {
    let text =
        format!("{}[Unit]\n{unit}\n[Service]\n{service}\n[Install]\nWantedBy=multi-user.target\n", mark(cluster));
    File::new(format!("systemd/system/icefield-{name}.service"), text)
}

/// Returns the configuration of chrony and the units that keep the time on any Linux, by their paths below `/etc`.
pub fn time_files(cluster: &Name, time: &TimeSync) -> Vec<File> {
    let config = format!("{}{}driftfile /var/lib/chrony/icefield.drift\nrtcsync\n", mark(cluster), chrony_config(time));
    // With an order, a boot that wants both stops the other one first.
    let others = "chrony.service chronyd.service ntp.service ntpsec.service systemd-timesyncd.service";
    let mut files = vec![
        File::new(CONFIG, config),
        unit(
            cluster,
            "chrony",
            &format!("Description=Time synchronisation\nConflicts={others}\nAfter=network.target {others}\n"),
            &format!("ExecStart=chronyd -n -f /etc/{CONFIG}\n{RESTARTS}"),
        ),
    ];
    for daemon in daemons(time) {
        let mut head = format!("Description={}\nAfter=icefield-chrony.service\n", daemon.description);
        if daemon.program == "gpsd" {
            head.push_str("Conflicts=gpsd.service gpsd.socket\n# Without gpsd, the agent reads the receiver.\n");
            for directory in ["/usr/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin"] {
                let _ = writeln!(head, "ConditionPathExists=|{directory}/gpsd");
            }
        }
        let wait = if daemon.serves { format!("ExecStartPre=chronyc {WAIT_FOR_SYNC}\n") } else { String::new() };
        let service = format!("{wait}ExecStart={} {}\n{RESTARTS}", daemon.program, daemon.arguments);
        files.push(unit(cluster, daemon.program, &head, &service));
    }
    files
}

pub(super) fn flows(cluster: &Name, setup: &NodeSetup) -> Vec<File> {
    let mut service = String::from("Type=oneshot\nRemainAfterExit=yes\nRestart=on-failure\nRestartSec=2s\n");
    for (key, commands) in
        [("ExecStartPre=-", &setup.stop), ("ExecStart=", &setup.start), ("ExecStopPost=-", &setup.stop)]
    {
        for command in commands {
            let _ = writeln!(service, "{key}{command}");
        }
    }
    let watchers = setup.watchers.iter().map(|(device, script)| {
        let head =
            format!("Description=Restart of the gates of {device} with its link\nAfter={FLOWS}\nPartOf={FLOWS}\n");
        unit(cluster, &format!("gates-{device}"), &head, &format!("ExecStart=/bin/sh -c '{script}'\n{RESTARTS}"))
    });
    let head = "Description=Gates and VLANs of time-sensitive flows\nAfter=network.target\n";
    watchers.chain([unit(cluster, "flows", head, &service)]).collect()
}
