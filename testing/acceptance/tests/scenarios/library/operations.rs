//! Routine work, faults and the runbooks of docs/library.md on `postgres(replicas = 3)`, while a client writes.
#![expect(
    clippy::print_stderr,
    reason = "the log shows the operations, and the interruptions that docs/library.md gives"
)]

use std::collections::BTreeSet;

use icefield_acceptance::{Machine, wait_for};
use icefield_lab::require;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;

use super::{LibraryCluster, now};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

struct Database {
    cluster: LibraryCluster,
    replicas: u32,
    max_connections: u32,
    /// The time before which a restore has discarded writes on purpose, in Unix milliseconds.
    restored: u128,
}

type Operation = (&'static str, fn(&mut Database));

const OPERATIONS: [Operation; 13] = [
    ("change a setting", Database::change_setting),
    ("shrink and grow", Database::shrink_and_grow),
    ("shrink with an invalid setting", Database::fail_to_shrink),
    ("patch all nodes", Database::patch_nodes),
    ("fill the primary's disk", Database::fill_disk),
    ("lose the primary's machine", Database::lose_one_machine),
    ("lose two machines", Database::lose_two_machines),
    ("let a standby miss WAL", Database::miss_wal),
    ("restore with a machine down", Database::restore),
    ("hang the primary", Database::hang_primary),
    ("rotate the password", Database::rotate_password),
    ("change the cluster's password", Database::change_cluster_password),
    ("damage a standby", Database::damage_standby),
];

impl Database {
    fn start(replicas: u32) -> Self {
        require::programs(&["patroni", "/usr/bin/etcd", "/usr/lib/python3/dist-packages/etcd/__init__.py"]);
        let cluster = LibraryCluster::install(&NODES, &["postgres", "patroni"]);
        let database = Self { cluster, replicas, max_connections: 100, restored: 0 };
        database.apply();
        database
    }

    fn apply(&self) {
        let Self { replicas, max_connections, .. } = self;
        self.cluster.apply(&format!(
            r#"
settings = small | {{"max_connections": {max_connections}, "max_wal_size": "64MB", "max_slot_wal_keep_size": "64MB"}}
db = postgres("db", replicas = {replicas}, image = image, settings = settings, require = {{"role": "data"}},
    backup = dict(target = node_target("main")))
client([db], {{"DATABASE_URL": db.url}})"#
        ));
    }

    fn run(&self, script: &str) -> String {
        self.cluster.operator().run(script)
    }

    fn perform(&mut self, (name, operation): Operation) {
        eprintln!("{name}");
        let start = now();
        operation(self);
        self.cluster.settled_primary();
        let writes = self.check();
        let times: Vec<u128> = writes.range(start..).copied().collect();
        let gaps: Vec<u128> = times.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap > 1_000).collect();
        eprintln!("  took {} s; writes were interrupted for {gaps:?} ms", (now() - start) / 1_000);
    }

    /// Asserts that no acknowledged write is lost, and that no connection has ever missed one. Returns these writes.
    fn check(&self) -> BTreeSet<u128> {
        let writes = self.cluster.acknowledged().split_off(&self.restored);
        self.cluster.assert_stored(&writes);
        let lost = super::numbers(&self.cluster.exec("client", "cat $VOLUME_DATA/lost")).split_off(&self.restored);
        assert!(lost.is_empty(), "a connection has seen a database without {lost:?}");
        writes
    }

    /// Returns the replicas of the standbys, each with its node.
    fn standbys(&self) -> Vec<(String, String)> {
        let (primary, _) = self.cluster.settled_primary();
        self.cluster.replicas().into_iter().filter(|(replica, _)| *replica != primary).collect()
    }

    fn timeline(&self) -> u32 {
        let query = r#"psql -Atc "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)""#;
        u32::from_str_radix(self.cluster.exec(&self.cluster.settled_primary().0, query).trim(), 16).unwrap()
    }

    fn wait_for_condition(&self, words: &str) {
        wait_for(words, || self.cluster.operator().try_run(&format!("icefield status | grep -F '{words}'")));
    }

    fn change_setting(&mut self) {
        // A higher limit applies with one handover. A lower one needs another restart of the primary.
        for step in [20, -10] {
            let before = self.timeline();
            self.max_connections = self.max_connections.strict_add_signed(step);
            self.apply();
            assert_eq!(self.timeline(), before + 1, "the primary must hand over once");
            for (replica, _) in self.cluster.replicas() {
                let setting = format!(r#"psql -Atc "SHOW max_connections" | grep -x {}"#, self.max_connections);
                self.cluster.exec(&replica, &setting);
            }
        }
    }

    fn rotate_password(&mut self) {
        let before = (self.timeline(), self.cluster.client_errors());
        let old = self.cluster.exec("client", "printf %s $DATABASE_URL");
        let password = format!("p{}", now());
        self.run(&format!("echo {password}/+= | icefield secret set db-password"));
        self.cluster.exec("client", &format!("echo $DATABASE_URL | grep :{password}%2F%2B%3D@"));
        self.cluster.exec("client", &format!("/opt/run psql {old} -c SELECT 2>&1 | grep authentication.failed"));
        self.check();
        assert_eq!((self.timeline(), self.cluster.client_errors()), before, "a write has failed");
    }

    fn change_cluster_password(&mut self) {
        self.run(&format!("echo p{} | icefield secret set db-cluster", now()));
        let steps = "icefield service scale db 0; icefield rollout retry db; icefield service scale db --reset";
        wait_for("the advice", || self.cluster.operator().try_run(&format!("icefield logs db | grep -F '{steps}'")));
        self.check();
        self.wait_for_condition("the rollout of db was rolled back");
        self.run(steps);
        self.run("icefield rollout status db");
    }

    fn damage_standby(&mut self) {
        let (replica, node) = self.standbys().remove(0);
        self.cluster.exec(&replica, "rm -r $PGDATA/base/*");
        self.run(&format!("icefield node drain {node} --yes --wait; icefield volume release {replica} --yes"));
        self.run(&format!("icefield node uncordon {node}"));
        self.cluster.settled_primary();
        self.cluster.exec(&replica, r#"psql app -c "SELECT count(*) FROM writes""#);
    }

    fn resize(&mut self, replicas: u32) {
        self.replicas = replicas;
        self.apply();
        assert_eq!(self.cluster.replicas().len(), replicas as usize);
        self.check();
    }

    fn shrink_and_grow(&mut self) {
        self.resize(1);
        let refusal = self.cluster.operator().try_run("icefield service scale db 2").unwrap_err();
        assert!(refusal.contains("runs with 1 replica"), "{refusal}");
        self.resize(3);
    }

    fn fail_to_shrink(&mut self) {
        let edit = r#"sed -i 's/replicas = 3/replicas = 1/; s/"max_wal_size"/"no_such_setting"/' icefield.star"#;
        self.run(&format!("{edit}; icefield apply --yes --timeout 290s || test $? = 3"));
        self.wait_for_condition("the rollout of db was rolled back");
        self.check();
        self.resize(3);
    }

    fn patch_nodes(&mut self) {
        for name in NODES {
            self.run(&format!("icefield node drain {name} --yes --wait"));
            let machine = self.cluster.nodes.get_mut(name).unwrap();
            machine.shell().run("sync");
            machine.power_off();
            machine.power_on();
            self.run(&format!("icefield node uncordon {name}"));
        }
    }

    fn fill_disk(&mut self) {
        let (primary, node) = self.cluster.settled_primary();
        let shell = self.cluster.nodes[&node].shell();
        shell.run("fallocate -l $(($(df --output=avail -B1 / | tail -1) - (110 << 20))) /first");
        self.wait_for_condition(&format!("node {node}: the disk of"));
        shell.run("cat /dev/zero > /second || true");
        wait_for("another primary", || match self.cluster.active() {
            Some(active) if active != primary => Ok(()),
            other => Err(format!("{other:?}")),
        });
        self.check();
        shell.run("rm /first /second");
    }

    fn hang_primary(&mut self) {
        let (_, node) = self.cluster.settled_primary();
        self.cluster.nodes[&node].shell().run("kill -STOP $(grep -lx postgres /proc/[0-9]*/comm | cut -d/ -f3)");
        self.check();
    }

    /// Replaces a machine by a new one with the same name.
    fn reinstall(&mut self, name: &str) {
        let machine = Machine::new(&self.cluster.network, name);
        self.wait_for_condition(&format!("node {name} is lost"));
        self.run(&format!("icefield install --on ssh://root@{} --rejoin --yes", machine.address()));
        self.cluster.nodes.insert(name.to_owned(), machine);
    }

    fn lose_one_machine(&mut self) {
        let (primary, node) = self.cluster.settled_primary();
        self.cluster.nodes.remove(&node).unwrap().power_off();
        self.check();
        self.reinstall(&node);
        let remedy = format!("icefield volume release {primary}");
        self.wait_for_condition(&format!("`{remedy}` lets it copy the data"));
        self.run(&format!("{remedy} --yes"));
    }

    fn lose_two_machines(&mut self) {
        let mut lost = self.standbys();
        let (survivor, _) = lost.remove(0);
        lost.push(self.cluster.settled_primary());
        // The survivor may lack the last writes, so these are made to reach it.
        self.run("icefield service scale client 0");
        let position = self.cluster.exec(&lost[1].0, r#"psql -Atc "SELECT pg_current_wal_lsn()""#);
        self.cluster.exec(
            &survivor,
            &format!(r#"psql -Atc "SELECT pg_last_wal_receive_lsn() >= \$\${}\$\$" | grep t"#, position.trim()),
        );
        for (_, node) in &lost {
            self.cluster.nodes.remove(node).unwrap().power_off();
        }
        self.wait_for_condition(&format!("continues with {survivor}, which may lack the last writes"));
        self.run(&format!("icefield volume release {} {} --yes", lost[0].0, lost[1].0));
        self.run("icefield service scale client --reset --no-wait");
        self.check();
        for (_, node) in &lost {
            self.reinstall(node);
        }
    }

    fn miss_wal(&mut self) {
        let (primary, _) = self.cluster.settled_primary();
        let (_, node) = self.standbys().remove(0);
        self.run(&format!("icefield node drain {node} --yes --wait"));
        let refusal = self.cluster.operator().try_run(&format!("icefield volume export {primary} db.tar")).unwrap_err();
        assert!(refusal.contains("cannot stop now"), "{refusal}");
        let step =
            r#"psql -qc "CREATE TABLE filler ()" -c "DROP TABLE filler" -c "SELECT pg_switch_wal()" -c CHECKPOINT"#;
        self.cluster.exec(&primary, &format!("for _ in $(seq 10); do {step}; done"));
        self.run(&format!("icefield node uncordon {node}"));
    }

    fn restore(&mut self) {
        let before = self.check();
        self.run("icefield backup create db");
        let (_, node) = self.standbys().remove(0);
        self.cluster.nodes.get_mut(&node).unwrap().power_off();
        self.wait_for_condition(&format!("node {node} is lost"));
        self.run("icefield backup restore db --yes");
        self.restored = now();
        self.check();
        self.cluster.assert_stored(&before);
        self.cluster.nodes.get_mut(&node).unwrap().power_on();
    }
}

mod platforms {
    use super::*;

    fn run(seed: u64) {
        let mut database = Database::start(1);
        database.check();
        database.perform(("grow", |database| database.resize(3)));
        let mut operations = OPERATIONS;
        operations.shuffle(&mut SmallRng::seed_from_u64(seed));
        for operation in operations {
            database.perform(operation);
        }
        database.cluster.amcheck(&database.cluster.settled_primary().0);
    }

    #[test]
    fn postgres_keeps_its_writes_through_all_operations_with_seed_1() {
        run(1);
    }

    #[test]
    fn postgres_keeps_its_writes_through_all_operations_with_seed_2() {
        run(2);
    }

    #[test]
    fn postgres_keeps_its_writes_through_all_operations_with_seed_3() {
        run(3);
    }
}
