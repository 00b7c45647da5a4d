//! Moving volume data to another service, another node or an export file, without loss.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use icefield_lab::require;
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};

const NODES: &str = r#"
cluster("shop", lease = "2s")
node("n1", cpu = 2, memory = "1GiB")
node("n2", cpu = 2, memory = "1GiB")
"#;

/// A database that keeps appending consecutive numbers, and takes a moment to shut down.
fn database(name: &str, volume: &str) -> String {
    let program = "cd $VOLUME_DATA; trap 'sleep 0.5; exit 0' TERM; i=$$(cat log 2> /dev/null | wc -l); \
                   while true; do i=$$((i + 1)); echo $$i >> log; sleep 0.01; done";
    format!(
        "{NODES}\nservice({name:?}, run = exec([\"sh\", \"-c\", {program:?}]), cpu = \"100m\", memory = \"16MiB\", \
         volumes = {{\"data\": {volume}}})"
    )
}

struct Shop {
    cluster: LocalCluster,
}

impl Shop {
    fn start(declared: &str) -> Self {
        let mut cluster = LocalCluster::start();
        cluster.join(&["n1", "n2"]);
        let shop = Self { cluster };
        shop.apply(declared);
        shop
    }

    fn apply(&self, declared: &str) {
        self.cluster.environment.write("icefield.star", declared);
        self.ok(&["apply", "icefield.star", "--yes"]);
    }

    fn plan(&self, declared: &str) -> String {
        self.cluster.environment.write("next.star", declared);
        self.cluster.environment.run(["plan", "next.star"]).stdout
    }

    fn ok(&self, arguments: &[&str]) -> String {
        self.cluster.environment.ok(arguments)
    }

    /// Returns the node and the directory of the volumes that a replica uses, by the program's own environment.
    fn home(&self, service: &str) -> (String, PathBuf) {
        let is_healthy = |status: &Value| replica(status, service)["state"] == "healthy";
        let status = self.cluster.until("it is healthy", &["status", "--json"], is_healthy);
        let directory = self.ok(&["exec", &format!("{service}/0"), "--", "sh", "-c", "echo $VOLUME_DATA"]);
        (replica(&status, service)["node"].as_str().unwrap().to_owned(), directory.trim().into())
    }
}

fn replica<'a>(status: &'a Value, service: &str) -> &'a Value {
    let services = status["services"].as_array().unwrap();
    services.iter().find(|one| one["name"] == service).map_or(&Value::Null, |one| &one["replicas"][0])
}

/// Returns the number of lines in a database's log, which must be all numbers from 1 on.
fn complete(directory: &std::path::Path) -> usize {
    let log = fs::read_to_string(directory.join("log")).unwrap_or_default();
    // The last line may be incomplete.
    let lines: Vec<&str> = log.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
    for (at, line) in lines.iter().enumerate() {
        assert_eq!(line.trim(), (at + 1).to_string(), "in {}", directory.display());
    }
    lines.len()
}

#[test]
fn data_follows_the_service_that_names_it() {
    let shop = Shop::start(&database("db", "volume()"));
    let (home, directory) = shop.home("db");
    let named = database("db", "volume(name = \"orders\")");
    let plan = shop.plan(&named);
    assert!(plan.contains(&format!("its volume \"data\" stays on {home}, and is called orders from now on")), "{plan}");
    let pid = |service: &str| replica(&shop.cluster.environment.json(["status", "--json"]), service)["pid"].clone();
    let before = pid("db");
    shop.apply(&named);
    assert_eq!(pid("db"), before, "a name restarts nothing");

    let renamed = database("postgres", "volume(name = \"orders\")");
    let plan = shop.plan(&renamed);
    assert!(plan.contains(&format!("volume postgres/0  takes over the volume \"data\" of db/0 on {home}")), "{plan}");
    assert!(!plan.contains("stays on"), "{plan}");
    shop.apply(&renamed);
    let written = complete(&directory);
    assert_eq!(shop.home("postgres"), (home.clone(), directory.clone()));
    wait_for("new data", || complete(&directory) > written);

    // Another service of the first name gets a volume of its own.
    let other = database("db", "volume()").replace(NODES, "");
    let other = other.trim();
    shop.apply(&format!("{renamed}\n{other}"));
    assert_ne!(shop.home("db").1, directory);
    complete(&directory);
    let taken = format!("{renamed}\n{}", other.replace("volume()", "volume(name = \"orders\")"));
    shop.cluster.environment.write("taken.star", &taken);
    let refused = shop.cluster.environment.run(["check", "taken.star"]);
    assert!(
        refused.code != Some(0) && refused.stderr.contains("two services claim the named volume \"orders\""),
        "{refused:#?}"
    );
}

#[test]
fn data_moves_to_another_node_and_into_a_file_without_a_gap() {
    let shop = Shop::start(&database("db", "volume()"));
    let (home, directory) = shop.home("db");
    let other = if home == "n1" { "n2" } else { "n1" };
    wait_for("some data", || complete(&directory) > 20);
    for (node, expected) in [("n9", "node n9 is not declared"), (home.as_str(), "already")] {
        let refused = shop.cluster.environment.run(["volume", "move", "db/0", node, "--yes"]);
        assert!(refused.code == Some(1) && refused.stderr.contains(expected), "{refused:#?}");
    }
    shop.ok(&["node", "cordon", other]);
    let refused = shop.cluster.environment.run(["volume", "move", "db/0", other, "--yes"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("cannot run on"), "{refused:#?}");
    shop.ok(&["node", "uncordon", other]);

    let reported = shop.ok(&["volume", "move", "db/0", other, "--yes"]);
    assert!(
        reported.contains(&format!("the volumes of db/0 are on {other}")) && reported.contains("it was down for"),
        "{reported}"
    );
    let (node, moved) = shop.home("db");
    assert_eq!(node, other);
    let old = complete(&directory);
    let new = complete(&moved);
    wait_for("new data", || complete(&moved) > new);
    assert!(old > 20 && new >= old, "{old} {new}");
    assert_eq!(complete(&directory), old, "the original stays as it was");
    let list = shop.ok(&["volume", "list"]);
    assert!(list.contains("another node has a newer copy"), "{list}");

    let file = shop.cluster.environment.path("db.tar");
    let file = file.to_str().unwrap();
    let saved = shop.cluster.environment.run(["volume", "export", "db/0", file]);
    assert!(saved.code == Some(0) && saved.stderr.contains("db/0 was stopped for"), "{saved:#?}");
    let listed = Command::new("tar").args(["-tf", file]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&listed.stdout), "data\ndata/log\n");
    let saved = Command::new("tar").args(["-xOf", file, "data/log"]).output().unwrap().stdout.len();
    let refused = shop.cluster.environment.run(["volume", "import", "db/0", file]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--replace"), "{refused:#?}");
    wait_for("more data than is saved", || fs::metadata(moved.join("log")).unwrap().len() > saved as u64 + 1_000);
    shop.ok(&["volume", "import", "db/0", file, "--replace"]);
    assert!(fs::metadata(moved.join("log")).unwrap().len() < saved as u64 + 900, "it goes on from what was saved");
    complete(&moved);
}

#[test]
fn a_move_to_a_node_that_dies_leaves_the_data_where_it_was() {
    let mut shop = Shop::start(&database("db", "volume()"));
    let (home, directory) = shop.home("db");
    let other = if home == "n1" { "n2" } else { "n1" };
    // The database takes half a second to shut down, so the copy cannot be complete before this.
    shop.ok(&["volume", "move", "db/0", other, "--yes", "--no-wait"]);
    shop.cluster.kill(other);
    shop.cluster.until("the move is given up", &["volume", "list", "--json"], |list| {
        list["volumes"].as_array().is_some_and(|volumes| volumes.iter().all(|volume| volume["moving"].is_null()))
    });
    assert_eq!(shop.home("db"), (home.clone(), directory.clone()));
    let events = shop.ok(&["events"]);
    assert!(
        events.contains(&format!("move aborted, volumes stay on {home}: destination node {other} is gone")),
        "{events}"
    );

    shop.cluster.agent(other, &["s1"], &[]);
    let is_back = |list: &Value| list["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "ready");
    shop.cluster.until("the node is back", &["node", "list", "--json"], is_back);
    shop.ok(&["volume", "move", "db/0", other, "--yes"]);
    let (node, moved) = shop.home("db");
    assert_eq!(node, other);
    assert!(complete(&moved) >= complete(&directory));
}

#[test]
fn a_move_that_fails_before_its_cutover_restarts_nothing() {
    let shop = Shop::start(&database("db", "volume()"));
    let (home, directory) = shop.home("db");
    let other = if home == "n1" { "n2" } else { "n1" };
    let pid = || replica(&shop.cluster.environment.json(["status", "--json"]), "db")["pid"].clone();
    let before = pid();
    let volumes = shop.cluster.data(other).join("volumes");
    fs::create_dir_all(&volumes).unwrap();
    fs::write(volumes.join(".incomplete"), "a file in the place of the staging directory").unwrap();
    assert_eq!(shop.cluster.environment.run(["volume", "move", "db/0", other, "--yes"]).code, Some(1));
    let events = shop.ok(&["events"]);
    assert!(events.contains("cannot write a file on the target") && !events.contains("the last changes"), "{events}");
    let written = complete(&directory);
    wait_for("new data", || complete(&directory) > written + 50);
    assert_eq!(pid(), before);
}

#[test]
fn a_database_resumes_with_its_data_on_another_node() {
    require::root();
    require::program("psql");
    let node = "node(\"n1\", cpu = 2, memory = \"2GiB\")";
    let shop = Shop::start(&crate::system::users::FILE.replace(node, &format!("{node}\n{}", node.replace("n1", "n2"))));
    let (home, _) = shop.home("db");
    let sql = |text: &str| {
        let command = format!("psql -h \"$VOLUME_DATA\" -p \"$PORT_SQL\" -tAc '{text}' postgres");
        shop.ok(&["exec", "db/0", "--", "sh", "-c", &command])
    };
    sql("create table orders as select generate_series(1, 10000) as number");
    shop.ok(&["volume", "move", "db/0", if home == "n1" { "n2" } else { "n1" }, "--yes"]);
    assert_ne!(shop.home("db").0, home);
    assert_eq!(sql("select count(*), sum(number) from orders").trim(), "10000|50005000");
}

#[test]
fn a_standby_takes_over_from_a_drained_node_and_from_a_dead_one() {
    let mut shop = Shop::start(&database("db", "volume(standby = standby(max_loss = \"20s\"))"));
    let wait_for_copy = |shop: &Shop, node: &str| {
        let has_copy =
            |status: &Value| status["standbys"][0]["node"] == node && status["standbys"][0]["copied_at"].is_u64();
        shop.cluster.until("the standby has a copy", &["status", "--json"], has_copy);
    };
    let (home, original) = shop.home("db");
    let other = if home == "n1" { "n2" } else { "n1" };
    wait_for_copy(&shop, other);

    // The original is deleted once it has a successor, and this link shows its last state.
    let last_state = shop.cluster.environment.path("");
    fs::hard_link(original.join("log"), last_state.join("log")).unwrap();
    shop.ok(&["node", "drain", &home, "--yes"]);
    shop.cluster.until("it has switched over", &["status", "--json"], |status| replica(status, "db")["node"] == other);
    let switched = shop.home("db").1;
    let drained = complete(&last_state);
    assert!(drained > 0 && complete(&switched) >= drained);
    shop.ok(&["node", "uncordon", &home]);
    wait_for_copy(&shop, &home);

    shop.cluster.kill(other);
    shop.cluster.until("it has failed over", &["status", "--json"], |status| replica(status, "db")["node"] == *home);
    let (fenced, directory) = (complete(&switched), shop.home("db").1);
    assert!(complete(&directory) >= drained);
    let events = shop.ok(&["events"]);
    assert!(events.contains(&format!("failed over to {home}, without the writes from 20")), "{events}");

    shop.cluster.agent(other, &["s1"], &[]);
    wait_for_copy(&shop, other);
    let list = shop.ok(&["volume", "list"]);
    assert!(list.contains("its standby has taken over, without the last writes"), "{list}");
    assert_eq!(complete(&switched), fenced, "the orphan stays as it was");
}
