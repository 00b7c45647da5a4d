//! DNS queries, against a zone whose largest responses do not fit into a datagram.

#![cfg_attr(fuzzing, no_main)]

use std::sync::LazyLock;

use icefield_dns::Zone;
use serde_json::json;

static ZONE: LazyLock<Zone> = LazyLock::new(|| {
    let mut zone = Zone::new();
    zone.set_cluster(&"shop".parse().unwrap());
    for (service, replicas, prefix) in [("web", 40, "10.0.0."), ("six", 2, "fd00::")] {
        let endpoints = (0..replicas).map(|index| {
            let address = format!("{prefix}{index}");
            let endpoint = json!({"index": index, "node": "n1", "address": address, "ports": {"http": 80}});
            serde_json::from_value(endpoint).unwrap()
        });
        zone.set(&service.parse().unwrap(), &endpoints.collect::<Vec<_>>());
    }
    zone
});

fn check(data: &[u8]) {
    icefield_dns::fuzz::query(&ZONE, data);
}

icefield_fuzz::target!(check);
