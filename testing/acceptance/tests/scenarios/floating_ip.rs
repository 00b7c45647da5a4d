//! A gateway's floating IP on three installed machines, as in docs/floating-ip.md.

use icefield_acceptance::{GatewayFleet, Machine, wait_for};

const ADDRESS: &str = GatewayFleet::ADDRESS;

fn start() -> (GatewayFleet, usize) {
    let fleet = GatewayFleet::install(Machine::copy_program);
    fleet.apply(&format!("'{ADDRESS}'"));
    fleet.wait_for_backups();
    let holder = fleet.wait_for_holder(ADDRESS, None);
    (fleet, holder)
}

#[track_caller]
fn wait_for_status(fleet: &GatewayFleet, check: impl Fn(&str) -> bool) {
    wait_for("the status", || {
        let status = fleet.laptop.shell().try_run("icefield status")?;
        if check(&status) { Ok(()) } else { Err(status) }
    });
}

/// Waits until the status names `holder`, and has no condition about the address.
#[track_caller]
fn wait_until_healthy(fleet: &GatewayFleet, address: &str, holder: usize) {
    let line = format!("public: floating IP {address} on m{holder}\n");
    wait_for_status(fleet, |status| status.contains(&line) && !status.contains("the floating IP"));
}

mod platforms {
    use super::*;

    const DROP_VRRP: &str = "nft 'table inet partition {
        chain input { type filter hook input priority 0; meta l4proto 112 drop; }
        chain output { type filter hook output priority 0; meta l4proto 112 drop; }
    }'";

    #[track_caller]
    fn wait_until_removed(machine: &Machine) {
        wait_for("the floating IP to be removed", || {
            let list = "ip -oneline address; nft list tables; ps -e -o args";
            let found = machine.shell().run(list);
            let traces = [ADDRESS, "fd00::10", "127.0.112.", "keepalived", "icefield_floating", "shim floating-ip"];
            if traces.iter().any(|trace| found.contains(trace)) { Err(found) } else { Ok(()) }
        });
    }

    #[test]
    fn the_address_survives_a_power_cut_without_servers_and_agents() {
        let (mut fleet, holder) = start();
        wait_until_healthy(&fleet, ADDRESS, holder);
        let connect_to_sshd =
            |host: &str| fleet.laptop.shell().try_run(&format!("timeout 2 bash -c ': < /dev/tcp/{host}/22'"));
        wait_for("sshd", || connect_to_sshd(&fleet.machines[holder].address().to_string()));
        assert!(connect_to_sshd(ADDRESS).is_err(), "only the gateway's ports are open");

        for machine in &fleet.machines {
            machine.shell().run("systemctl stop icefield-agent");
        }
        fleet.machines[0].shell().run("systemctl stop icefield-server");
        fleet.machines[holder].power_off();
        fleet.wait_for_holder(ADDRESS, Some(holder));
    }

    #[test]
    fn the_address_follows_a_healthy_gateway() {
        let (mut fleet, first) = start();
        let shell = fleet.machines[first].shell();
        let keepalived = shell.run("pgrep -x keepalived");
        shell.run("systemctl restart icefield-agent");
        wait_until_healthy(&fleet, ADDRESS, first);
        assert_eq!(shell.run("pgrep -x keepalived"), keepalived);

        // The kernel still accepts connections for a hung proxy.
        shell.run("pkill -STOP -f '^icefield proxy'");
        let second = fleet.wait_for_holder(ADDRESS, Some(first));
        wait_for_status(&fleet, |status| {
            status.contains(&format!("cannot move to m{first}: the gateway does not respond"))
        });
        shell.run("pkill -CONT -f '^icefield proxy'");
        fleet.wait_for_backups();
        wait_until_healthy(&fleet, ADDRESS, second);

        fleet.laptop.shell().run(&format!("icefield node drain m{second} --yes"));
        let mut holder = fleet.wait_for_holder(ADDRESS, Some(second));
        wait_until_removed(&fleet.machines[second]);
        fleet.laptop.shell().run(&format!("icefield node uncordon m{second}"));
        fleet.wait_for_backups();
        wait_until_healthy(&fleet, ADDRESS, holder);

        for kill in ["pkill -KILL -x keepalived", "pkill -KILL -f 'shim floating-i[p]'"] {
            fleet.machines[holder].shell().run(kill);
            holder = fleet.wait_for_holder(ADDRESS, Some(holder));
            fleet.wait_for_backups();
        }

        let shell = fleet.machines[holder].shell();
        shell.run(DROP_VRRP);
        wait_for_status(&fleet, |status| status.contains("has several holders"));
        shell.run("nft delete table inet partition");
        let holder = fleet.wait_for_holder(ADDRESS, None);

        fleet.machines[holder].power_off();
        let last = fleet.wait_for_holder(ADDRESS, Some(holder));
        fleet.machines[holder].power_on();
        fleet.wait_for_backups();
        wait_until_healthy(&fleet, ADDRESS, last);

        fleet.apply("None");
        fleet.machines.iter().for_each(wait_until_removed);
    }

    #[test]
    fn the_holder_of_an_ipv6_address_retries_its_hook() {
        const IPV6: &str = "fd00::10";
        let mut fleet = GatewayFleet::install(Machine::copy_program);
        for (index, machine) in fleet.machines.iter().chain([&fleet.laptop]).enumerate() {
            machine.shell().run(&format!("ip address add fd00::a{index}/64 dev eth0 nodad"));
        }
        fleet.laptop.shell().run("printf hunter2 | icefield secret set cloud");
        let script = "echo $ICEFIELD_FLOATING_IP $ICEFIELD_NODE $TOKEN $(id -un) > /run/cloud/assigned";
        fleet.apply(&format!(
            "floating_ip('{IPV6}', hook = ['sh', '-c', '{script}'], env = {{'TOKEN': secret('cloud')}})"
        ));
        fleet.wait_for_backups();
        wait_for_status(&fleet, |status| status.contains("the hook failed") && status.contains("/run/cloud/assigned"));
        let first = fleet.wait_for_holder(IPV6, None);
        for machine in &fleet.machines {
            machine.shell().run("mkdir -m 777 /run/cloud");
        }
        let assigned = |node: usize| format!("grep -x '{IPV6} m{node} hunter2 nobody' /run/cloud/assigned");
        wait_until_healthy(&fleet, IPV6, first);
        for (index, machine) in fleet.machines.iter().enumerate() {
            assert_eq!(machine.shell().try_run(&assigned(index)).is_ok(), index == first);
        }
        let proxy_config =
            fleet.machines[first].shell().run("cat $(ps -e -ww -o args | grep -o '/[^ ]*/proxy[.]json')");
        assert!(proxy_config.contains("hello") && !proxy_config.contains("hunter2"), "{proxy_config}");

        // These agents cannot get the secret again.
        fleet.machines[0].shell().run("systemctl stop icefield-server");
        for machine in &fleet.machines {
            machine.shell().run("systemctl restart icefield-agent");
        }
        fleet.machines[first].power_off();
        let second = fleet.wait_for_holder(IPV6, Some(first));
        wait_for("the hook", || fleet.machines[second].shell().try_run(&assigned(second)));
    }

    #[test]
    fn misconfigurations_are_reported_and_take_no_address_away() {
        let fleet = GatewayFleet::install(Machine::copy_program);
        let taken = fleet.machines[1].address().to_string();
        fleet.apply(&format!("'{taken}'"));
        wait_for_status(&fleet, |status| status.contains("already assigned to a machine"));

        fleet.apply(&format!("floating_ip('{ADDRESS}', interface = 'eth7')"));
        wait_for_status(&fleet, |status| status.contains("there is no interface eth7"));
        assert_eq!(fleet.holders(&taken), [1]);

        let shell = fleet.machines[2].shell();
        shell.run("mv /usr/sbin/keepalived /");
        fleet.apply(&format!("'{ADDRESS}'"));
        wait_for_status(&fleet, |status| status.contains("cannot move to m2: keepalived is not installed"));
        shell.run("mv /keepalived /usr/sbin");
        fleet.wait_for_backups();
        wait_until_healthy(&fleet, ADDRESS, fleet.wait_for_holder(ADDRESS, None));
    }
}
