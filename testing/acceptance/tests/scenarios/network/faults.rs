//! The network without its control plane, and machines that leave it.

mod platforms {
    use icefield_acceptance::wait_for;

    use crate::network::{Cluster, UNREACHABLE, tcp, transfer, udp};

    #[test]
    fn a_path_that_loses_large_packets_is_named_with_its_remedy() {
        const BOXES: &str = "box('a', 'one'); box('b', 'two')";
        let cluster = Cluster::install(&["two"]);
        cluster.apply(BOXES);
        let status = |test: &str| {
            let script = format!("icefield status > status; {test} || {{ cat status; false; }}");
            wait_for(test, || cluster.shell("one").try_run(&script));
        };
        // Longer ones are batches of segmentation offload, which a real link would carry as single packets.
        let filter = "chain in { type filter hook prerouting priority 0; udp dport 7705 ip length 1401-1500 drop; }";
        cluster.shell("two").run(&format!("nft 'table ip narrow {{ {filter}; }}'"));
        status("grep 'node one: .*large packets to node two are lost.*network(mtu = 1280)' status");

        cluster.apply(&format!("network(mtu = 1280); {BOXES}"));
        status("! grep 'large packets' status");
        cluster.replica("a").wait_for(&transfer("b"), "4000000");
    }

    #[test]
    fn traffic_and_names_survive_dead_agents_and_a_reboot_without_servers() {
        let mut cluster = Cluster::install(&["two", "nat"]);
        cluster.apply("box('a', 'one'); box('b', 'two'); box('c', 'nat')");
        let check = |cluster: &Cluster| {
            cluster.privileged("one", "a").wait_for(&tcp("b", 9000), "b-0");
            cluster.privileged("two", "b").wait_for(&tcp("c-0", 9000), "c-0");
            cluster.privileged("nat", "c").wait_for(&udp("a", 9000), "a-0");
        };
        check(&cluster);
        cluster.shell("one").run("systemctl disable --now icefield-server");
        for machine in cluster.machines.values() {
            machine
                .shell()
                .run("systemctl kill --kill-whom main -s KILL icefield-agent; systemctl stop icefield-agent");
        }
        check(&cluster);

        for name in ["two", "nat"] {
            let machine = cluster.machines.get_mut(name).unwrap();
            machine.power_off();
            machine.power_on();
        }
        check(&cluster);

        // The host's firewall is reloaded.
        cluster.shell("two").run("nft flush ruleset");
        check(&cluster);
    }

    #[test]
    fn a_removed_node_loses_access_and_is_uninstalled_as_documented() {
        let cluster = Cluster::install(&["two"]);
        cluster.apply("box('db', 'one'); box('neighbour', 'one'); box('client', 'two')");
        let client = cluster.privileged("two", "client");
        let db = tcp(cluster.replica("db").address(), 9000);
        client.wait_for(&db, "db-0");
        // A stolen machine does not cooperate.
        let two = cluster.shell("two");
        two.run("systemctl stop icefield-agent");
        cluster.shell("one").run("icefield node remove two --force");
        client.wait_for(&db, UNREACHABLE);
        cluster.replica("neighbour").wait_for(&db, "db-0");
        assert_eq!(cluster.shell("one").run("wg show all peers"), "");

        let page = include_str!("../../../../../docs/install.md");
        let commands = page.split_once("On the machine itself:\n\n").unwrap().1.split_once("\n\n").unwrap().0;
        two.run(&format!("set +e\n{commands}\ntest ! -e /var/lib/icefield"));
        let left = two.run("nft list tables; ip address; ip route show table all");
        assert!(["icefield", "ice-", "lo:ice", "proto 77"].iter().all(|text| !left.contains(text)), "{left}");
    }
}
