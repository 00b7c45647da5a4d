//! Attempts to exhaust or block shared resources.

use std::process::Command;

use serde_json::{Value, json};

use super::Fleet;
use crate::common::secure::wait_for;
use crate::common::{all_healthy, assert_has, service};

#[test]
fn a_template_with_huge_constants_is_rejected_and_audited() {
    let fleet = Fleet::start("");
    for template in ["{{ 2 in [1] * 999999999999999 }}".to_owned(), r#"{{ "a" * 99999999 }}"#.repeat(40)] {
        let files = json!({"f": {"mode": "0644", "content": {"kind": "template", "template": template}}});
        let (status, body) = fleet.apply_unit(json!({"run": {"kind": "exec", "command": ["true"]}, "files": files}));
        assert!((400..500).contains(&status) && body.contains("line 1: "), "{status}: {body}");
    }
    fleet.apply("bank", r#"program("db")"#);
    fleet.cluster.until("it is audited", &["cluster", "audit", "--json"], |log| {
        log.to_string().contains("the spec has 1 error")
    });
}

#[test]
fn a_reference_does_not_block_the_owner_of_a_service() {
    let fleet = Fleet::start(r#"program("shared")"#);
    fleet.apply("bank", r#"program("redis", ports = {"p": 6379})"#);
    let web = r#"program("web", "echo $BANK_REDIS_PORT_P", uses = ["bank/redis", "shared"])"#;
    fleet.apply("shop", web);
    let pid =
        || service(&fleet.cluster.environment.json(["status", "--json"]), "shop/web")["replicas"][0]["pid"].clone();
    let before = pid();

    fleet.apply("bank", r#"program("redis", ports = {"p": 6380})"#);
    fleet.until_status_has("shop", "dangling-reference");
    assert_eq!(pid(), before);
    fleet.apply("shop", web);
    assert!(!fleet.ok("shop", &["status", "--json"]).contains("dangling-reference"));
    fleet.assert_rejected(r#"program("web", uses = ["redis"])"#, r#"from other namespaces: "bank/redis""#);

    fleet.submit(web);
    fleet.ok("shop", &["apply", "-s", "shop@staging", "team.star", "--yes"]);
    fleet.apply("bank", r#"program("other")"#);
    fleet.declare("");
    fleet.until_status_has("shop", "dangling-reference");
    fleet.ok("shop", &["service", "restart", "shop/web/0"]);
    assert_eq!(fleet.exec("shop", "web", "echo $BANK_REDIS_PORT_P"), "6380\n");
    // Nor does it block its own team.
    fleet.ok("shop", &["service", "scale", "shop/web", "2"]);
    fleet.apply("shop", r#"program("web")"#);
}

#[test]
fn a_replica_that_overfills_its_volume_is_reported_and_stopped_before_the_disk_is_full() {
    let fleet = Fleet::start_after("", r#"mkdir -p "$DATA"; mount -t tmpfs -o size=200m,mode=711 tmpfs "$DATA""#);
    let declare = |size| format!(r#"program("db", volumes = {{"data": "{size}"}}, memory = "512MiB")"#);
    for team in ["shop", "bank"] {
        fleet.apply(team, &declare("1MiB"));
    }
    fleet.exec("shop", "db", "fallocate -l 48MiB $VOLUME_DATA/a");
    let status: Value = serde_json::from_str(&fleet.until_status_has("shop", "volume-size-exceeded")).unwrap();
    assert!(all_healthy(&status), "it harms nobody yet: {status:#}");

    fleet.exec("shop", "db", "touch $VOLUME_DATA/b");
    let data = format!("/proc/{}/root{}", fleet.cluster.pid("n1"), fleet.cluster.data("n1").display());
    std::fs::write(format!("{data}/of-the-operator"), vec![0; 128 << 20]).unwrap();
    fleet.until_status_has("shop", "exceeds its size, and the disk is running low");
    assert_eq!(fleet.exec("bank", "db", "echo row > $VOLUME_DATA/a; cat $VOLUME_DATA/a"), "row\n");

    fleet.apply("shop", &declare("190MiB"));
    assert_eq!(fleet.exec("shop", "db", "ls $VOLUME_DATA"), "a\nb\n");
    wait_for("the end of the condition", || !fleet.ok("shop", &["status", "--json"]).contains("volume-size-exceeded"));
}

#[test]
fn packages_have_a_quota() {
    let fleet = Fleet::start(r#"trusted("shop", packages = "512KiB")"#);
    fleet.assert_rejected(r#"boxed("web")"#, "your quota is 512KiB");
    fleet.apply("bank", r#"boxed("web", replicas = 0)"#);
}

#[test]
fn an_environment_does_not_become_a_team_without_a_quota() {
    let fleet = Fleet::start(r#"trusted("shop", replicas = 1)"#);
    fleet.submit(r#"program("web")"#);
    let outcome = fleet.run("shop", &["apply", "-s", "shop-x", "team.star", "--yes"]);
    assert_ne!(outcome.code, Some(0), "{outcome:#?}");
    let unit = &fleet.spec("shop")["services"]["shop/web"]["unit"];
    let services = json!({"shop-x/web": {"namespace": "shop-x", "replicas": 2, "unit": unit}});
    let request = json!({"spec": {"schema": 1, "cluster": "c", "services": services}, "stack": {"name": "shop-x"}});
    assert_eq!(fleet.request("shop", "/v1/apply", Some(&request)).0, 403);
}

#[test]
fn oversized_specs_and_keys_are_rejected() {
    let fleet = Fleet::start("");
    let run = json!({"kind": "exec", "command": [format!("${}", "A".repeat(64))]});
    let file = json!({"mode": "0644", "content": {"kind": "text", "text": ""}});
    for unit in [
        json!({"run": run, "files": {"/".repeat(3 << 20): file}}),
        json!({"run": run, "env": {"A".repeat(3 << 20): "$B".repeat(65_000)}}),
        json!({"run": run, "env": {"A": "a".repeat(5 << 20)}}),
    ] {
        assert_eq!(fleet.apply_unit(unit).0, 413);
    }
}

#[test]
fn terminating_replicas_do_not_pile_up() {
    let fleet = Fleet::start("");
    let slow = |name, drain| format!(r#"program("{name}", ports = {{"p": 9000 + len("{name}")}}, drain = "{drain}")"#);
    fleet.assert_rejected(&slow("a", "1h"), "of drain and stop_grace");
    for name in ["a", "bb"] {
        fleet.submit(&slow(name, "5m"));
        // A replica that was never ready is not drained.
        wait_for("readiness", || {
            let status: serde_json::Value = serde_json::from_str(&fleet.ok("shop", &["status", "--json"])).unwrap();
            let services = status["services"].as_array().unwrap();
            services.iter().any(|service| service["name"] == format!("shop/{name}") && service["healthy"] == 1)
        });
    }
    fleet.submit(&slow("ccc", "5m"));
    fleet.until_status_has("shop", "terminating replicas");
    fleet.apply("bank", r#"program("db")"#);
}

#[test]
fn a_tenant_cannot_move_anothers_service_into_the_fleets_stack() {
    let fleet = Fleet::start(r#"trusted("bank")"#);
    fleet.apply("bank", r#"program("db", replicas = 0)"#);
    let mut spec = fleet.spec("bank");
    spec["declared_by"] = json!({});
    let (status, body) = fleet.request("shop", "/v1/apply", Some(&json!({"spec": spec, "take_over": true})));
    assert!(status == 403 && body.contains("the owner of bank/db"), "{status}: {body}");
}

#[test]
fn leases_on_declared_files_do_not_freeze_the_agent() {
    let fleet = Fleet::start("");
    let lease = "import fcntl, os, signal, time; signal.signal(signal.SIGIO, signal.SIG_IGN); \
                 [fcntl.fcntl(os.open(os.environ['FILE_F%d' % n], 0), fcntl.F_SETLEASE, fcntl.F_WRLCK) for n in range(50)]; \
                 print('leased', flush=True); time.sleep(9999)";
    let files = r#"[file("f%d" % n, content = "x") for n in range(50)]"#;
    fleet.submit(&format!(r#"service("web", run = exec(["/usr/bin/python3", "-c", "{lease}"]), files = {files})"#));
    wait_for("the leases", || fleet.run("shop", &["logs", "shop/web"]).stdout.contains("leased"));
    // Each start makes the agent compare the files of all replicas.
    for name in ["a", "b"] {
        fleet.apply("bank", &format!(r#"program("{name}", files = {files})"#));
    }
}

#[test]
fn secrets_cannot_fill_the_shared_tmpfs() {
    let fleet = Fleet::start("");
    fleet.cluster.environment.write("value", &"v".repeat(30_000));
    fleet.ok("shop", &["secret", "set", "key", "--file", "value"]);
    fleet.apply("shop", r#"program("web", files = [file("key", content = secret("key"))])"#);
    assert_has(&fleet.exec("shop", "web", "chmod u+w $FILE_KEY"), &["Read-only"]);
    fleet.submit(r#"program("big", files = [file("key", content = secret("key")), file("a", content = "a" * 900000)], memory = "8MiB")"#);
    fleet.until_status_has("shop", "a sixteenth of its memory");
    fleet.submit(r#"program("env", env = {"V%d" % n: secret("key") for n in range(1000)})"#);
    fleet.until_status_has("shop", "the replica's secret variables exceed");
}

mod platforms {
    use super::*;

    #[test]
    fn a_noisy_team_pushes_out_only_its_own_events() {
        let fleet = Fleet::start("");
        fleet.apply("bank", r#"program("db")"#);
        let mut flood = Command::new("curl");
        flood.env("no_proxy", "*").arg("--silent");
        let url = fleet.cluster.url("s1") + "/v1/secrets";
        // Any four digits are valid base64.
        for value in 1_000..2_050 {
            let secret = json!({"name": "key", "namespace": "shop", "value": value.to_string()}).to_string();
            flood.args(["--insecure", "--oauth2-bearer", &fleet.tokens["shop"], "--json", &secret, &url, "--next"]);
        }
        assert!(flood.args(["--insecure", &url]).output().unwrap().status.success());
        let own = fleet.ok("shop", &["events", "-n", "2000"]).matches("set: version").count();
        assert!((900..=1_000).contains(&own), "{own} events");
        assert_has(&fleet.ok("bank", &["events", "-n", "1000"]), &["first rollout started"]);
    }

    #[test]
    fn a_team_that_fills_the_disk_is_evicted_and_the_space_comes_back() {
        let disk = r#"mkdir -p "$DATA"; mke2fs -q -t ext4 -m 0 "$DATA.disk" 300M; mount -o loop "$DATA.disk" "$DATA""#;
        let fleet = Fleet::start_after("", disk);
        // Its deleted file is there before the others begin, and is no reason to evict it.
        let temporary = "exec 3> /sort; rm /sort; head -c 30000000 /dev/zero >&3";
        fleet.apply(
            "bank",
            &format!(r#"boxed("db", "{temporary}", volumes = {{"data": volume()}}, memory = "256MiB")"#),
        );
        std::thread::sleep(std::time::Duration::from_secs(25));
        let declare = |revision: usize| {
            let settings = format!(r#"volumes = {{"data": volume()}}, env = {{"R": "{revision}"}}, memory = "512MiB""#);
            // A signal that can be ignored would leave it minutes to write.
            let script = "trap '' TERM; until [ -e /attack ]; do sleep 0.1; done; . /attack";
            fleet.apply("shop", &format!(r#"boxed("web", {script:?}, stop_grace = "5m", {settings})"#));
        };
        let free = "$(($(stat -f -c '%a * %S' /) - 100000))";
        let attacks = [
            ("cat /dev/zero > /big".to_owned(), "files outside its volumes"),
            ("exec 3> /big; rm /big; cat /dev/zero >&3".to_owned(), "files outside its volumes"),
            (format!("echo row > $VOLUME_DATA/a; fallocate -l {free} $VOLUME_DATA/a"), r#"its volume \"data\""#),
        ];
        for (revision, (attack, what)) in attacks.iter().enumerate() {
            declare(revision);
            fleet.exec("shop", "web", &format!("cat > /next <<'END'\n{attack}\nEND\nmv /next /attack"));
            fleet.until_status_has("shop", &format!("evicted: it was filling the node's disk with {what}"));
            let write =
                "dd if=/dev/zero of=$VOLUME_DATA/a bs=1M count=20 conv=fsync && rm $VOLUME_DATA/a && echo written";
            wait_for("free space", || fleet.exec("bank", "db", write).starts_with("written"));
        }
        declare(attacks.len());
        fleet.exec("shop", "web", "exec 3> /big; rm /big; cat /dev/zero >&3; sleep 60");
        fleet.until_status_has("shop", "evicted: it was filling");
        declare(attacks.len() + 1);
        assert_eq!(fleet.exec("shop", "web", "head -c 4 $VOLUME_DATA/a"), "row\n");

        // Real data is never deleted, so the team must be able to.
        let write = "for file in $(seq 400); do head -c 1000000 /dev/urandom > $VOLUME_DATA/f$file; sleep 0.1; done";
        fleet.exec("shop", "web", write);
        fleet.until_status_has("shop", "delete files with `icefield run shop/web");
        fleet.ok("shop", &["run", "shop/web", "--", "sh", "-c", "rm $VOLUME_DATA/f*"]);
        wait_for("the replica", || fleet.exec("shop", "web", "ls $VOLUME_DATA") == "a\n");
        let status = fleet.cluster.environment.json(["status", "--json"]);
        assert_eq!(service(&status, "bank/db")["replicas"][0]["restarts"], 0, "{status:#}");
    }
}
