//! Addresses, names, published ports, and the paths between nodes.

use icefield_acceptance::{Machine, wait_for};

use super::{Cluster, Origin, echo, tcp, transfer, udp};

const APPLICATION: &str = r#"
box("db", None, replicas = 2, spread = [spread("node", max = 1)], ports = {"http": 8080},
    health = http("/ready", port = "http", interval = "500ms", timeout = "10s"))
box("client", "one")
box("site", "two", ports = {"tcp": 9000, "udp": "9000/udp", "local": 9000},
    publish = {"tcp": 19000, "udp": 19001, "local": "127.0.0.1:19002"})
plain("tool", "one", 7000)
"#;

const PAIR: &str = r#"
box("client", "one")
box("db", "two", ports = {"main": 9000}, publish = {"main": 19000})
"#;

fn check_readiness(cluster: &Cluster, client: &Origin) {
    let virtual_address = client.resolve("db");
    let responders = format!("for _ in $(seq 20); do {}; done | cut -c -4 | sort -u", tcp(virtual_address, 9000));
    cluster.replica("db/0").run("rm /tmp/ready");
    client.wait_for(&format!("{responders} | xargs"), "db-1\n");
    client.wait_for(&tcp("db-0", 9000), "db-0");
    cluster.replica("db/0").run("touch /tmp/ready");
    client.wait_for(&format!("{responders} | xargs"), "db-0 db-1\n");
}

fn check_exposure(cluster: &Cluster, client: &Origin) {
    let node = cluster.machines["two"].address();
    let machine = cluster.outsider("two");
    let outsider = Origin::machine(machine.shell());
    let response = format!("site-0 {}\n", machine.address());
    outsider.wait_for(&tcp(node, 19000), &response);
    outsider.wait_for(&udp(node, 19001), &response);
    Origin::machine(cluster.shell("two")).wait_for(&tcp("127.0.0.1", 19002), "site-0");
    cluster.replica("site").wait_for(&tcp(node, 19000), "site-0");

    let site = cluster.replica("site").address();
    outsider.assert_denied(&[tcp(node, 19002), tcp(site, 9000), udp(site, 9000), tcp(client.resolve("site"), 9000)]);
    let scan = format!(
        r#"import socket
for port in range(1, 32768):
    with socket.socket() as probe:
        probe.settimeout(5)
        if probe.connect_ex(("{node}", port)) == 0: print(port, end=" ")"#
    );
    // 5355 is LLMNR of systemd-resolved.
    assert_eq!(machine.shell().run(&format!("python3 -c '{scan}'")), "22 5355 7701 7702 19000 ");
}

mod platforms {
    use super::*;

    #[test]
    fn containers_reach_each_other_privately_on_all_ports() {
        let cluster = Cluster::install(&["two"]);
        cluster.apply(APPLICATION);
        let client = cluster.replica("client");
        let source = client.address();
        for replica in ["db-0", "db-1"] {
            let response = format!("{replica} {source}\n");
            client.wait_for(&tcp(replica, 9000), &response);
            client.wait_for(&udp(format!("{replica}.db"), 9000), &response);
            client.wait_for(&tcp("db", 9000), &response);
            // One of the two is the caller itself.
            cluster.replica("db/0").wait_for(&tcp("db", 9000), replica);
        }
        client.wait_for(&udp("db", 9000), "db-");
        cluster.replica("tool").wait_for(&tcp("site.icefield", 9000), "site-0");
        cluster.replica("site").wait_for(&tcp("tool", 7000), "tool");
        client.wait_for(&tcp("tool", 7000), "tool");
        assert!(!cluster.is_cleartext(&client, "site"));

        check_readiness(&cluster, &client);
        check_exposure(&cluster, &client);
        // The cluster address is a second private address of the machine.
        cluster.shell("one").run("icefield install --new-cluster --yes | grep already");
    }

    #[test]
    fn a_rollout_of_containers_fails_no_request() {
        let cluster = Cluster::install(&["two"]);
        let release = |number: u32| {
            cluster.apply(&format!(
                r#"box("client", "one")
box("web", "two", replicas = 2, env = {{"RELEASE": "{number}"}}, ports = {{"http": 8080}}, health = tcp("http", timeout = "10s"))
gateway("public", routes = [route("/*", to = "web")])"#
            ));
        };
        release(1);
        let one = cluster.shell("one");
        let by_gateway = format!("curl -sS --max-time 20 {}", cluster.machines["one"].address());
        let by_name = format!("{} wget -qO- http://web:8080", cluster.privileged("one", "client").wrapper);
        let clients = [("gateway", by_gateway), ("name", by_name)];
        for (name, request) in &clients {
            wait_for(request, || one.try_run(&format!("{request} | grep -x 1")));
            one.run(&format!("(set +e; while sleep 0.05; do {request}; done) > {name} 2>&1 &"));
            wait_for("the client", || one.try_run(&format!("test -s {name}")));
        }
        release(2);
        for (name, _) in clients {
            wait_for("the new release", || one.try_run(&format!("grep -x 2 {name}")));
            assert_eq!(one.run(&format!("sort -u {name}")), "1\n2\n", "by {name}");
        }
    }

    #[test]
    fn nodes_behind_separate_nats_work_through_a_relay() {
        let cluster = Cluster::install(&["nat-a", "nat-b"]);
        cluster.apply("box('a', 'nat-a'); box('b', 'nat-b'); box('c', 'one'); plain('tool', 'nat-b', 7000)");
        for caller in ["a", "b", "c"] {
            let origin = cluster.replica(caller);
            let source = origin.address();
            for target in ["a", "b", "c"].into_iter().filter(|target| *target != caller) {
                origin.wait_for(&tcp(target, 9000), &format!("{target}-0 {source}\n"));
            }
            origin.wait_for(&tcp("tool", 7000), "tool");
            cluster.shell("one").run(&format!("icefield logs {caller} | grep listening"));
        }
        cluster.replica("tool").wait_for(&tcp("a.icefield", 9000), "a-0");
        cluster.replica("a").wait_for(&udp("b", 9000), "b-0");
        cluster.replica("a").wait_for(&transfer("b"), "4000000");
    }

    #[test]
    fn large_transfers_pass_an_underlay_with_a_small_mtu_that_drops_fragments() {
        let cluster = Cluster::install_after(&["two"], "ip link set eth0 mtu 1300");
        for node in ["one", "two"] {
            cluster.shell(node).run(
                "nft 'table ip path { chain in { type filter hook prerouting priority -450; iif eth0 ip frag-off & 0x3fff != 0 drop; }; }'",
            );
        }
        cluster.apply(PAIR);
        cluster.replica("client").wait_for(&transfer("db"), "4000000");
    }

    #[test]
    fn traffic_passes_hosts_that_drop_forwarded_packets_and_filter_by_reverse_path() {
        // Docker sets this policy, and some cloud images end a chain with such a rule.
        let host = "iptables -P FORWARD DROP; iptables -A INPUT -i eth0 -j ACCEPT; iptables -A INPUT -i lo -j ACCEPT
            iptables -A INPUT -j REJECT; sysctl net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1";
        let cluster = Cluster::install_after(&["two", "nat"], host);
        cluster.apply(&format!("{PAIR}plain('tool', 'nat', 7000)"));
        let client = cluster.replica("client");
        client.wait_for(&tcp("db", 9000), "db-0");
        client.wait_for(&tcp("tool", 7000), "tool");
        cluster.replica("tool").wait_for(&tcp("db.icefield", 9000), "db-0");
        let outsider = cluster.outsider("two");
        Origin::machine(outsider.shell()).wait_for(&tcp(cluster.machines["two"].address(), 19000), "db-0");
        client.wait_for(&format!("socat -u -T 2 TCP:{}:22,connect-timeout=2 -", outsider.address()), "SSH-");
    }

    #[test]
    fn the_firewall_of_a_public_node_lets_the_cluster_network_and_published_ports_pass() {
        const PUBLIC: &str = "203.0.113.1";
        let mut cluster =
            Cluster::install_after(&[], &format!("ip address flush eth0; ip address add {PUBLIC}/24 dev eth0"));
        let one = cluster.shell("one");
        let two = Machine::new(&cluster.network, "two");
        two.shell().run("ip address flush eth0; ip address add 203.0.113.2/24 dev eth0");
        let services =
            "box('site', 'one', ports = {'main': 9000}, publish = {'main': 19000}); plain('tool', 'one', 7000)";
        cluster.apply(services);
        let outsider = Origin::machine(two.shell());
        outsider.wait_for(&tcp(PUBLIC, 19000), "site-0 203.0.113.2");
        outsider.assert_denied(&[tcp(PUBLIC, 7000)]);
        // The check rightly warns of the LLMNR port of Debian's systemd-resolved.
        one.run("echo LLMNR=no >> /etc/systemd/resolved.conf; systemctl restart systemd-resolved");
        let report = one.run("icefield cluster security check");
        assert!(report.contains("pass  2.7") && report.contains("pass  2.8"), "{report}");

        one.run("icefield install --on ssh://root@203.0.113.2 --yes");
        cluster.machines.insert("two", two);
        cluster.apply(&format!("{services}; box('client', 'two')"));
        cluster.replica("client").wait_for(&tcp("site", 9000), "site-0");
        cluster.replica("client").wait_for(&tcp("tool", 7000), "tool");
    }

    #[test]
    fn direct_routing_needs_no_tunnel() {
        let cluster = Cluster::install(&["two"]);
        cluster.apply(&format!("{PAIR}network(routing = 'direct'); box('thief', 'one', namespace = 'shop')"));
        let client = cluster.replica("client");
        client.wait_for(&tcp("db", 9000), &format!("db-0 {}\n", client.address()));
        // Port 9000 is published, and so open to everybody.
        let db = echo(cluster.replica("db").address());
        client.wait_for(&db, "classified");
        assert!(cluster.is_cleartext(&client, "db"));
        assert_eq!(cluster.shell("one").run("wg show interfaces"), "");
        let denied = [db];
        cluster.replica("shop/thief").assert_denied(&denied);
        let outsider = cluster.outsider("two");
        Origin::machine(outsider.shell()).assert_denied(&denied);
    }

    #[test]
    fn a_range_that_overlaps_a_route_is_reported_and_can_be_replaced() {
        let cluster = Cluster::install_after(&["two"], "ip route add 10.64.0.0/16 dev eth0");
        let one = cluster.shell("one");
        cluster.declare(PAIR);
        one.run("icefield apply --yes --no-wait");
        wait_for("the error", || one.try_run("icefield status | grep '10.64.0.0/12.*overlaps.*10.64.0.0/16'"));
        assert_eq!(one.run("ip route show proto 77"), "");
        cluster.apply(&format!("{PAIR}network(range = '10.96.0.0/12')"));
        cluster.replica("client").wait_for(&tcp("db", 9000), "db-0 10.");
    }
}
