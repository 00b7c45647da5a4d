//! The examples that need no Nix, as a user starts them.

use std::time::{Duration, Instant};

use icefield_lab::require;
use serde_json::{Value, json};

use crate::common::{DevCluster, TestEnvironment, WAIT_TIMEOUT, all_healthy, example, get, kill, replicas, request};

#[test]
fn hello_serves_and_heals() {
    require::program("python3");
    let environment = TestEnvironment::without_waits();
    let cluster = DevCluster::start(&environment, &example("hello"), None);
    let status = cluster.status();
    assert_eq!(status["schema"], 1);
    assert_eq!(status["cluster"], "hello");
    assert!(status["leader"].is_string());
    let web = &status["services"][0];
    assert_eq!(
        (&web["name"], &web["desired"], &web["running"], &web["healthy"]),
        (&json!("web"), &json!(4), &json!(4), &json!(4))
    );
    assert!(status["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "ready"));
    // No zone has three replicas before every zone has one.
    let mut per_node = std::collections::BTreeMap::new();
    for replica in replicas(&status) {
        *per_node.entry(replica["node"].as_str().unwrap()).or_insert(0) += 1;
    }
    assert!(per_node.len() == 3 && per_node.values().all(|count| *count <= 2), "{per_node:?}");
    let url = |status: &Value, replica: &Value| {
        let nodes = status["nodes"].as_array().unwrap();
        let node = nodes.iter().find(|node| node["name"] == replica["node"]).unwrap();
        format!("http://{}:{}/", node["address"].as_str().unwrap(), replica["ports"]["http"])
    };
    for replica in replicas(&status) {
        assert!(get(&url(&status, replica)).unwrap().contains("Hello from Icefield"));
    }
    let victim = replicas(&status)[0]["pid"].clone();
    kill(&victim);
    let healed = cluster
        .until("the killed replica is back", |status| all_healthy(status) && replicas(status)[0]["pid"] != victim);
    assert!(get(&url(&healed, replicas(&healed)[0])).is_some());
    assert_eq!(replicas(&healed)[0]["restarts"], 1);
    cluster.stop();
}

#[test]
fn shop_takes_an_order_through_all_its_programs() {
    require::program("python3");
    let environment = TestEnvironment::without_waits();
    let cluster = DevCluster::start(&environment, &example("shop"), None);
    let status = cluster.status();
    let service = status["services"].as_array().unwrap().iter().find(|service| service["name"] == "web").unwrap();
    let replica = &service["replicas"][0];
    let nodes = status["nodes"].as_array().unwrap();
    let node = nodes.iter().find(|node| node["name"] == replica["node"]).unwrap();
    let web = format!("http://{}:{}", node["address"].as_str().unwrap(), replica["ports"]["http"]);
    let start = Instant::now();
    let ordered = loop {
        // The endpoints of a service reach other services a moment after it is healthy.
        match get(&format!("{web}/order/ice")) {
            Some(answer) => break answer,
            None => assert!(start.elapsed() < WAIT_TIMEOUT, "nothing can be ordered"),
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    assert!(ordered.contains("\"item\": \"ice\""), "{ordered}");
    while !get(&format!("{web}/orders")).unwrap_or_default().contains("\"sent\"") {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the order is not sent");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(get(&format!("{web}/")).unwrap().contains("The Icefield Shop"));
    // The store keeps its orders when its process is killed, and refuses requests without the password.
    let store = status["services"].as_array().unwrap().iter().find(|service| service["name"] == "store").unwrap();
    let store = &store["replicas"][0];
    kill(&store["pid"]);
    let start = Instant::now();
    while !get(&format!("{web}/orders")).unwrap_or_default().contains("\"sent\"") {
        assert!(start.elapsed() < WAIT_TIMEOUT, "the order is lost");
        std::thread::sleep(Duration::from_millis(100));
    }
    let node = nodes.iter().find(|node| node["name"] == store["node"]).unwrap();
    let url = format!("http://{}:{}/sql", node["address"].as_str().unwrap(), store["ports"]["http"]);
    assert_eq!(request(&url, "POST", "{\"statement\": \"select 1\", \"values\": []}").0, 401);
    cluster.stop();
}
