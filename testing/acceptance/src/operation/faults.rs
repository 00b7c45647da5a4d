//! Faults of machines. Only a destroyed one needs the operator; the others must recover by themselves.

use super::maintenance::{add_machine, move_database};
use super::{Disruption, Expected, Victim};
use crate::fleet::Fleet;
use crate::{Machine, Scenario, wait_for};

pub(super) fn kill_server(fleet: &Fleet, victim: Victim<'_>) -> Expected {
    fleet.machines[victim.name].shell().run("systemctl kill --signal KILL icefield-server");
    if victim.is_leader { Disruption::None.with_event("leader", "server ") } else { Disruption::None.without_event() }
}

pub(super) fn kill_node(fleet: &Fleet, victim: Victim<'_>) -> Expected {
    // The replicas are in the agent's cgroup.
    fleet.machines[victim.name].shell().run("echo 1 > /sys/fs/cgroup/system.slice/icefield-agent.service/cgroup.kill");
    Disruption::AllRequests.with_node_event(victim)
}

pub(super) fn suspend_agent(Scenario { fleet, watchdog, .. }: &Scenario, victim: Victim<'_>) -> Expected {
    let shell = fleet.machines[victim.name].shell();
    shell.run("systemctl kill --kill-whom main --signal STOP icefield-agent");
    watchdog.wait_for_alert("node-lost");
    shell.run("systemctl kill --kill-whom main --signal CONT icefield-agent");
    Disruption::None.with_node_event(victim)
}

pub(super) fn lose_quorum(scenario: &mut Scenario, survivor: Victim<'_>) -> Expected {
    let others = || scenario.fleet.machines.iter().filter(|(name, _)| *name != survivor.name);
    others().for_each(|(_, machine)| drop(machine.shell().run("systemctl stop icefield-server")));
    scenario.watchdog.wait_for_alert("quorum-lost");
    // The alert must be resolved even if the server that sent it has been restarted.
    let shell = scenario.fleet.machines[survivor.name].shell();
    wait_for("the alert's record", || shell.try_run("grep quorum-lost /var/lib/icefield/server/alerts-sent-*"));
    shell.run("systemctl restart icefield-server");
    others().for_each(|(_, machine)| drop(machine.shell().run("systemctl start icefield-server")));
    scenario.watchdog.wait_for_no_alerts();
    scenario.excuse_cron_job();
    Disruption::None.without_event()
}

pub(super) fn unplug(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    scenario.fleet.machine(victim.name).set_plugged(false);
    wait_for_failover(scenario, victim);
    scenario.fleet.machine(victim.name).set_plugged(true);
    Disruption::AllRequests.with_node_event(victim)
}

pub(super) fn power_cut(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    if victim.has_database {
        // So that only a new alert can report the outage.
        scenario.watchdog.wait_for_no_alerts();
    }
    scenario.fleet.machine(victim.name).power_off();
    wait_for_failover(scenario, victim);
    if victim.has_database {
        scenario.watchdog.wait_for_outage();
    }
    scenario.fleet.machine(victim.name).power_on();
    Disruption::AllRequests.with_node_event(victim)
}

pub(super) fn blackout(scenario: &mut Scenario) -> Expected {
    // Unpacking a new package would flush the whole disk, and hide what the push itself leaves unflushed.
    scenario.app.push_empty_commit(&scenario.fleet);
    scenario.fleet.machines.values_mut().for_each(Machine::power_off);
    scenario.fleet.home.power_off();
    scenario.fleet.machines.values_mut().for_each(Machine::power_on);
    scenario.fleet.home.power_on();
    scenario.settle();
    scenario.excuse_cron_job();
    scenario.app.check_clones(&scenario.fleet);
    Disruption::AllRequests.with_event("leader", "server ")
}

pub(super) fn fill_disk(fleet: &Fleet, victim: Victim<'_>) -> Expected {
    let shell = fleet.machines[victim.name].shell();
    // ext4 keeps what it has allocated when it runs out of space.
    shell.try_run("fallocate --length 1T ballast").expect_err("the disk is not full");
    let node = format!("node/{}", victim.name);
    fleet.wait_for_status("the full disk to be reported", |status| status.check_condition("disk-pressure", &node));
    shell.run("rm ballast");
    victim.planned_disruption().with_node_event(victim)
}

pub(super) fn stall_disk(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    let fleet = &scenario.fleet;
    let frozen = fleet.machines[victim.name].freeze_disk();
    // A stalled disk does no harm before there is something to write.
    wait_for("a write despite the stalled disk", || fleet.operator().try_run("icefield events add 'a note'"));
    fleet.wait_for_status("another leader", |status| match status.leader.as_deref() {
        Some(leader) if leader != victim.name => Ok(()),
        leader => Err(format!("the leader is {leader:?}")),
    });
    drop(frozen);
    scenario.excuse_cron_job();
    Disruption::AllRequests.with_event("leader", "server ")
}

pub(super) fn destroy(scenario: &mut Scenario, victim: Victim<'_>) -> Expected {
    let name = victim.name;
    if victim.has_database {
        move_database(&scenario.fleet, victim);
    }
    scenario.fleet.machines.remove(name).unwrap().power_off();
    wait_for_failover(scenario, victim);
    scenario.fleet.operator().run(&format!("icefield node remove {name}; icefield cluster member remove {name}"));
    add_machine(&mut scenario.fleet);
    Disruption::AllRequests.with_node_event(victim)
}

/// Waits until the node is lost, and the web servers run without it.
fn wait_for_failover(scenario: &Scenario, victim: Victim<'_>) {
    scenario.fleet.wait_for_status("the failover", |status| {
        status.check_node(victim.name, "lost")?;
        status.service("shop/web")?.check_settled(scenario.app.replicas)?;
        scenario.check_version()
    });
}
