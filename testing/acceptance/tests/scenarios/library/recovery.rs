//! Point-in-time recovery and major upgrades of `postgres()`, while a client writes.

mod platforms {
    use std::collections::BTreeSet;
    use std::fs;

    use icefield_acceptance::{Machine, wait_for};
    use icefield_lab::{S3Server, require};

    use crate::library::{LibraryCluster, build_image, numbers};

    const CLIENT: &str = r#"client([db], {"DATABASE_URL": db.url})"#;

    /// A cluster with its backups in a bucket on another machine.
    struct BackedUp {
        cluster: LibraryCluster,
        s3: S3Server,
        _storage: Machine,
    }

    /// A time of the database, and the writes that were acknowledged before it.
    struct Moment {
        time: String,
        writes: BTreeSet<u128>,
        /// A write that was begun after it.
        later: u128,
    }

    impl BackedUp {
        fn install(nodes: &[&str], parts: &[&str], declarations: &str) -> Self {
            let cluster = LibraryCluster::install(nodes, parts);
            let storage = Machine::workstation(&cluster.network, "storage");
            let this = Self { s3: storage.serve_s3(), _storage: storage, cluster };
            this.run(&format!("printf {} | icefield secret set id", S3Server::ACCESS_KEY));
            this.run(&format!("printf {} | icefield secret set key", S3Server::SECRET_KEY));
            this.apply(declarations);
            this.run("icefield backup create db");
            this
        }

        fn apply(&self, declarations: &str) {
            let target =
                format!("s3_target('{}', access_key = secret('id'), secret_key = secret('key'))", self.s3.bucket_url());
            self.cluster.apply_in(
                &format!("cluster('c', backup = backup(target = {target}))"),
                &format!("{declarations}\n{CLIENT}"),
            );
        }

        #[track_caller]
        fn run(&self, script: &str) -> String {
            self.cluster.operator().run(script)
        }

        #[track_caller]
        fn assert_refused(&self, script: &str, error: &str) {
            let refusal = self.cluster.operator().try_run(script).unwrap_err();
            assert!(refusal.contains(error), "{refusal}");
        }

        fn sql(&self, query: &str) -> String {
            self.cluster.exec("client", &format!(r#"/opt/run psql "$DATABASE_URL" -Atc "{query}""#))
        }

        fn moment(&self) -> Moment {
            let writes = self.cluster.acknowledged();
            let time = self.sql("SELECT now()").trim().to_owned();
            Moment { time, writes, later: self.cluster.acknowledged().pop_last().unwrap() }
        }

        /// Restores `db` to `moment`, and checks that it has the writes before and not those after.
        #[track_caller]
        fn restore(&self, arguments: &str, moment: &Moment) {
            self.run(&format!("icefield backup restore {arguments} --at '{}' --yes", moment.time));
            self.cluster.acknowledged();
            assert!(!self.cluster.assert_stored(&moment.writes).contains(&moment.later));
        }

        fn wait_for_output(&self, command: &str, text: &str) {
            wait_for(text, || {
                self.cluster.operator().try_run(command).and_then(|out| out.contains(text).then_some(()).ok_or(out))
            });
        }
    }

    #[test]
    fn three_members_are_restored_to_the_moment_before_a_drop_across_a_failover() {
        require::programs(&["patroni", "/usr/bin/etcd", "/usr/lib/python3/dist-packages/etcd/__init__.py"]);
        let declared = "db = postgres('db', replicas = 3, image = image, settings = small, require = {'role': 'data'})";
        let mut shop = BackedUp::install(&["n1", "n2", "n3"], &["postgres", "patroni"], declared);
        let (_, node) = shop.cluster.settled_primary();
        let before_failover = shop.moment();
        shop.cluster.nodes.get_mut(&node).unwrap().power_off();
        let before_drop = shop.moment();
        shop.sql("DROP TABLE writes");
        shop.cluster.nodes.get_mut(&node).unwrap().power_on();
        shop.cluster.settled_primary();
        shop.restore("db", &before_drop);
        shop.cluster.amcheck(&shop.cluster.settled_primary().0);

        shop.apply(&format!("{declared}\ndb = postgres('copy', image = image)"));
        shop.restore("copy --from db", &before_failover);
    }

    #[test]
    fn wal_never_fills_the_disk_and_outlasts_all_machines() {
        let declared =
            "db = postgres('db', image = image, settings = {'max_wal_size': '48MB', 'min_wal_size': '32MB'})";
        let mut shop = BackedUp::install(&[], &["postgres"], declared);
        shop.run("icefield cluster recovery-key recovery.key");
        let before_gap = shop.moment();
        shop.cluster.exec("db", r#"psql -c "SELECT pg_switch_wal()""#);
        shop.wait_for_output("icefield backup list db", "--at restores any time from");
        shop.assert_refused("icefield backup restore db --at 2020-01-01 --yes", "it is before snapshot");

        shop.s3.stop();
        shop.run("fallocate -l $(($(df --output=avail -B1 / | tail -1) - (400 << 20))) /ballast");
        let message = "SELECT pg_logical_emit_message(true, current_user::text, repeat(chr(120), 8000000))";
        shop.cluster.exec("db", &format!(r#"for i in $(seq 60); do psql -c "{message}" -c CHECKPOINT; done"#));
        shop.wait_for_output("icefield status", "WAL of db was dropped so as not to fill the disk");
        let after_gap = shop.moment();
        shop.run("rm /ballast");
        shop.s3.restart();
        shop.assert_refused(&format!("icefield backup restore db --at '{}' --yes", after_gap.time), "has a gap");
        shop.cluster.assert_stored(&shop.cluster.acknowledged());

        shop.run("icefield backup create db; icefield backup create client; icefield cluster backup");
        let last = shop.moment();
        shop.cluster.exec("db", r#"psql -c "SELECT pg_switch_wal()""#);
        shop.cluster.exec("db", "sleep 2; test -z \"$(ls $VOLUME_DATA/wal | grep @)\"");
        let key = shop.run("cat recovery.key");
        shop.cluster.main.power_off();
        shop.cluster.main = Machine::new(&shop.cluster.network, "main");
        shop.cluster.main.copy_program();
        fs::write(shop.cluster.operator().host_path("/root/recovery.key"), key).unwrap();
        shop.run(&format!(
            "export AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={}
            icefield install --new-cluster --restore s3:{} --recovery-key recovery.key --yes",
            S3Server::ACCESS_KEY,
            S3Server::SECRET_KEY,
            shop.s3.bucket_url()
        ));
        shop.wait_for_output("icefield backup list", "the volume is lost");
        shop.run("icefield backup restore --all --yes; icefield cluster promote --yes");
        assert!(shop.cluster.assert_stored(&last.writes).contains(&last.later));
        shop.restore("db", &before_gap);
    }

    #[test]
    fn postgres_is_upgraded_from_15_to_17_and_keeps_the_old_data() {
        let shop = BackedUp::install(&[], &["postgres"], "db = postgres('db', image = image)");
        build_image(&["postgres17"]).write_archive(&shop.cluster.operator().host_path("/root/17.tar"));
        let upgrade = "db = postgres('db', image = archive('17.tar'), upgrade_from = image)";
        let version = || numbers(&shop.sql("SHOW server_version_num")).pop_first().unwrap() / 10_000;
        assert_eq!(version(), 15);

        // The new image lacks this extension, so the upgrade fails.
        shop.cluster.exec("db", r#"psql -c "CREATE EXTENSION tcn""#);
        shop.run("cp icefield.star 15.star; sed -i \"s/image = image)/image = archive('17.tar'), upgrade_from = image)/\" icefield.star");
        shop.assert_refused("icefield apply --yes --timeout 290s", "tcn");
        shop.cluster.assert_stored(&shop.cluster.acknowledged());
        assert_eq!(version(), 15);
        shop.run("icefield apply 15.star --yes");
        shop.cluster.exec("db", r#"psql -c "DROP EXTENSION tcn""#);

        shop.apply(upgrade);
        assert_eq!(version(), 17);
        shop.cluster.assert_stored(&shop.cluster.acknowledged());
        shop.cluster.amcheck("db");
        shop.apply("db = postgres('db', image = archive('17.tar'))");
        assert_eq!(
            shop.cluster.exec("db", "cat $VOLUME_DATA/pgdata-15/PG_VERSION; rm -r $VOLUME_DATA/pgdata-15"),
            "15\n"
        );
        shop.run("icefield backup create db");
        shop.restore("db", &shop.moment());
    }
}
