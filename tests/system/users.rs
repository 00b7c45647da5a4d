//! Services that run as users of their own on a node of a real cluster. This needs an agent that runs as root.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use icefield_lab::require;

use crate::common::secure::LocalCluster;
use crate::common::{DevCluster, TestEnvironment, all_healthy};

/// PostgreSQL refuses to run as root, and looks up the name of its user.
pub(crate) const FILE: &str = r#"
cluster("shop")
node("n1", cpu = 2, memory = "2GiB")

START = """
    PATH="$(ls -d /usr/lib/postgresql/*/bin 2>/dev/null | tail -n 1):$PATH"
    test -e "$VOLUME_DATA/PG_VERSION" || initdb --no-sync --auth=trust "$VOLUME_DATA"
    exec postgres -D "$VOLUME_DATA" -k "$VOLUME_DATA" -h "" -p "$PORT_SQL"
"""

service("db", cpu = "100m", memory = "256MiB",
    run = exec(["sh", "$FILE_START_SH"]),
    files = [file("start.sh", content = START)],
    volumes = {"data": "1GiB"},
    ports = {"sql": dynamic()},
    health = command(["psql", "-h", "$VOLUME_DATA", "-p", "$PORT_SQL", "-c", "select 1", "postgres"], interval = "500ms", grace = "60s"))
"#;

#[test]
fn a_database_runs_on_its_volume() {
    require::root();
    require::program("psql");
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let file = cluster.environment.write("icefield.star", FILE);
    let apply = || cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes"]);
    apply();
    cluster.until("the database answers its health check", &["status", "--json"], all_healthy);
    let volume = crate::common::volume_data(&cluster.data("n1"), "db/0").unwrap();
    let owner = fs::metadata(&volume).unwrap().uid();
    assert!(owner > 65_535, "{owner} has the volume");

    // A user that the node does not allow is refused with a hint, and the database continues to run.
    cluster.environment.write("icefield.star", &FILE.replace("service(\"db\",", "service(\"db\", user = \"root\","));
    let plan = cluster.environment.run(["plan", file.to_str().unwrap()]);
    let reported = "start the agent of n1 with --allow-user root";
    assert!(plan.stdout.contains(reported) || plan.stderr.contains(reported), "{plan:#?}");
}

#[test]
fn a_service_of_a_dev_cluster_runs_as_another_user_with_its_files() {
    require::root();
    let environment = TestEnvironment::new();
    let text = r#"cluster("user")
node("n1", cpu = 2, memory = "2GiB")
service("db", run = exec(["sh", "-c", "touch $VOLUME_DATA/rows && cat $FILE_DB_CONF && id -u; exec sleep 999"]),
    user = "nobody", volumes = {"data": volume()}, files = [file("db.conf", content = "port = 5432\n")])
"#;
    let _cluster = DevCluster::start(&environment, &environment.write("icefield.star", text), None);
    assert_eq!(environment.ok(["logs", "db"]), "port = 5432\n65534\n");
}
