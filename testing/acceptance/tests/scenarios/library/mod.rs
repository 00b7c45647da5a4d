//! The modules of docs/library.md on installed machines, with images made of this machine's packages.

mod operations;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::process::Command;
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

use icefield_acceptance::{Machine, Network, Shell, wait_for};
use icefield_lab::{S3Server, TestImage, require};
use serde_json::Value;
use tempfile::TempDir;

const PRELUDE: &str = r#"
load("@icefield/postgres.star", "postgres")
load("@icefield/s3.star", "s3_store")
load("@icefield/valkey.star", "valkey")
node("main")
image = archive("image.tar")
small = {"wal_keep_size": "64MB"}
def client(stores, env):
    names = [store.name for store in stores]
    service("client", run = exec(["/opt/run", "python3", "$FILE_WRITER"]), files = [file("writer", content = text_file("writer.py"))],
        env = env, uses = names, after = names, volumes = {"data": volume()}, require = {"node": "main"},
        update = rolling(healthy_for = "1s"))
"#;

/// The machine `main`, which runs the server, the client and the operator's commands, and further nodes.
struct LibraryCluster {
    main: Machine,
    nodes: BTreeMap<String, Machine>,
    network: Rc<Network>,
}

impl LibraryCluster {
    /// Installs the machines, and builds an image with these parts of `image.sh`.
    fn install(nodes: &[&str], parts: &[&str]) -> Self {
        require::programs(&["pg_ctlcluster", "/usr/lib/python3/dist-packages/psycopg2/__init__.py"]);
        let network = Network::new();
        let mut cluster =
            Self { main: Machine::new(&network, "main"), nodes: BTreeMap::new(), network: Rc::clone(&network) };
        let operator = cluster.operator();
        cluster.main.copy_program();
        build_image(parts).write_archive(&operator.host_path("/root/image.tar"));
        fs::write(operator.host_path("/root/writer.py"), include_str!("../../../library/writer.py")).unwrap();
        operator.run("icefield install --new-cluster --yes");
        for name in nodes {
            let machine = Machine::new(&network, name);
            operator.run(&format!("icefield install --on ssh://root@{} --yes", machine.address()));
            cluster.nodes.insert((*name).to_owned(), machine);
        }
        cluster
    }

    fn operator(&self) -> Shell {
        self.main.shell()
    }

    #[track_caller]
    fn apply(&self, declarations: &str) {
        self.apply_in("cluster('c', lease = '10s')", declarations);
    }

    #[track_caller]
    fn apply_in(&self, cluster: &str, declarations: &str) {
        let mut file = format!("{PRELUDE}{cluster}\n{declarations}\n");
        for name in self.nodes.keys() {
            writeln!(file, "node('{name}', labels = {{'role': 'data'}})").unwrap();
        }
        fs::write(self.operator().host_path("/root/icefield.star"), file).unwrap();
        self.operator().run("icefield apply --yes --timeout 290s");
    }

    /// Runs a script without single quotes in a replica, until it succeeds.
    #[track_caller]
    fn exec(&self, replica: &str, script: &str) -> String {
        wait_for(script, || self.operator().try_run(&format!("icefield exec {replica} -- sh -ec '{script}'")))
    }

    /// Returns the status of `db`.
    fn database(&self) -> Value {
        let status = wait_for("the status", || self.operator().try_run("icefield status --json"));
        let status: Value = serde_json::from_str(&status).unwrap();
        status["services"].as_array().unwrap().iter().find(|service| service["name"] == "db").unwrap().clone()
    }

    /// Returns the placed replicas of `db`, each with its node.
    fn replicas(&self) -> BTreeMap<String, String> {
        let placed = |replica: &Value| Some((format!("db/{}", replica["index"]), replica["node"].as_str()?.to_owned()));
        self.database()["replicas"].as_array().unwrap().iter().filter_map(placed).collect()
    }

    /// Returns the active replica of `db`, if there is exactly one.
    fn active(&self) -> Option<String> {
        let db = self.database();
        let is_active = |replica: &&Value| replica["message"].as_str().is_some_and(|text| text.starts_with("active"));
        let active: Vec<&Value> = db["replicas"].as_array().unwrap().iter().filter(is_active).collect();
        (active.len() == 1).then(|| format!("db/{}", active[0]["index"]))
    }

    /// Waits until all replicas of `db` are healthy and one is active. Returns that replica and its node.
    #[track_caller]
    fn settled_primary(&self) -> (String, String) {
        wait_for("a primary and two standbys", || {
            let db = self.database();
            let primary = self.active().filter(|_| db["healthy"] == 3);
            primary.and_then(|primary| self.replicas().remove_entry(&primary)).ok_or_else(|| db.to_string())
        })
    }

    /// Waits until a new write is acknowledged. Returns all acknowledged writes, each of which is its Unix time in milliseconds.
    #[track_caller]
    fn acknowledged(&self) -> BTreeSet<u128> {
        let start = now();
        wait_for("an acknowledged write", || {
            let writes = numbers(&self.exec("client", "cat $VOLUME_DATA/acknowledged"));
            if writes.last() > Some(&start) { Ok(writes) } else { Err(format!("the last is {:?}", writes.last())) }
        })
    }

    /// Asserts that the client's database has the `expected` writes, and returns all that it has.
    #[track_caller]
    fn assert_stored(&self, expected: &BTreeSet<u128>) -> BTreeSet<u128> {
        let stored = numbers(&self.exec("client", r#"/opt/run psql "$DATABASE_URL" -Atc "TABLE writes""#));
        let lost: Vec<_> = expected.difference(&stored).collect();
        assert!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");
        stored
    }

    /// Returns the errors that the client has logged.
    fn client_errors(&self) -> String {
        self.operator().run("icefield logs client -n 10000")
    }

    #[track_caller]
    fn amcheck(&self, replica: &str) {
        self.exec(replica, "/usr/lib/postgresql/*/bin/pg_amcheck --install-missing --heapallindexed app");
    }
}

impl Drop for LibraryCluster {
    #[expect(clippy::print_stderr, reason = "a failed test shows the state of its machines")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "set +e; for name in db copy cache files client shop/db shop-staging/db; do icefield logs $name -n 40; done
                icefield events -n 40; icefield status; icefield status db; df -h /";
            let (Ok(output) | Err(output)) = self.operator().try_run(script);
            eprintln!("{output}");
        }
    }
}

pub(crate) fn build_image(parts: &[&str]) -> TestImage {
    let directory = TempDir::new().unwrap();
    let mut script = Command::new("sh");
    script.args(["-ec", include_str!("../../../library/image.sh"), "image.sh"]).args(parts).current_dir(&directory);
    let output = script.env("TOOLS", icefield_acceptance::tools()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    TestImage::busybox().layer(output.stdout)
}

pub(crate) fn numbers(lines: &str) -> BTreeSet<u128> {
    lines.lines().map(|line| line.parse().unwrap()).collect()
}

pub(crate) fn now() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()
}

mod platforms {
    use super::*;

    const REPLICATED: &str = r#"
db = postgres("db", replicas = 3, image = image, settings = small, require = {"role": "data"}, backup = dict(target = node_target("main")))
"#;
    const CLIENT: &str = r#"client([db], {"DATABASE_URL": db.url})"#;

    fn replicated(nodes: &[&str]) -> LibraryCluster {
        require::programs(&["patroni", "/usr/bin/etcd", "/usr/lib/python3/dist-packages/etcd/__init__.py"]);
        let cluster = LibraryCluster::install(nodes, &["postgres", "patroni"]);
        cluster.apply(&format!("{REPLICATED}{CLIENT}"));
        cluster
    }

    #[test]
    #[expect(clippy::print_stderr, reason = "docs/library.md gives this time")]
    fn postgres_survives_the_destruction_of_its_primary() {
        let mut cluster = replicated(&["n1", "n2", "n3", "n4"]);
        let operator = cluster.operator();
        let (primary, node) = cluster.settled_primary();
        cluster.acknowledged();

        cluster.nodes.remove(&node).unwrap().power_off();
        let destroyed = now();
        let acknowledged = cluster.acknowledged();
        let outage = now() - destroyed;
        eprintln!("writes resumed after {outage} ms");
        cluster.assert_stored(&acknowledged);
        assert!(outage < 60_000, "writes must resume within a minute");

        operator.run(&format!("icefield node remove {node} --force --yes; icefield volume release {primary} --yes"));
        cluster.settled_primary();

        // This rollout restarts each member, so the new one must count for the quorum.
        cluster.apply(&format!("{}{CLIENT}", REPLICATED.replace("small", "{'wal_keep_size': '80MB'}")));
        cluster.assert_stored(&cluster.acknowledged());
        cluster.amcheck(&cluster.settled_primary().0);
    }

    #[test]
    fn replicated_postgres_is_restored_in_place_and_into_another_service() {
        let cluster = replicated(&["n1", "n2", "n3"]);
        let operator = cluster.operator();
        // Neither Patroni nor etcd obeys other services of the namespace.
        assert_eq!(cluster.exec("client", "curl -so /dev/null -w %{http_code} -d {} 0.$DB_HOST:8008/restart"), "401");
        for url in ["http://0.$DB_HOST:2379", "https://0.$DB_HOST:2380", "https://0.$DB_HOST:2381"] {
            assert_eq!(cluster.exec("client", &format!("curl -sk {url}/version || echo refused")), "refused\n");
        }

        let before = cluster.acknowledged();
        operator.run("icefield backup create db/0");
        let later = cluster.acknowledged().pop_last().unwrap();
        assert_eq!(cluster.client_errors(), "", "a request has failed");

        operator.run("icefield backup restore db --yes");
        cluster.amcheck(&cluster.settled_primary().0);
        cluster.acknowledged();
        assert!(!cluster.assert_stored(&before).contains(&later));

        let copy = r#"db = postgres("copy", image = image, require = {"role": "data"})"#;
        cluster.apply(&format!("{REPLICATED}{copy}\n{CLIENT}"));
        operator.run("icefield backup restore copy --from db/0 --yes");
        cluster.acknowledged();
        cluster.assert_stored(&before);
        cluster.amcheck("copy");
    }

    #[test]
    fn a_team_pushes_postgres_and_restores_it_into_a_branch() {
        const FLEET: &str = "node('main')\nnamespace('shop', replicas = 4, memory = '2GiB', host_processes = True)\n";
        let cluster = LibraryCluster::install(&[], &["postgres"]);
        let s3 = cluster.main.serve_s3();
        let shell = cluster.operator();
        let write = |path: &str, text: String| fs::write(shell.host_path(path), text).unwrap();
        let address = cluster.main.address();
        let as_alice = |command: &str| {
            shell.run(&format!("ICEFIELD_TOKEN=$(cat alice) icefield --server https://{address}:7700 {command}"))
        };
        let push = |refspec: &str| shell.try_run(&format!("git -C shop push ssh://git@{address}:7722/shop {refspec}"));
        let sql = |namespace: &str, query: &str| {
            let psql = format!(r#"/opt/run psql "$DATABASE_URL" -Atc "{query}""#);
            cluster.exec(&format!("{namespace}/client/0"), &psql)
        };

        write("/root/icefield.star", format!("cluster('c')\n{FLEET}"));
        write("/root/shop.star", format!("{PRELUDE}db = postgres('db', image = image)\n{CLIENT}\n"));
        shell.run(
            "icefield install --new-cluster --git --yes; icefield apply --yes
            icefield auth token create alice --role deployer --namespace shop --ssh-key .ssh/id_ed25519.pub > alice
            git init -b main shop; mv image.tar writer.py shop; mv shop.star shop/icefield.star
            cd shop; git add --all; git -c user.name=Alice -c user.email=alice@shop.test commit --message Shop",
        );
        wait_for("the git endpoint", || shell.try_run(&format!("ssh-keyscan -p 7722 {address} | grep ssh-")));
        let refusal = push("main").unwrap_err();
        assert!(refusal.contains("ask an operator to give the cluster a backup target"), "{refusal}");

        shell.run(&format!("printf {} | icefield secret set id", S3Server::ACCESS_KEY));
        shell.run(&format!("printf {} | icefield secret set key", S3Server::SECRET_KEY));
        let target = format!("s3_target('{}', access_key = secret('id'), secret_key = secret('key'))", s3.bucket_url());
        write("/root/icefield.star", format!("cluster('c', backup = backup(target = {target}))\n{FLEET}"));
        shell.run("icefield apply --yes");
        push("main").unwrap();
        sql("shop", "CREATE TABLE orders AS SELECT 42");
        as_alice("backup create shop/db/0");

        push("main:staging").unwrap();
        let password = |client| cluster.exec(client, "echo $DATABASE_URL | cut -d: -f3 | cut -d@ -f1");
        assert_ne!(password("shop/client/0"), password("shop-staging/client/0"));
        as_alice("backup restore shop-staging/db --from shop/db --yes");
        assert_eq!(sql("shop-staging", "TABLE orders"), "42\n");
        sql("shop-staging", "DROP TABLE orders");

        push(":staging").unwrap();
        wait_for("the branch's volumes to be removed", || {
            let removal = shell.try_run("icefield volume remove shop-staging/db/0 main --yes");
            let volumes = shell.try_run("icefield volume list")?;
            if volumes.contains("shop-staging/db") { Err(format!("{removal:?}\n{volumes}")) } else { Ok(()) }
        });
        assert_eq!(sql("shop", "TABLE orders"), "42\n");
    }

    #[test]
    fn idle_postgres_keeps_its_data_and_wakes_for_its_clients() {
        let cluster = LibraryCluster::install(&[], &["postgres"]);
        let operator = cluster.operator();
        let address = cluster.main.address();
        operator.run("printf sesame | icefield secret set db-password");
        // The client connects only once, so the database must be ready before it starts.
        cluster.apply(
            r#"
db = postgres("db", image = image, idle = "1s", backup = False)
serve = "/usr/lib/postgresql/*/bin/psql $$URL -qAtc 'CREATE TABLE IF NOT EXISTS orders (id int); TABLE orders' > /tmp/index.html"
service("client", run = container(image, ["sh", "-c", serve + " && exec httpd -f -p 8000 -h /tmp"]), env = {"URL": db.url},
    replicas = auto(min = 0, idle = "1s"), ports = {"http": 8000}, health = tcp("http"), uses = ["db"], after = ["db"],
    restart = "never", stop_grace = "1s", update = rolling(healthy_for = "1s"))
gateway("public", routes = [route("/*", to = "client"), route("6432/tcp", to = "db")])"#,
        );
        let run_while_asleep = |command: &str| {
            wait_for("the database to sleep", || {
                let status: Value = serde_json::from_str(&operator.try_run("icefield status --json")?).unwrap();
                let services = status["services"].as_array().unwrap();
                let mut lazy = services.iter().filter(|service| service["name"] != "public");
                let is_asleep = |service: &Value| service["replicas"].as_array().is_none_or(Vec::is_empty);
                if !lazy.all(is_asleep) {
                    return Err(status.to_string());
                }
                operator.try_run("test -z \"$(grep -sx postgres /proc/[0-9]*/comm)\"")
            });
            operator.run(command)
        };
        let psql = format!("/opt/run psql postgresql://app:sesame@{address}:6432/app -qAt");

        // The silent session outlasts the idle timeout.
        run_while_asleep(&format!("{psql} -c 'SELECT pg_sleep(15); INSERT INTO orders VALUES (42)'"));
        assert_eq!(run_while_asleep(&format!("{psql} -c 'TABLE orders'")), "42\n");
        assert_eq!(run_while_asleep(&format!("curl -fsS http://{address}/")), "42\n");
    }

    #[test]
    fn single_stores_are_restored_and_their_passwords_rotated() {
        require::programs(&["valkey-server", "valkey-cli", "weed"]);
        let cluster = LibraryCluster::install(&["n1"], &["postgres", "valkey", "weed"]);
        cluster.apply(
            r#"
common = dict(image = image, require = {"role": "data"})
db = postgres("db", **common)
cache = valkey("cache", **common)
files = s3_store("files", **common)
client([db, cache, files], files.env | {"DATABASE_URL": db.url, "CACHE_URL": cache.url})"#,
        );
        let cache_url = cluster.exec("client", "printf %s $CACHE_URL");
        let valkey = |arguments: &str| cluster.exec("cache", &format!("unset REDISCLI_AUTH; valkey-cli {arguments}"));
        let s3 = |arguments: &str| {
            let login = "--aws-sigv4 aws:amz:$AWS_REGION:s3 -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY";
            let headers = "-H x-amz-content-sha256:UNSIGNED-PAYLOAD -H content-type:text/plain";
            cluster.exec("client", &format!("curl -fsS {login} {headers} $AWS_ENDPOINT_URL_S3/data/key {arguments}"))
        };
        let write = |value: &str| {
            valkey(&format!("-e -u {cache_url} set key {value}"));
            s3(&format!("-X PUT -d {value}"));
            cluster.acknowledged()
        };

        let before = write("before");
        assert!(valkey("get key").starts_with("NOAUTH"));
        assert_eq!(cluster.exec("client", "curl -so /dev/null -w %{http_code} $AWS_ENDPOINT_URL_S3/data/key"), "403");
        let grpc = "curl -s --http2-prior-knowledge $FILES_HOST:18333 || echo refused";
        assert_eq!(cluster.exec("client", grpc), "refused\n");
        cluster.exec("client", "/opt/run psql postgresql://app:wrong@$DB_HOST 2>&1 | grep authentication.failed");

        // The session that holds a backup's replication slot is idle.
        cluster.exec("db", r#"psql -c "ALTER DATABASE postgres SET idle_session_timeout = 10""#);
        cluster.operator().run("for name in db cache files; do icefield backup create $name/0; done");
        let later = write("later").pop_last().unwrap();
        cluster.operator().run("for name in db cache files; do icefield backup restore $name --yes; done");
        assert_eq!(valkey(&format!("-e -u {cache_url} get key")), "before\n");
        assert_eq!(s3(""), "before");
        assert!(!cluster.assert_stored(&before).contains(&later));
        cluster.amcheck("db");

        let operator = cluster.operator();
        let processes =
            || operator.run(r#"for name in db cache files; do icefield status $name --json; done | grep '"pid"'"#);
        let restored = cluster.acknowledged().pop_last().unwrap();
        let before = (processes(), cluster.client_errors());
        let old = cluster.exec("client", "echo $DATABASE_URL -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY");
        let (database_url, s3_login) = old.trim().split_once(' ').unwrap();
        // The pause keeps the client on the old passwords, while the stores learn the new ones.
        operator.run("for name in db cache files; do echo new | icefield secret set $name-password; done");
        operator.run("icefield rollout pause client");
        cluster.exec("client", "/opt/run psql postgresql://app:new@$DB_HOST -c SELECT");
        assert_eq!(valkey("-e -a new get key"), "before\n");
        assert_eq!(s3("-u admin:new"), "before");
        assert_eq!(valkey(&format!("-e -u {cache_url} get key")), "before\n");
        assert_eq!(s3(s3_login), "before");
        cluster.acknowledged();

        operator.run("icefield rollout resume client");
        cluster.exec("client", &format!("/opt/run psql {database_url} -c SELECT 2>&1 | grep authentication.failed"));
        valkey(&format!("-u {cache_url} get key 2>&1 | grep WRONGPASS"));
        s3(&format!("{s3_login} 2>&1 | grep 403"));
        assert_eq!(s3(""), "before");

        operator
            .run(r#"for name in db cache files; do printf %s "a'b\"c\n@" | icefield secret set $name-password; done"#);
        operator.run("icefield rollout status client");
        let cache_url = cluster.exec("client", "printf %s $CACHE_URL");
        assert_eq!((s3(""), valkey(&format!("-e -u {cache_url} get key"))), ("before".into(), "before\n".into()));
        cluster.assert_stored(&cluster.acknowledged().split_off(&restored));
        assert_eq!((processes(), cluster.client_errors()), before);
    }
}
