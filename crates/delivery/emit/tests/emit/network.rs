//! The ports of containers and virtual machines on nodes without a cluster network.

use icefield_emit::{Target, use_node_ports};
use icefield_spec::{Port, Publish, Run};

use crate::common::{emit, name, shop};

#[test]
fn callers_get_the_ports_that_nodes_have() {
    let mut spec = shop(true);
    spec.services.get_mut("web").unwrap().unit.uses = ["grafana", "store"].map(|used| used.parse().unwrap()).into();
    use_node_ports(&mut spec);
    let spec = spec.resolve();
    assert_eq!(spec.services["store"].unit.host_ports()["redis"], Port::Fixed(6379));
    let tree = emit(Target::Nix, &spec, &[]).unwrap();
    let web = tree.get("services/web.nix").unwrap();
    assert!(web.contains(r#"GRAFANA_PORT_HTTP = "3000""#) && web.contains(r#"STORE_PORT_REDIS = "6379""#), "{web}");
}

#[test]
fn a_container_publishes_a_port_only_as_it_listens() {
    for (port, loopback, is_possible) in [(6379, false, true), (16379, false, false), (6379, true, false)] {
        let mut spec = shop(false);
        let Run::Container(container) = &mut spec.services.get_mut("store").unwrap().unit.run else { panic!() };
        container.publish.insert(name("redis"), Publish { port: Some(port), loopback });
        use_node_ports(&mut spec);
        assert_eq!(emit(Target::Systemd, &spec, &[]).is_ok(), is_possible, "{port} {loopback}");
    }
}
