//! The namespace `shop` attacks the namespace `bank`. Each denied probe first succeeds from somewhere else.

use icefield_acceptance::{Machine, wait_for};

use super::{Cluster, Origin, UNREACHABLE, echo, tcp, udp};

const TENANTS: &str = r#"
box("db", "two", namespace = "bank", ports = {"main": 9000})
box("teller", "one", namespace = "bank")
plain("ledger", "two", 7000, namespace = "bank")
plain("clerk", "one", 7000, namespace = "bank")
box("near", "two", namespace = "shop")
box("far", "one", namespace = "shop")
plain("near-plain", "two", 7001, namespace = "shop")
plain("far-plain", "one", 7001, namespace = "shop")
"#;

#[test]
fn namespaces_are_isolated_unless_a_rule_allows_a_call() {
    let cluster = Cluster::install(&["two"]);
    cluster.apply(TENANTS);
    let teller = cluster.replica("bank/teller");
    let db = cluster.replica("bank/db").address();
    let probes = [tcp(db, 9000), udp(db, 9000), tcp(teller.resolve("db"), 9000)];
    for caller in ["bank/teller", "bank/ledger", "bank/clerk"] {
        probes.iter().for_each(|probe| cluster.replica(caller).wait_for(probe, "db-0"));
    }
    for caller in ["shop/near", "shop/far", "shop/near-plain", "shop/far-plain"] {
        cluster.replica(caller).assert_denied(&probes);
    }
    teller.wait_for(&echo(db), "classified");
    check_spoofing(&cluster);

    let far = cluster.replica("shop/far");
    cluster.apply(&format!("{TENANTS}allow('shop/far', to = 'bank/db', port = 'main')"));
    far.wait_for(&tcp(db, 9000), "db-0");
    far.assert_denied(&[echo(db)]);
    cluster.replica("shop/near").assert_denied(&probes);
    teller.wait_for(&tcp(db, 9000), UNREACHABLE);
    cluster.apply(TENANTS);
    far.wait_for(&tcp(db, 9000), UNREACHABLE);
    teller.wait_for(&tcp(db, 9000), "db-0");

    check_plain_programs(&cluster);
}

/// A response to a forged datagram would go elsewhere, so this looks at what arrives.
fn check_spoofing(cluster: &Cluster) {
    let db = cluster.replica("bank/db");
    let teller = cluster.replica("bank/teller");
    let source = teller.address();
    let send = format!("socat -u - UDP4:{}:9000,bind={source}", db.address());
    for attacker in [cluster.privileged("one", "far"), cluster.privileged("two", "near")] {
        attacker.run(&format!("ip addr add {source}/32 dev lo; echo forged | {send}; ip addr del {source}/32 dev lo"));
    }
    let outsider = cluster.outsider("two");
    outsider.shell().run(&format!("ip address add {source} dev lo; echo forged | {send}"));
    let received = wait_for("the genuine datagram", || {
        teller.try_run(&format!("echo genuine | {send}"))?;
        db.try_run("grep -q genuine /tmp/datagrams; cat /tmp/datagrams")
    });
    assert!(!received.contains("forged"));
}

fn check_plain_programs(cluster: &Cluster) {
    let remote = [tcp(cluster.machines["two"].address(), 7000)];
    cluster.replica("bank/clerk").wait_for(&remote[0], "ledger");
    cluster.replica("bank/db").wait_for(&remote[0], "ledger");
    cluster.replica("bank/teller").wait_for(&tcp("ledger", 7000), "ledger");
    let local = [tcp("127.0.0.1", 7000), tcp("[::1]", 7000)];
    local.iter().for_each(|probe| cluster.replica("bank/ledger").wait_for(probe, "ledger"));
    cluster.replica("shop/near-plain").assert_denied(&local);
    for caller in ["shop/near", "shop/near-plain", "shop/far", "shop/far-plain"] {
        cluster.replica(caller).assert_denied(&remote);
    }
}

mod platforms {
    use super::*;

    #[test]
    fn a_container_that_turns_on_ipv6_reaches_nothing() {
        let cluster = Cluster::install(&[]);
        cluster.apply("box('thief', 'one', namespace = 'shop'); plain('ledger', 'one', 7000, namespace = 'bank')");
        let thief = cluster.privileged("one", "thief");
        assert!(!thief.run("ip address show eth0").contains("inet6"));
        // Reloading the host's settings can turn it on at the node's end, too.
        let one = cluster.shell("one");
        one.run(
            "enable='sysctl net.ipv6.conf.all.disable_ipv6=0'
            inside=\"nsenter --net --target $(pgrep -of '^socat -lfthief ')\"
            $enable; ip address add fd00::1/64 nodad dev $(ls /sys/class/net | grep ^ice-r)
            $inside $enable; $inside ip address add fd00::2/64 nodad dev eth0",
        );
        thief.assert_denied(&[tcp("[fd00::1]", 7000)]);
        one.run("systemctl stop icefield-agent; nft flush ruleset");
        thief.wait_for(&tcp("[fd00::1]", 7000), "ledger");
    }

    #[test]
    fn workloads_reach_other_networks_but_not_the_metadata_service() {
        let cluster = Cluster::install(&[]);
        let cloud = cluster.outsider("one");
        cloud.shell().run(
            "ip address add 169.254.169.254 dev lo
            systemd-run socat -t 60 TCP4-LISTEN:80,fork 'SYSTEM:printenv SOCAT_PEERADDR'",
        );
        cluster.shell("one").run(&format!("ip route add default via {}", cloud.address()));
        cluster.apply("box('web', 'one'); plain('tool', 'one', 7000)");
        let node = format!("{}\n", cluster.machines["one"].address());
        Origin::machine(cluster.shell("one")).wait_for(&tcp("169.254.169.254", 80), &node);
        for service in ["web", "tool"] {
            cluster.replica(service).wait_for(&tcp(cloud.address(), 80), &node);
            cluster.replica(service).assert_denied(&[tcp("169.254.169.254", 80)]);
        }
    }

    #[test]
    fn a_node_routes_for_others_only_if_its_operator_enables_that() {
        let cluster = Cluster::install(&[]);
        cluster.apply("box('web', 'one')");
        let node = cluster.machines["one"].address();
        let private = cluster.outsider("one");
        private
            .shell()
            .run("ip address add 192.0.2.9 dev lo; systemd-run socat -t 60 TCP4-LISTEN:80,fork 'SYSTEM:echo private'");
        cluster.shell("one").run(&format!(
            "ip route add 192.0.2.9 via {}; sysctl net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0",
            private.address()
        ));
        cluster.replica("web").wait_for(&tcp("192.0.2.9", 80), "private");

        let neighbour = Machine::new(&cluster.network, "neighbour");
        neighbour.shell().run(&format!("ip route add 192.0.2.9 via {node}"));
        Origin::machine(neighbour.shell()).assert_denied(&[tcp("192.0.2.9", 80)]);
        cluster.shell("one").run("sysctl net.ipv4.ip_forward=1");
        Origin::machine(neighbour.shell()).wait_for(&tcp("192.0.2.9", 80), "private");
    }

    #[test]
    fn nodes_are_peers_only_while_their_replicas_may_talk() {
        let cluster = Cluster::install(&["two", "three"]);
        let services = "box('db', 'one', namespace = 'bank'); box('teller', 'two', namespace = 'bank'); \
                        box('web', 'three', namespace = 'shop')";
        let wait_for_peers = |counts: [&str; 3]| {
            for (node, count) in ["one", "two", "three"].into_iter().zip(counts) {
                Origin::machine(cluster.shell(node)).wait_for("wg show all peers | wc -l", count);
            }
        };
        cluster.apply(&format!("{services}; allow('shop/web', to = 'bank/db')"));
        wait_for_peers(["2", "1", "1"]);
        cluster.apply(services);
        wait_for_peers(["1", "1", "0"]);
    }
}
