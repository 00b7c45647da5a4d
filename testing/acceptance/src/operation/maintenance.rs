//! The tasks of an operator, by docs/operations.md and docs/install.md.

use std::fs;

use serde_json::Value;

use super::{Disruption, Expected, Victim};
use crate::fleet::{Fleet, PROGRAM};
use crate::status::Status;
use crate::{Machine, Scenario, Shell, wait_for};

pub(super) fn rotate_ca(fleet: &Fleet) -> Expected {
    fleet.operator().run("icefield auth ca rotate --spread 1s");
    wait_for("the old CA to be gone", || {
        let status: Value = fleet.operator().query("auth ca status")?;
        let is_done = status["phase"].is_null() && status["authorities"].as_array().unwrap().len() == 1;
        if is_done { Ok(()) } else { Err(status.to_string()) }
    });
    Disruption::None.with_event("trust", "CA")
}

pub(super) fn upgrade(fleet: &Fleet) -> Expected {
    // Appending a byte makes it a different binary.
    fleet.operator().run(&format!("echo >> {PROGRAM}; icefield cluster upgrade --yes --healthy-for 2s"));
    super::next_release::check_running(fleet, PROGRAM);
    Disruption::None.with_event("leader", "server ")
}

pub(super) fn restore_drill(fleet: &Fleet) -> Expected {
    let spare = Machine::new(&fleet.network, "spare");
    spare.set_plugged(false);
    let shell = spare.shell();
    back_up(fleet);
    copy_backup(fleet, shell);
    fs::copy(fleet.operator().host_path(PROGRAM), shell.host_path(PROGRAM)).unwrap();
    let address = format!("{}:7700", spare.address());
    let server = format!("--name spare --listen {address} --data /root/restored");
    shell.run(&format!(
        "icefield cluster restore backup --key recovery.key {server}; systemd-run icefield server {server}"
    ));
    let login = format!(
        "icefield auth token recover --server https://{address} --data restored | icefield login https://{address}"
    );
    wait_for("the restored server", || shell.try_run(&login));

    let revisions = |status: Status| -> Vec<_> {
        status.services.into_iter().map(|service| (service.name, service.revision)).collect()
    };
    assert_eq!(revisions(shell.query("status").unwrap()), revisions(fleet.status()));
    Disruption::None.without_event()
}

pub(super) fn restore(scenario: &mut Scenario) -> Expected {
    let Scenario { fleet, app, .. } = scenario;
    let operator = fleet.operator();
    app.push_release(fleet);
    let remote = format!("ssh://git@{}:7722/shop", fleet.addresses()[0]);
    let git = |arguments: &str| operator.try_run(&format!("git -C shop -c remote.icefield.url={remote} {arguments}"));
    operator.run(
        r#"cd shop
        git switch --orphan staging
        echo 'job("idle", run = exec(["true"]))' > icefield.star
        git add --all
        git commit --message Staging
        git switch main"#,
    );
    git("push icefield staging").unwrap();
    git("branch -D staging").unwrap();

    back_up(fleet);
    restore_servers(fleet);
    let refusal = git("push icefield main~:refs/heads/main").expect_err("an outdated clone replaced production");
    assert!(refusal.contains("does not contain the running commit"), "{refusal}");
    app.push_release(fleet);
    app.check_clones(fleet);
    git("push icefield :refs/heads/staging").unwrap();
    assert!(!operator.run("icefield git list").contains("staging"));
    scenario.excuse_cron_job();
    Disruption::None.with_event("rollout", "service shop/web")
}

/// Deletes all data of the servers and their git endpoints, and restores the last backup. The agents keep running.
pub(super) fn restore_servers(fleet: &Fleet) {
    let (first, machine) = fleet.machines.first_key_value().unwrap();
    copy_backup(fleet, machine.shell());
    for machine in fleet.machines.values() {
        machine.shell().run("systemctl stop icefield-server icefield-git; rm -r /var/lib/icefield/server*");
    }
    let address = machine.address();
    machine.shell().run(&format!(
        "icefield cluster restore backup --key recovery.key --name {first} --listen {address}:7700 --data /var/lib/icefield/server
        chown -R icefield-server: /var/lib/icefield/server
        systemctl start icefield-server icefield-git"
    ));
    fleet.status();
    for name in fleet.machines.keys().skip(1) {
        fleet.install_on(name, "--as-server");
    }
}

/// Makes the file `backup` on the laptop. Its key is the `recovery.key` from the installation.
pub(super) fn back_up(fleet: &Fleet) {
    fleet.operator().run("rm -f backup; icefield cluster backup backup");
}

fn copy_backup(fleet: &Fleet, destination: Shell) {
    for file in ["/root/backup", "/root/recovery.key"] {
        fs::copy(fleet.operator().host_path(file), destination.host_path(file)).unwrap();
    }
}

pub(super) fn move_database(fleet: &Fleet, Victim { name, .. }: Victim<'_>) -> Expected {
    let destination = fleet.machines.keys().rfind(|other| *other != name).unwrap();
    fleet.operator().run(&format!("icefield volume move shop/db/0 {destination} --yes"));
    // Otherwise the database could never move back.
    fleet.operator().run(&format!("icefield volume remove shop/db/0 {name} --yes"));
    Disruption::Writes.with_event("placement", "shop/db/0")
}

pub(super) fn drain(fleet: &Fleet, victim: Victim<'_>) -> Expected {
    let name = victim.name;
    fleet.operator().run(&format!("icefield node drain {name} --yes --wait; icefield node uncordon {name}"));
    victim.planned_disruption().with_node_event(victim)
}

pub(super) fn change_address(Scenario { fleet, client, .. }: &mut Scenario, victim: Victim<'_>) -> Expected {
    fleet.machine(victim.name).change_address();
    client.set_gateways(fleet.addresses());
    fleet.install_on(victim.name, "--as-server");
    Disruption::AllRequests.with_node_event(victim)
}

pub(super) fn replace(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    add_machine(&mut scenario.fleet);
    retire(scenario, victim);
    scenario.fleet.machines.remove(victim.name);
    scenario.fleet.apply();
    victim.planned_disruption().with_event("trust", "server ")
}

pub(super) fn reinstall(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    retire(scenario, victim);
    scenario.fleet.machine(victim.name).shell().run(
        "systemctl disable --now icefield-agent icefield-server icefield-git
        findmnt -rno TARGET | grep ^/var/lib/icefield/ | tac | xargs -r umount -l
        rm -r /var/lib/icefield /etc/systemd/system/icefield-*.service /usr/local/bin/icefield*",
    );
    scenario.fleet.install_on(victim.name, "--as-server");
    victim.planned_disruption().with_node_event(victim)
}

pub(super) fn add_machine(fleet: &mut Fleet) {
    let name = fleet.create_machine();
    fleet.install_on(&name, "--as-server");
    fleet.apply();
}

/// Takes a machine out of the site's DNS records and out of the cluster.
fn retire(Scenario { fleet, client, .. }: &Scenario, victim: Victim<'_>) {
    let name = victim.name;
    let machine = &fleet.machines[name];
    client.set_gateways(fleet.addresses().into_iter().filter(|address| *address != machine.address()).collect());
    if victim.has_database {
        move_database(fleet, victim);
    }
    fleet.operator().run(&format!(
        "icefield node drain {name} --wait
        icefield node remove {name}
        icefield cluster member remove {name}"
    ));
    wait_for("the removed server to exit", || machine.shell().try_run("! systemctl is-active icefield-server"));
}
