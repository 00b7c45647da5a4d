//! Attacks on the backups of another tenant, and through a repository that the tenant can write.

mod platforms {
    use std::fs;
    use std::os::unix::fs::MetadataExt as _;
    use std::process::Command;

    use icefield_lab::{Hosts, S3Server};
    use serde_json::{Value, json};

    use super::super::{CANARY, Fleet};
    use crate::common::{assert_has, output, text};

    /// Starts a fleet with an S3 server. Returns the argument `volumes` for backups to it.
    fn with_bucket() -> (Fleet, S3Server, String) {
        let fleet = Fleet::start("");
        let s3 = S3Server::start_in(fleet.hosts.namespace(Fleet::SERVER), Hosts::address(Fleet::SERVER));
        for (name, value) in [("id", S3Server::ACCESS_KEY), ("key", S3Server::SECRET_KEY)] {
            fleet.cluster.environment.write("value", value);
            for team in ["shop", "bank"] {
                fleet.ok(team, &["secret", "set", name, "--namespace", team, "--file", "value"]);
            }
        }
        let volumes = volumes(&s3.bucket_url());
        let egress = format!("egress = ['{}']", Hosts::address(Fleet::SERVER));
        fleet.declare(&format!(r#"trusted("shop", {egress}); trusted("bank", {egress})"#));
        (fleet, s3, volumes)
    }

    fn volumes(url: &str) -> String {
        let target = format!(r#"s3_target("{url}", access_key = secret("id"), secret_key = secret("key"))"#);
        format!(r#"volumes = {{"data": volume(backup = backup(target = {target}, verify = False))}}"#)
    }

    #[track_caller]
    fn assert_fails(fleet: &Fleet, command: &str, reason: &str) {
        let outcome = fleet.run("shop", &command.split(' ').collect::<Vec<_>>());
        assert_ne!(outcome.code, Some(0), "{command}: {outcome:#?}");
        assert_has(&outcome.stderr, &[reason]);
    }

    #[test]
    fn only_an_admin_restores_across_namespaces_and_container_users_keep_their_files() {
        let (fleet, _s3, volumes) = with_bucket();
        for team in ["shop", "bank"] {
            fleet.apply(team, &format!(r#"boxed("db", {volumes})"#));
        }
        let write = format!("cd $VOLUME_DATA; echo {CANARY} > rows; busybox chown 70:71 rows");
        assert_eq!(fleet.exec("bank", "db", &write), "");
        fleet.ok("bank", &["backup", "create", "bank/db"]);
        let list: Value = serde_json::from_str(&fleet.ok("bank", &["backup", "list", "bank/db", "--json"])).unwrap();
        let repository = text(&list["repositories"][0]["id"]);

        for action in
            ["list", "create", "verify", "cancel", "credentials", "restore --yes", "restore shop/db/0 --yes --from"]
        {
            assert_fails(&fleet, &format!("backup {action} bank/db/0"), "bank");
        }
        let path = format!("/v1/backups/credentials/{repository}");
        assert_eq!(fleet.request("bank", &path, Some(&json!(null))).0, 200);
        assert!(matches!(fleet.request("shop", &path, Some(&json!(null))).0, 403 | 404));
        assert_eq!(fleet.request("shop", &format!("/v1/nodes/n1/backup-credentials/{repository}"), None).0, 403);
        assert!(!fleet.ok("shop", &["backup", "list", "--json"]).contains("bank"));

        fleet.cluster.environment.ok(["backup", "restore", "shop/db/0", "--from", "bank/db/0", "--yes"]);
        let read = fleet.exec("shop", "db", "cd $VOLUME_DATA; cat rows; busybox stat -c %u:%g rows");
        assert_eq!(read, format!("{CANARY}\n70:71\n"));
    }

    #[test]
    fn a_forged_snapshot_gains_no_privileges() {
        let (fleet, _s3, volumes) = with_bucket();
        fleet.apply("shop", &format!(r#"program("db", {volumes})"#));
        fleet.ok("shop", &["backup", "create", "shop/db"]);
        let credentials = fleet.ok("shop", &["backup", "credentials", "shop/db/0"]);
        let forge = |script: &str, tags: &str| {
            let directory = tempfile::tempdir().unwrap();
            let backup = format!("restic --no-cache backup --host vol-0000000000000001 --tag method=copy{tags} data");
            let mut shell = Command::new("sh");
            shell.env("AWS_ACCESS_KEY_ID", S3Server::ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", S3Server::SECRET_KEY);
            output(shell.args(["-aec", &format!("{credentials}\n{script}\n{backup}")]).current_dir(&directory));
        };

        forge("ln -s /etc data", "");
        assert_fails(&fleet, "backup restore shop/db --yes", "must contain only a directory");
        forge("mkdir data; touch data/one", ",files=2,bytes=0");
        assert_fails(&fleet, "backup restore shop/db --yes", "it has 1 of 2 files");

        // With the right owner at the top, no chown clears the setuid bit.
        let uid = fs::metadata(fleet.volume("shop/db/0")).unwrap().uid();
        forge(
            &format!("install -d -o {uid} -g {uid} data; install -m 6755 /bin/sh data; mknod -m 666 data/memory c 1 1"),
            "",
        );
        fleet.ok("shop", &["backup", "restore", "shop/db", "--yes"]);
        assert_eq!(fleet.exec("shop", "db", "cd $VOLUME_DATA; stat -c '%n %a' *"), "sh 755\n");
    }

    #[test]
    fn a_backup_target_reaches_no_private_address() {
        let fleet = super::super::network::with_victim("program");
        fleet.cluster.environment.write("value", "anything");
        for name in ["id", "key"] {
            fleet.ok("shop", &["secret", "set", name, "--file", "value"]);
        }
        for host in [&Fleet::node().to_string(), "localhost", "169.254.169.254"] {
            fleet.apply("shop", &format!(r#"program("db", {})"#, volumes(&format!("http://{host}:8200/admin"))));
            assert_fails(&fleet, "backup create shop/db", "the egress policy denies");
        }
    }
}
