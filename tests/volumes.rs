//! A local volume outlives its service, and is only deleted manually.

use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::volume_data;

/// A database that adds a line to its data at each start.
const DATABASE: &str = r#"
service("db", run = exec(["sh", "-c", "echo started >> $VOLUME_DATA/log; exec sleep 1000"]),
    replicas = var("databases", default = 1), cpu = "500m", memory = "16MiB", volumes = {"data": volume()})
"#;

/// A cluster with two nodes that could both run the database, and a service that half fills one of them.
const REST: &str = r#"
cluster("shop")
node("n1", cpu = 2, memory = "1GiB")
node("n2", cpu = 2, memory = "1GiB")
service("web", run = exec(["sleep", "1000"]), cpu = "1", memory = "16MiB")
"#;

struct Shop {
    cluster: LocalCluster,
}

impl Shop {
    fn start() -> Self {
        let mut cluster = LocalCluster::start();
        cluster.join(&["n1", "n2"]);
        let shop = Self { cluster };
        shop.cluster.environment.write("all.star", &format!("{REST}{DATABASE}"));
        shop.cluster.environment.write("rest.star", REST);
        shop.ok(&["apply", "all.star", "--yes"]);
        shop
    }

    fn ok(&self, arguments: &[&str]) -> String {
        self.cluster.environment.ok(arguments)
    }

    /// Returns the node that the database runs on.
    fn home(&self) -> String {
        let status = self.cluster.environment.json(["status", "--json"]);
        let db = status["services"].as_array().unwrap().iter().find(|service| service["name"] == "db").unwrap();
        db["replicas"][0]["node"].as_str().unwrap().to_owned()
    }

    /// Returns the number of the database's starts that are recorded in the data on a node.
    fn starts(&self, node: &str) -> usize {
        let Some(data) = volume_data(&self.cluster.data(node), "db/0") else { return 0 };
        std::fs::read_to_string(data.join("log")).map_or(0, |text| text.lines().count())
    }

    /// Waits until no replica of the database is left.
    fn until_gone(&self) {
        let is_gone = |status: &Value| {
            status["services"]
                .as_array()
                .unwrap()
                .iter()
                .all(|service| service["name"] != "db" || service["replicas"].as_array().is_none_or(Vec::is_empty))
        };
        self.cluster.until("the database is gone", &["status", "--json"], is_gone);
    }
}

#[test]
fn a_recreated_service_reattaches_its_volume() {
    let shop = Shop::start();
    let home = shop.home();
    assert_eq!(shop.starts(&home), 1);
    let plan = shop.cluster.environment.run(["plan", "rest.star"]).stdout;
    let reported = format!("volume db/0  its volume \"data\" stays on {home}: no longer declared");
    assert!(plan.contains(&reported), "{plan}");
    shop.ok(&["apply", "rest.star", "--yes"]);
    shop.until_gone();
    let list = shop.ok(&["volume", "list"]);
    assert!(list.contains("db/0") && list.contains("no longer declared"), "{list}");

    // The database's node is the fuller one now, so only the data can bring the database back to it.
    shop.ok(&["node", "cordon", if home == "n1" { "n2" } else { "n1" }]);
    let filler = "service(\"filler\", run = exec([\"sleep\", \"1000\"]), cpu = \"500m\", memory = \"16MiB\")";
    shop.cluster.environment.write("rest.star", &format!("{REST}{filler}"));
    shop.ok(&["apply", "rest.star", "--yes"]);
    shop.ok(&["node", "uncordon", if home == "n1" { "n2" } else { "n1" }]);
    shop.cluster.environment.write("all.star", &format!("{REST}{filler}{DATABASE}"));
    let plan = shop.cluster.environment.run(["plan", "all.star"]).stdout;
    assert!(plan.contains(&format!("volume db/0  its volume \"data\" is still on {home}")), "{plan}");
    shop.ok(&["apply", "all.star", "--yes"]);
    assert_eq!((shop.home(), shop.starts(&home)), (home.clone(), 2));

    shop.ok(&["apply", "all.star", "--yes", "-D", "databases=0"]);
    shop.until_gone();
    shop.ok(&["apply", "all.star", "--yes"]);
    assert_eq!((shop.home(), shop.starts(&home)), (home.clone(), 3));
}

#[test]
fn volumes_are_only_released_and_deleted_manually() {
    let shop = Shop::start();
    let home = shop.home();
    let used = shop.cluster.environment.run(["volume", "remove", "db/0", &home, "--yes"]);
    assert!(used.code == Some(1) && used.stderr.contains("only orphaned volumes can be removed"), "{used:#?}");
    let runs = shop.cluster.environment.run(["volume", "release", "db/0", "--yes"]);
    assert!(runs.code == Some(1) && runs.stderr.contains(&format!("drain {home} first")), "{runs:#?}");

    shop.ok(&["node", "drain", &home, "--yes", "--wait"]);
    let asked = shop.cluster.environment.run(["volume", "release", "db/0"]);
    assert!(asked.code == Some(1) && asked.stderr.contains("--yes"), "{asked:#?}");
    shop.ok(&["volume", "release", "db/0", "--yes"]);
    let other = if home == "n1" { "n2" } else { "n1" };
    wait_for("the database on the other node", || shop.starts(other) == 1);
    assert_eq!(shop.starts(&home), 1, "its data stays");

    // Switches back to the first data, and from there to the newer data.
    shop.ok(&["node", "uncordon", &home]);
    for (node, starts) in [(home.as_str(), 2), (other, 2)] {
        shop.ok(&["service", "scale", "db", "0"]);
        shop.until_gone();
        shop.ok(&["volume", "use", "db/0", node]);
        shop.ok(&["service", "scale", "db", "--reset"]);
        assert_eq!((shop.home(), shop.starts(node)), (node.to_owned(), starts));
    }

    shop.ok(&["volume", "remove", "db/0", &home, "--yes"]);
    assert_eq!(volume_data(&shop.cluster.data(&home), "db/0"), None);
    let list = shop.cluster.environment.json(["volume", "list", "--json"]);
    let nodes: Vec<&Value> = list["volumes"].as_array().unwrap().iter().map(|volume| &volume["node"]).collect();
    assert_eq!(nodes, [other]);
    let again = shop.cluster.environment.run(["volume", "remove", "db/0", &home, "--yes"]);
    assert!(again.code == Some(1) && again.stderr.contains("has no such volumes"), "{again:#?}");
}
