//! Backups of the control plane, with the real restic. The acceptance suite has the whole drill.

use std::fs;
use std::process::Command;

use icefield_secrets::RecoveryKey;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{Outcome, assert_has, output};

/// Starts a cluster with a package, and waits for its first backup to the directory `target`.
fn backed_up_cluster() -> LocalCluster {
    icefield_lab::require::programs(&["restic", "openssl"]);
    let cluster = LocalCluster::start();
    shell(&cluster, "mkdir target site; echo packaged-content > site/index.html; truncate --size 5M site/large");
    let target = cluster.environment.path("target");
    let file = format!(
        "cluster('prod', backup = backup(target = directory_target('{}')))\nnode('n1')\n\
         service('web', run = exec(['sleep', '1000'], package = directory('site')))",
        target.display()
    );
    let file = cluster.environment.write("icefield.star", &file);
    let applied = cluster.environment.run(["apply", file.to_str().unwrap(), "--yes", "--no-wait"]);
    assert_eq!(applied.code, Some(0), "{applied:#?}");
    assert_eq!(applied.stderr.matches("sending ").count(), 1, "a package of two parts is announced once: {applied:#?}");
    cluster.until("the first backup", &["status", "--json"], |status| status["cluster_backup"]["latest"].is_object());
    assert!(has_condition(&cluster, "recovery-key-not-exported"));
    cluster.environment.ok(["cluster", "recovery-key", cluster.environment.path("recovery.key").to_str().unwrap()]);
    assert!(!has_condition(&cluster, "recovery-key-not-exported"));
    cluster
}

fn shell(cluster: &LocalCluster, script: &str) -> String {
    output(Command::new("sh").args(["-ec", script]).current_dir(cluster.environment.path("")))
}

fn has_condition(cluster: &LocalCluster, kind: &str) -> bool {
    let status = cluster.environment.json(["status", "--json"]);
    status["conditions"].as_array().into_iter().flatten().any(|condition| condition["kind"] == kind)
}

/// Restores a standby into the directory of the server `s9`.
fn restore(cluster: &mut LocalCluster, key: &str) -> Outcome {
    let address = cluster.address("s9");
    let paths = [cluster.environment.path("target"), cluster.environment.path(key), cluster.data("s9")];
    let [target, key, data] = paths.each_ref().map(|path| path.to_str().unwrap());
    cluster.environment.run([
        "cluster",
        "restore",
        target,
        "--standby",
        "--key",
        key,
        "--name",
        "s9",
        "--listen",
        &address,
        "--data",
        data,
    ])
}

#[track_caller]
fn assert_fails(outcome: &Outcome, message: &str) {
    assert!(outcome.code != Some(0) && outcome.stderr.contains(message), "{outcome:#?}");
}

#[test]
fn a_standby_only_reads_the_backups_until_it_is_promoted() {
    const CHECKSUMS: &str = "find target -type f | sort | xargs sha256sum";
    let mut cluster = backed_up_cluster();
    cluster.kill("s1");
    let before = shell(&cluster, CHECKSUMS);
    cluster.environment.write("wrong.key", &RecoveryKey::generate().unwrap().reveal());
    assert_fails(&restore(&mut cluster, "wrong.key"), "wrong key");
    assert_has(&restore(&mut cluster, "recovery.key").stdout, &["downloaded snapshot", "restored"]);
    assert_fails(&restore(&mut cluster, "recovery.key"), "already contains server data");
    shell(&cluster, &format!("grep -r packaged-content {}/packages/nar", cluster.data("s9").display()));

    cluster.server("s9", &[]);
    let url = cluster.url("s9");
    wait_for("the login", || {
        let token = fs::read_to_string(cluster.data("s9").join("admin-token"));
        token.is_ok_and(|token| cluster.environment.run(["login", &url, "--token", token.trim()]).code == Some(0))
    });
    let bundle = |server| fs::read(cluster.data(server).join("bundle.pem")).unwrap();
    assert_ne!(bundle("s1"), bundle("s9"), "the original's machines would trust the standby");
    assert!(has_condition(&cluster, "standby"));
    assert_fails(&cluster.environment.run(["cluster", "backup"]), "does not write to its backups");
    assert_eq!(shell(&cluster, CHECKSUMS), before);

    cluster.environment.ok(["cluster", "promote", "--yes"]);
    cluster.until("a backup", &["status", "--json"], |status| status["cluster_backup"]["latest"].is_object());
    assert_ne!(shell(&cluster, CHECKSUMS), before);
    assert!(!has_condition(&cluster, "standby") && !has_condition(&cluster, "recovery-key-not-exported"));

    let page = include_str!("../../docs/disaster-recovery.md");
    let (_, function) = page.split_once("password() {").unwrap();
    let (function, _) = function.split_once('}').unwrap();
    let restic =
        "RESTIC_PASSWORD=$(password control-plane) restic --no-cache --no-lock -r target/control-plane ls latest";
    assert_has(&shell(&cluster, &format!("password() {{{function}}}\n{restic}")), &["/state", "/packages/"]);
}

mod platforms {
    use icefield_lab::S3Server;

    use super::*;
    use crate::common::secure::get_as;
    use crate::common::text;

    #[test]
    fn credentials_reach_neither_other_tenants_nor_nodes_without_a_task() {
        let s3 = S3Server::start();
        let mut cluster = LocalCluster::start();
        cluster.join(&["n1"]);
        for (name, value) in [("id", S3Server::ACCESS_KEY), ("key", S3Server::SECRET_KEY)] {
            cluster.environment.write("value", value);
            cluster.environment.ok(["secret", "set", name, "--file", "value"]);
        }
        let file = format!(
            "target = s3_target('{}', access_key = secret('id'), secret_key = secret('key'))\n\
             cluster('prod', backup = backup(target = target))\nnode('n1')\nnamespace('shop')\n\
             service('db', namespace = 'shop', run = exec(['sleep', '1000']), volumes = {{'data': volume(backup = True)}})",
            s3.bucket_url()
        );
        cluster.environment.write("icefield.star", &file);
        cluster.environment.ok(["apply", "--yes"]);
        cluster.environment.ok(["backup", "create", "shop/db"]);
        let list = cluster.environment.json(["backup", "list", "shop/db", "--json"]);
        let id = text(&list["repositories"][0]["id"]);
        for (node, expected) in [("n1", 404), ("n2", 403)] {
            let url = format!("{}/v1/nodes/{node}/backup-credentials/{id}", cluster.url("s1"));
            assert_eq!(get_as(&cluster.data("n1"), &url).0, expected);
        }

        // The CLI would already fail to look up the repository's ID.
        let reveal = |user: &str, role: &[&str]| {
            let token = cluster.token(&[&["auth", "token", "create", user, "--role"], role].concat());
            let url = format!("{}/v1/backups/credentials/{id}", cluster.url("s1"));
            shell(&cluster, &format!("curl -sk --noproxy '*' -X POST -H 'Authorization: Bearer {token}' {url}"))
        };
        assert_has(&reveal("ada", &["admin"]), &["password", r#""secrets":{"id""#]);
        assert_has(&reveal("sam", &["deployer", "--namespace", "shop"]), &["password", r#""secrets":{}"#]);
        assert_has(&reveal("bob", &["deployer", "--namespace", "bank"]), &["not found"]);
        assert_has(&reveal("vera", &["viewer"]), &["permission denied"]);

        cluster.environment.ok(["cluster", "recovery-key", "recovery.key"]);
        for (prefix, hint) in [("", "write a bucket as s3:"), ("s3:", "set AWS_ACCESS_KEY_ID")] {
            let options = "--key recovery.key --name s9 --listen 127.0.0.1:7700 --data restored";
            let command = format!("cluster restore {prefix}{} {options}", s3.bucket_url());
            assert_fails(&cluster.environment.run(command.split(' ')), hint);
        }
    }

    #[test]
    fn a_new_recovery_key_restores_old_backups_and_the_old_key_opens_no_new_one() {
        let mut cluster = backed_up_cluster();
        cluster.join(&["n1"]);
        let ok = |cluster: &LocalCluster, command: &str| cluster.environment.ok(command.split(' '));
        let declared = fs::read_to_string(cluster.environment.path("icefield.star")).unwrap();
        let database = "service('db', run = exec(['sleep', '1000']), volumes = {'data': volume()})";
        cluster.environment.write("icefield.star", &format!("{declared}\n{database}"));
        ok(&cluster, "apply --yes");
        ok(&cluster, "backup create db/0");
        let repositories = || cluster.environment.json(["backup", "list", "db/0", "--json"])["repositories"].take();
        let old = repositories()[0]["snapshots"][0]["id"].take();

        ok(&cluster, "cluster recovery-key --rotate new.key");
        assert_eq!(ok(&cluster, "cluster recovery-key"), shell(&cluster, "cat new.key"));
        wait_for("a new repository", || repositories()[1].is_object() && repositories()[0]["snapshots"][0].is_object());
        let opens = |key: &str, repository: &str| {
            let password = RecoveryKey::parse(&shell(&cluster, &format!("cat {key}"))).unwrap().password(repository);
            let restic = format!("restic --no-cache --no-lock -r target/{repository} snapshots");
            shell(&cluster, &format!("RESTIC_PASSWORD={} {restic} || echo refused", password.text().unwrap()))
                != "refused\n"
        };
        let new = repositories()[0]["id"].take();
        assert_eq!(["recovery.key", "new.key"].map(|key| opens(key, new.as_str().unwrap())), [false, true]);
        ok(&cluster, &format!("backup restore db/0 --yes --snapshot {}", old.as_str().unwrap()));

        ok(&cluster, "cluster backup");
        cluster.kill("s1");
        assert_fails(&restore(&mut cluster, "recovery.key"), "was replaced by the key");
        assert_has(&restore(&mut cluster, "new.key").stdout, &["downloaded snapshot", "restored"]);
    }

    #[test]
    fn a_missing_or_damaged_repository_raises_a_condition() {
        let mut cluster = backed_up_cluster();
        shell(&cluster, "mv target/control-plane elsewhere");
        assert_fails(&cluster.environment.run(["cluster", "backup"]), "does not exist");
        assert!(has_condition(&cluster, "backup-failed"));
        shell(&cluster, "test ! -e target/control-plane; mv elsewhere target/control-plane");
        cluster.environment.ok(["cluster", "backup"]);
        assert!(!has_condition(&cluster, "backup-failed"));
        cluster.environment.ok(["cluster", "backup", "--verify"]);
        assert_has(&cluster.environment.ok(["status"]), &["last backup of the control plane", "test restore passed"]);

        shell(&cluster, "find data/s1/packages -name '*.narinfo' -delete");
        assert_fails(&cluster.environment.run(["cluster", "backup"]), "saved, but incomplete");
        assert!(has_condition(&cluster, "backup-failed"));

        shell(&cluster, "find target/control-plane/data -type f -exec shred --force --exact {} +");
        assert_fails(&cluster.environment.run(["cluster", "backup", "--verify"]), "damaged");
        assert!(has_condition(&cluster, "backup-verify-failed"));
        assert_fails(&restore(&mut cluster, "recovery.key"), "damaged");
        assert!(!cluster.data("s9").join("server.json").exists());
    }
}
