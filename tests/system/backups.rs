//! Backups and restores through the CLI, with real restic and real targets. `tenants/backups.rs` has the attacks.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;

use icefield_lab::require;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{assert_has, service, text};

const PRELUDE: &str = r#"
cluster("shop", lease = "5s")
node("n1", cpu = 2, memory = "1GiB")
node("n2", cpu = 2, memory = "1GiB")
def volumes(**policy):
    return {"data": volume(backup = backup(verify = False, **policy))}
def database(name, volumes):
    service(name, run = exec(["sleep", "9999"]), update = rolling(healthy_for = "100ms"), volumes = volumes)
"#;

struct Shop {
    cluster: LocalCluster,
}

impl Shop {
    fn start() -> Self {
        require::root();
        require::program("restic");
        let mut cluster = LocalCluster::start();
        cluster.join(&["n1", "n2"]);
        Self { cluster }
    }

    #[track_caller]
    fn ok(&self, command: &str) -> String {
        self.cluster.environment.ok(command.split(' '))
    }

    fn apply(&self, declared: &str) {
        self.cluster.environment.write("icefield.star", &format!("{PRELUDE}{declared}\n"));
        self.ok("apply --yes");
    }

    /// Runs a script in the volume of a service, as its user.
    #[track_caller]
    fn exec(&self, service: &str, script: &str) -> String {
        let script = format!("cd $VOLUME_DATA; {script}");
        self.cluster.environment.ok(["exec", &format!("{service}/0"), "--", "sh", "-ec", &script]).trim().to_owned()
    }

    fn volume(&self, service: &str) -> PathBuf {
        self.exec(service, "pwd").into()
    }

    /// Returns the node of a service, and the other node.
    fn nodes(&self, service: &str) -> (&'static str, &'static str) {
        if self.volume(service).starts_with(self.cluster.data("n1")) { ("n1", "n2") } else { ("n2", "n1") }
    }

    /// Returns the IDs of the snapshots of `db`, newest first.
    fn snapshots(&self) -> Vec<String> {
        let list = self.cluster.environment.json(["backup", "list", "db", "--json"]);
        list["repositories"][0]["snapshots"].as_array().unwrap().iter().map(|own| text(&own["id"]).to_owned()).collect()
    }

    fn wait_for_cleanup(&self, node: &str) {
        let incomplete = self.cluster.data(node).join("volumes/.incomplete");
        wait_for("the deletion of temporary files", || fs::read_dir(&incomplete).unwrap().next().is_none());
    }
}

#[test]
fn a_backup_on_another_node_outlives_the_volumes_node() {
    let mut shop = Shop::start();
    shop.apply(r#"database("db", volumes())"#);
    shop.exec(
        "db",
        "mkdir -m 700 base; echo one > base/rows; ln base/rows hard; ln -s /etc soft; truncate -s 32M disk",
    );
    File::options().write(true).open(shop.volume("db").join("disk")).unwrap().write_all_at(b"block", 9 << 20).unwrap();
    let describe = "stat -c '%N %a %h %Y' * base/*; cksum disk base/rows";
    let before = shop.exec("db", describe);
    shop.ok("backup create db");

    let (home, other) = shop.nodes("db");
    let original = shop.volume("db");
    let pid =
        shop.cluster.environment.json(["status", "--json"])["services"][0]["replicas"][0]["pid"].as_u64().unwrap();
    shop.cluster.kill(home);
    shop.cluster.until("the node is lost", &["status", "--json"], |status| {
        status["nodes"].as_array().unwrap().iter().any(|node| node["state"] == "lost")
    });
    shop.ok("backup restore db --yes");
    assert_eq!(shop.nodes("db").0, other);
    assert_eq!(shop.exec("db", describe), before);
    shop.exec("db", "echo two >> base/rows");
    assert!(fs::metadata(shop.volume("db").join("disk")).unwrap().blocks() * 512 < 16 << 20, "the disk is sparse");
    assert!(!shop.snapshots().is_empty());
    assert_has(&shop.ok("backup list"), &["db/0"]);
    shop.wait_for_cleanup(other);

    // The first replica has outlived its agent, and only an agent stops it.
    shop.cluster.agent(home, &["s1"], &[]);
    wait_for("the exit of the replaced replica", || !fs::exists(format!("/proc/{pid}")).unwrap());
    assert_eq!(fs::read_to_string(original.join("base/rows")).unwrap(), "one\n");
}

mod platforms {
    use std::collections::BTreeMap;
    use std::net::TcpStream;
    use std::process::Command;
    use std::thread::sleep;
    use std::time::{Duration, UNIX_EPOCH};

    use icefield_lab::S3Server;

    use super::*;
    use crate::common::secure::send_as;
    use crate::common::{kill, output};

    impl Shop {
        #[track_caller]
        fn fails(&self, command: &str, reason: &str) {
            let outcome = self.cluster.environment.run(command.split(' '));
            assert_ne!(outcome.code, Some(0), "{outcome:#?}");
            assert_has(&outcome.stderr, &[reason]);
        }

        fn set_secret(&self, name: &str, value: &str) {
            self.cluster.environment.write("value", value);
            self.ok(&format!("secret set {name} --file value"));
        }

        /// Creates the directory `target`, and declares `db` with backups there.
        fn apply_with_directory(&self, more: &str) -> PathBuf {
            let target = self.cluster.environment.path("target");
            fs::create_dir_all(&target).unwrap();
            let database = r#"database("db", volumes(target = target, keep = retention(last = 2)))"#;
            self.apply(&format!("target = directory_target(\"{}\")\n{database}\n{more}", target.display()));
            target
        }

        /// Sets the secrets for `s3`, and returns the expression for a target there.
        fn bucket(&self, s3: &S3Server) -> String {
            self.set_secret("id", S3Server::ACCESS_KEY);
            self.set_secret("key", S3Server::SECRET_KEY);
            format!(r#"s3_target("{}/shop", access_key = secret("id"), secret_key = secret("key"))"#, s3.bucket_url())
        }

        /// Runs plain restic on the repository of `db`.
        fn restic(&self, arguments: &str) -> String {
            let script =
                format!("{}\nrestic --no-cache --no-lock --quiet {arguments}", self.ok("backup credentials db/0"));
            output(Command::new("sh").args(["-aec", &script])).trim().to_owned()
        }

        /// Backs up `db`, tests the backup, and restores it on the other node.
        fn assert_round_trip(&self) {
            self.exec("db", "echo saved > rows");
            self.ok("backup create db");
            self.exec("db", "echo later > rows");
            self.ok("backup verify db");
            let (_, other) = self.nodes("db");
            self.ok(&format!("backup restore db/0 --node {other} --yes"));
            assert_eq!((self.nodes("db").0, self.exec("db", "cat rows").as_str()), (other, "saved"));
        }

        /// Waits until an agent runs `restic backup` and that has a lock, and returns its PID.
        fn running_backup(&self, node: &str) -> u32 {
            let mut pgrep = Command::new("pgrep");
            pgrep.args(["--parent", &self.cluster.pid(node).to_string(), "--full", "restic backup"]);
            let mut pid = None;
            wait_for("restic", || {
                pid = String::from_utf8_lossy(&pgrep.output().unwrap().stdout).trim().parse().ok();
                pid.is_some() && !self.restic("list locks").is_empty()
            });
            pid.unwrap()
        }
    }

    #[test]
    fn a_sleeping_database_keeps_its_volume_and_wakes_for_backups_restores_and_moves() {
        let shop = Shop::start();
        shop.apply(
            r#"quick = dict(run = exec(["sleep", "9999"]), update = rolling(healthy_for = "100ms"))
service("db", replicas = auto(min = 0, idle = "1s"), ports = {"sql": dynamic()},
    volumes = volumes(dump = dump(["sh", "-c", "tar -cC $VOLUME_DATA ."], format = "tar")), **quick)
service("app", replicas = 0, uses = ["db"], **quick)"#,
        );
        let until_asleep = || {
            shop.cluster.until("db is asleep", &["status", "--json"], |status| {
                service(status, "db")["replicas"].as_array().is_none_or(Vec::is_empty)
            });
        };
        let visit = |script: &str| {
            until_asleep();
            shop.ok("service scale app 1");
            shop.cluster.until("db is awake", &["status", "--json"], |status| service(status, "db")["healthy"] == 1);
            let output = shop.exec("db", script);
            shop.ok("service scale app 0");
            until_asleep();
            output
        };
        let node = visit("echo one > rows; echo $ICEFIELD_NODE");
        shop.ok("backup create db");
        assert_eq!(visit("cat rows; echo two > rows"), "one");
        let volumes = shop.ok("volume list");
        assert!(!volumes.contains("orphan"), "{volumes}");
        shop.ok("backup restore db --yes");
        assert_eq!(visit("cat rows"), "one");
        let other = if node == "n1" { "n2" } else { "n1" };
        shop.ok(&format!("volume move db/0 {other} --yes"));
        assert_eq!(visit("echo $ICEFIELD_NODE $(cat rows)"), format!("{other} one"));
    }

    #[test]
    fn a_restore_shows_the_age_first_and_fails_unless_the_replica_becomes_healthy() {
        let shop = Shop::start();
        shop.apply(
            r#"service("db", run = exec(["sleep", "9999"]), volumes = volumes(),
    health = command(["test", "!", "-e", "$VOLUME_DATA/broken"]), liveness = command(["true"]))
database("cache", {"data": volume()})"#,
        );
        assert_has(&shop.ok("status cache"), &["LAST BACKUP", "none", "backups are off"]);
        shop.exec("db", "touch broken");
        assert_has(&shop.ok("backup create db"), &["db/0 data: saved snapshot"]);
        shop.exec("db", "rm broken");
        assert_has(&shop.ok("status db"), &["LAST BACKUP", " ago"]);
        let credentials = shop.cluster.environment.run(["backup", "credentials", "db/0"]);
        assert_has(&credentials.stdout, &["RESTIC_REPOSITORY='/var/lib/icefield/agent/backups/repo-"]);
        assert_has(&credentials.stderr, &[&format!("the repository is on node {}", shop.nodes("db").1)]);

        let original = shop.volume("db");
        let unconfirmed = shop.cluster.environment.run(["backup", "restore", "db"]);
        assert_has(&unconfirmed.stdout, &[&shop.snapshots()[0][..8], " ago", "will not see later writes"]);
        assert_eq!((unconfirmed.code, shop.volume("db")), (Some(1), original));
        shop.fails("backup restore db --yes --timeout 3s", "not in service");
    }

    #[test]
    fn s3_backups_are_readable_by_plain_restic_and_leak_no_credentials() {
        let mut s3 = S3Server::start();
        let shop = Shop::start();
        let target = shop.bucket(&s3);
        shop.apply(&format!(r#"database("db", volumes(target = {target}))"#));
        shop.assert_round_trip();
        assert_eq!(shop.restic("dump latest /data/rows"), "saved");

        shop.set_secret("key", "wrong");
        shop.fails("backup create db", "access to the target was denied");
        s3.stop();
        shop.fails("backup create db", "the target is unreachable");
        for node in ["n1", "n2"] {
            let found = Command::new("grep").args(["-rl", S3Server::SECRET_KEY]).arg(shop.cluster.data(node)).output();
            assert_eq!(String::from_utf8_lossy(&found.unwrap().stdout), "");
            assert!(!shop.cluster.read_log(node).contains(S3Server::SECRET_KEY));
        }
    }

    #[test]
    fn root_on_a_node_can_only_append_to_the_repository_of_its_task() {
        let s3 = S3Server::start();
        let shop = Shop::start();
        let target = shop.bucket(&s3);
        shop.apply(&format!(
            "database('db', volumes(target = {target}))\ndatabase('vault', volumes(target = {target}))"
        ));
        let [own, other] = ["db", "vault"].map(|service| {
            shop.ok(&format!("backup create {service}"));
            text(&shop.cluster.environment.json(["backup", "list", service, "--json"])["repositories"][0]["id"])
                .to_owned()
        });
        let (home, stranger) = shop.nodes("db");
        // restic takes hours to read this, and it needs no space.
        shop.exec("db", "truncate -s 1T endless");
        shop.ok("backup create db --no-wait");
        let environment = fs::read_to_string(format!("/proc/{}/environ", shop.running_backup(home))).unwrap();
        assert!(!environment.contains(S3Server::SECRET_KEY) && !environment.contains(S3Server::ACCESS_KEY));

        let request = |node: &str, method: &str, repository: &str, path: &str| {
            let url =
                format!("{}/v1/nodes/{node}/backup-repositories/{repository}?path={path}", shop.cluster.url("s1"));
            send_as(&shop.cluster.data(node), method, &url, if method == "POST" { "forged" } else { "" })
        };
        assert_eq!(request(home, "GET", &own, "config"), 200);
        assert_eq!(request(stranger, "GET", &own, "config"), 403);
        assert_eq!(request(home, "GET", &other, "config"), 403);
        assert_eq!(request(home, "GET", &own, &format!("../{other}/config")), 403);
        assert_eq!(request(home, "GET", "control-plane", "config"), 400);
        for (directory, kind) in [("keys", "keys"), ("snapshots", "snapshots"), ("index", "index"), ("data", "packs")] {
            let path = format!("{directory}/{:.64}", shop.restic(&format!("list {kind}")));
            assert_eq!(["DELETE", "POST", "GET"].map(|method| request(home, method, &own, &path)), [403, 403, 200]);
        }
        assert_eq!(request(home, "POST", &own, "config"), 403);
        let audit = || shop.ok("cluster audit -n 200");
        assert_has(&audit(), &[&format!("read the backup password of db/0 ({own})")]);
        wait_for("the audit of the refusals", || audit().contains("backups are append-only"));

        shop.ok("backup cancel db");
        assert_eq!(request(home, "GET", &own, "config"), 403);
        shop.ok("backup verify vault");
        shop.ok("backup restore db --yes");
    }

    #[test]
    fn the_leader_deletes_expired_snapshots_and_ignores_forged_ones() {
        let s3 = S3Server::start();
        let shop = Shop::start();
        let target = shop.bucket(&s3);
        let declare = |schedule: &str| {
            let policy = format!("keep = retention(last = 2), schedule = '{schedule}'");
            shop.apply(&format!(
                "database('db', volumes(target = {target}, {policy}))\ndatabase('near', volumes({policy}))"
            ));
        };
        let list = |service| shop.cluster.environment.json(["backup", "list", service, "--json"]).to_string();
        declare("0 0 1 1 *");
        let oldest = ["db", "near"].map(|service| {
            let saved = [1, 2].map(|rows| {
                shop.exec(service, &format!("echo {rows} > rows"));
                shop.ok(&format!("backup create {service}"))
            });
            saved[0].split_once("snapshot ").unwrap().1[..8].to_owned()
        });
        let volume = shop.volume("db");
        let host = volume.parent().unwrap().file_name().unwrap().display();
        for year in [2090, 2091] {
            let labels = format!("--host {host} --tag method=copy --time '{year}-01-01 00:00:00'");
            shop.restic(&format!("backup {labels} {}", volume.display()));
        }

        declare("* * * * *");
        // The wait for the next minute alone could use up the timeout.
        sleep(Duration::from_secs(60 - UNIX_EPOCH.elapsed().unwrap().as_secs() % 60));
        wait_for("the retention", || !list("db").contains(&oldest[0]) && !list("near").contains(&oldest[1]));
        declare("0 0 1 1 *");
        let stored = shop.restic("snapshots --json");
        assert!(!stored.contains(&format!(r#""short_id":"{}""#, oldest[0])), "{stored}");
        assert!(stored.matches("owner=db/0").count() >= 2, "{stored}");
        assert_has(&stored, &["2090-01-01", "2091-01-01"]);
        shop.ok("backup verify near");
    }

    #[test]
    fn a_backup_continues_when_its_server_dies() {
        let mut shop = Shop::start();
        let first = shop.cluster.url("s1");
        for server in ["s2", "s3"] {
            let token = shop.cluster.token(&["auth", "join-token", "create", "--as-server"]);
            shop.cluster.server(server, &["--join", &first, "--token", &token]);
        }
        shop.cluster.until("there are three voters", &["cluster", "member", "list", "--json"], |answer| {
            answer["servers"].as_array().unwrap().iter().filter(|server| server["voter"] == true).count() == 3
        });
        let target = shop.apply_with_directory("");
        shop.ok("backup create db");
        let checksum = shop.exec("db", "head -c 120M /dev/urandom > rows; cksum rows");
        let uploads = fs::read_dir(target).unwrap().next().unwrap().unwrap().path().join("uploads");
        shop.ok("backup create db --no-wait");
        // The server that has an incomplete pack file open is the one that the node uses.
        let mut used = None;
        wait_for("an upload", || {
            used = ["s1", "s2", "s3"].into_iter().find(|server| {
                let files = fs::read_dir(format!("/proc/{}/fd", shop.cluster.pid(server))).unwrap().flatten();
                files.filter_map(|file| fs::read_link(file.path()).ok()).any(|path| path.starts_with(&uploads))
            });
            used.is_some()
        });
        shop.cluster.kill(used.unwrap());
        shop.cluster.until("the second snapshot", &["backup", "list", "db", "--json"], |listed| {
            listed["repositories"][0]["snapshots"].as_array().is_some_and(|snapshots| snapshots.len() == 2)
        });
        shop.exec("db", "rm rows");
        shop.ok("backup restore db --yes");
        assert_eq!(shop.exec("db", "cksum rows"), checksum);
    }

    #[test]
    fn sftp_backups_go_only_to_the_declared_host() {
        let mut shop = Shop::start();
        let root = shop.cluster.environment.path("sftp").display().to_string();
        fs::create_dir(&root).unwrap();
        for key in ["host", "user"] {
            output(
                Command::new("ssh-keygen").args(["-t", "ed25519", "-N", "", "-C", "", "-f", key]).current_dir(&root),
            );
        }
        let address = shop.cluster.address("sshd");
        let settings = format!(
            "ListenAddress {address}\nHostKey {root}/host\nAuthorizedKeysFile {root}/user.pub\nStrictModes no\nPidFile none\n\
             Subsystem sftp internal-sftp\n"
        );
        fs::create_dir_all("/run/sshd").unwrap();
        let mut sshd = Command::new(require::program("sshd"));
        sshd.args(["-D", "-e", "-f"]).arg(shop.cluster.environment.write("sshd", &settings));
        shop.cluster.start_process("sshd", &mut sshd, &BTreeMap::new());
        wait_for("sshd", || TcpStream::connect(&address).is_ok());

        let (host, port) = address.split_once(':').unwrap();
        // The namespace may use this private address only because the fleet does.
        let declare = |key: &str| {
            let key = fs::read_to_string(format!("{root}/{key}.pub")).unwrap();
            shop.apply(&format!(
                r#"target = sftp_target("root@{host}:{root}", port = {port}, private_key = secret("ssh"), host_key = {:?})
database("db", volumes(target = target))
namespace("team")
service("db", namespace = "team", run = exec(["sleep", "9999"]), volumes = volumes(target = target))"#,
                key.trim()
            ));
        };
        shop.ok("secret set ssh --file sftp/user");
        shop.ok("secret set ssh --file sftp/user --namespace team");
        declare("user");
        shop.fails("backup create db", "the target");
        assert!(!shop.cluster.read_log("sshd").contains("Accepted"));
        declare("host");
        shop.assert_round_trip();
        shop.ok("backup create team/db");
    }

    #[test]
    fn any_retained_snapshot_restores_into_another_service_and_damage_loses_nothing() {
        let shop = Shop::start();
        let target = shop.apply_with_directory(r#"database("copy", {"data": volume()})"#);
        for rows in ["one", "two", "six"] {
            shop.exec("db", &format!("umask 077; echo {rows} > rows; touch -d 2020-01-01 rows"));
            shop.ok("backup create db");
        }
        let snapshots = shop.snapshots();
        assert_eq!(snapshots.len(), 3, "a requested backup deletes no other");
        assert_eq!(shop.restic("dump latest /data/rows"), "six");
        shop.ok(&format!("backup restore copy/0 --from db/0 --snapshot {:.8} --yes", snapshots[1]));
        assert_eq!(shop.exec("copy", "echo more >> rows; cat rows"), "two\nmore");

        let repository = fs::read_dir(target).unwrap().next().unwrap().unwrap().path();
        output(Command::new("find").arg(repository.join("data")).args(["-type", "f", "-delete"]));
        shop.fails("backup verify db", "the repository is damaged");
        shop.fails("backup restore db --yes", "the repository is damaged");
        assert_eq!(shop.exec("db", "cat rows"), "six");
        fs::remove_dir_all(&repository).unwrap();
        shop.fails("backup create db", "the repository is missing");
        assert!(!repository.exists());
    }

    #[test]
    fn a_job_continues_from_its_restored_volumes() {
        let shop = Shop::start();
        let script = "echo >> $VOLUME_DATA/runs; echo >> $VOLUME_LOG/runs; echo lines=$$(cat $VOLUME_DATA/runs $VOLUME_LOG/runs | wc -l)";
        shop.apply(&format!(
            r#"job("count", run = exec(["sh", "-c", "{script}"]), volumes = {{key: volume(backup = True) for key in ["data", "log"]}})"#
        ));
        shop.ok("backup create count");
        shop.ok("job run count");
        assert_eq!(shop.ok("logs count"), "lines=4\n");
        shop.ok("backup restore count --yes");
        shop.ok("job run count");
        assert_eq!(shop.ok("logs count"), "lines=4\n");
    }

    #[test]
    fn an_application_is_restored_by_its_name_and_is_up_afterwards() {
        let shop = Shop::start();
        shop.apply(
            r#"namespace("app")
for name, shared in {"db": None, "web": "media"}.items():
    service(name, namespace = "app", run = exec(["sh", "-c", "sleep 3; touch up; sleep 9999"]),
        health = command(["test", "-e", "up"]), volumes = {"data": volume(shared = shared, backup = True)})"#,
        );
        let exec = |script| ["app/db", "app/web"].map(|service| shop.exec(service, script));
        exec("echo old > rows");
        shop.ok("backup create app");
        exec("echo new > rows; rm $OLDPWD/up");
        shop.fails("backup restore app --snapshot 12345678 --yes", "name one: app/db, shared:app/media");
        shop.ok("backup restore app --yes");
        assert_eq!(exec("cat rows; test -e $OLDPWD/up"), ["old", "old"]);
        exec("echo new > rows; rm $OLDPWD/up");
        shop.ok("backup restore app/media --yes");
        assert_eq!(shop.exec("app/web", "cat rows; test -e $OLDPWD/up"), "old");
    }

    #[test]
    fn a_killed_restic_or_agent_leaves_no_snapshot_and_no_process() {
        let mut shop = Shop::start();
        shop.apply_with_directory("");
        shop.ok("backup create db");
        let before = shop.restic("snapshots --json");
        let (home, _) = shop.nodes("db");
        // restic takes hours to read this, and it needs no space.
        shop.exec("db", "truncate -s 1T endless");
        std::thread::scope(|scope| {
            scope.spawn(|| shop.fails("backup create db", "interrupted"));
            kill(&shop.running_backup(home).into());
        });

        shop.ok("backup create db --no-wait");
        let process = PathBuf::from(format!("/proc/{}", shop.running_backup(home)));
        shop.exec("db", "rm endless");
        shop.cluster.kill(home);
        wait_for("the exit of restic", || !process.exists());
        assert_eq!(shop.restic("snapshots --json"), before);
        shop.cluster.agent(home, &["s1"], &[]);
        wait_for("the repeated backup", || shop.restic("snapshots --json") != before);
        shop.ok("backup verify db");
        shop.wait_for_cleanup(home);
    }

    #[test]
    fn a_restore_stops_before_it_fills_the_disk() {
        let mut shop = Shop::start();
        shop.apply_with_directory("");
        shop.exec("db", "yes | head -c 200M > rows");
        shop.ok("backup create db");
        let (home, other) = shop.nodes("db");
        shop.cluster.terminate(other);
        let volumes = shop.cluster.data(other).join("volumes");
        let small_disk = format!("mkdir -p {0}; mount -t tmpfs -o size=300m,mode=711 disk {0}", volumes.display());
        shop.cluster.agent_after(other, &[], &small_disk);
        shop.cluster.wait_for_heartbeat(&[other]);
        shop.fails(&format!("backup restore db/0 --node {other} --yes"), "not enough disk space");
        assert_eq!(shop.nodes("db").0, home);
    }

    #[test]
    fn agents_without_root_back_up_and_restore() {
        require::root();
        let mut cluster = LocalCluster::start();
        let program = cluster.environment.path("icefield").display().to_string();
        fs::write(&program, "").unwrap();
        for node in ["n1", "n2"] {
            let script = format!(
                r#"install -d -o nobody {0}; chmod 755 {0}/..; mount --bind "$1" {program}; shift
                set -- setpriv --reuid=nobody --regid=nogroup --clear-groups {program} "$@""#,
                cluster.data(node).display()
            );
            cluster.agent_after(node, &["--join", &cluster.token(&["auth", "join-token", "create"])], &script);
        }
        cluster.wait_for_heartbeat(&["n1", "n2"]);
        let shop = Shop { cluster };
        shop.apply(r#"database("db", volumes())"#);
        shop.assert_round_trip();
    }
}
