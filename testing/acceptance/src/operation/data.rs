//! Operator errors and faults that could start the database on stale or empty data; see docs/volumes.md.

use super::maintenance::{back_up, restore_servers};
use super::{Disruption, Expected, Victim};
use crate::Scenario;

const VOLUMES: &str = "/var/lib/icefield/agent/volumes";

pub(super) fn restore_after_move(scenario: &mut Scenario, Victim { name, .. }: Victim<'_>) -> Expected {
    let fleet = &scenario.fleet;
    back_up(fleet);
    let destination = fleet.machines.keys().rfind(|other| *other != name).unwrap();
    fleet.operator().run(&format!("icefield volume move shop/db/0 {destination} --yes"));
    scenario.settle();
    let postgres = || fleet.machines[destination].shell().run(&format!("head -1 {VOLUMES}/*/data/postmaster.pid"));
    let before = postgres();

    restore_servers(fleet);
    let remedy = format!("icefield volume use shop/db/0 {destination}");
    fleet.wait_for_status("the conflict", |status| status.check_condition("volume-conflict", &remedy));
    assert_eq!(postgres(), before, "the restore has restarted the database");
    fleet.operator().try_run("icefield volume resume --yes").expect_err("a conflict was ignored");
    fleet.operator().run(&remedy);
    // The file had neither packages nor git objects, so backups are incomplete until the next push.
    fleet.wait_for_status("an incomplete backup", |status| status.check_condition("backup-failed", "no server had"));
    scenario.app.push_release(fleet);
    fleet.operator().run("icefield cluster backup");
    scenario.settle();
    fleet.operator().run(&format!("icefield volume remove shop/db/0 {name} --yes"));
    scenario.excuse_cron_job();
    Disruption::Writes.with_event("placement", "shop/db/0")
}

pub(super) fn rename_volume(Scenario { app, fleet, .. }: &mut Scenario) -> Expected {
    let rename =
        r#"sed -i 's/"data": volume/"pgdata": volume/' icefield.star; sed -i s/VOLUME_DATA/VOLUME_PGDATA/g db.sh"#;
    app.push_broken_release(fleet, rename, "icefield volume detach shop/db data");
    Disruption::None.without_event()
}

pub(super) fn undeclare_node(Scenario { fleet, .. }: &Scenario, victim: Victim<'_>) -> Expected {
    let name = victim.name;
    fleet.operator().run(&format!("sed -i \"/node('{name}'/d\" icefield.star"));
    fleet.operator().try_run("icefield apply --yes").expect_err("--yes has stopped the database");
    fleet.operator().run("icefield apply --yes --allow-unplaced --no-wait");
    let cause = format!("is waiting for its data on {name}, which is not declared");
    fleet.wait_for_status("the database to wait", |status| status.check_condition("volume-unavailable", &cause));
    fleet.apply();
    Disruption::AllRequests.with_event("placement", "shop/db/0")
}

pub(super) fn hide_volumes(Scenario { fleet, watchdog, .. }: &Scenario, victim: Victim<'_>) -> Expected {
    watchdog.wait_for_no_alerts();
    let shell = fleet.machines[victim.name].shell();
    shell.run(&format!("mv {VOLUMES} hidden; echo 1 > /sys/fs/cgroup/system.slice/icefield-agent.service/cgroup.kill"));
    fleet.wait_for_status("the database to wait", |status| status.check_condition("volume-unavailable", "is missing"));
    watchdog.wait_for_alert("volume-unavailable");
    shell.run(&format!("mv -T hidden {VOLUMES}"));
    Disruption::AllRequests.with_node_event(victim)
}
