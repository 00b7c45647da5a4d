//! Gitea on a volume with a standby, on three servers, while a client keeps opening issues.

mod platforms {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fs;

    use icefield_acceptance::{Machine, Network, wait_for};
    use icefield_lab::require;
    use serde_json::Value;

    use crate::library::{build_image, now, numbers};

    const MAX_LOSS_MILLIS: u128 = 30_000;

    const FILE: &str = r#"
cluster("forge")
[node(name) for name in ["one", "two", "three"]]
settings = "[database]\\nDB_TYPE = sqlite3\\n[security]\\nINSTALL_LOCK = true\\n[server]\\nDISABLE_SSH = true\\n"
start = "cd /data; test -e app.ini || printf '%s' > app.ini; exec gitea web --config /data/app.ini" % settings
service("gitea", run = container(archive("image.tar"), ["sh", "-c", start], user = "web", mounts = {"/data": "data"}),
    env = {"GITEA_WORK_DIR": "/data", "HOME": "/data", "USER": "web"}, memory = "1GiB", ports = {"http": 3000}, public = ["http"],
    health = http("/api/healthz", port = "http"), volumes = {"data": volume(standby = standby(max_loss = "30s"))})
gateway("public", routes = [route("/*", to = "gitea")])
"#;

    /// Opens issues through the gateways in its arguments. Each has the time of its request as its title.
    const CLIENT: &str = r#"
while sleep 0.1; do
  for address; do
    time=$(date +%s%3N)
    curl -fs -m 5 --connect-timeout 0.5 -o /dev/null -u anna:password --json "{\"title\": \"$time\"}" \
      "http://$address/api/v1/repos/anna/notes/issues" && echo "$time" >> /root/acknowledged
  done
done"#;

    struct Forge {
        laptop: Machine,
        machines: BTreeMap<String, Machine>,
    }

    impl Forge {
        fn install() -> Self {
            require::programs(&["gitea", "/usr/bin/sqlite3"]);
            let network = Network::new();
            let mut forge = Self { laptop: Machine::workstation(&network, "laptop"), machines: BTreeMap::new() };
            let operator = forge.laptop.shell();
            forge.laptop.copy_program();
            for (name, role) in [("one", "--new-cluster"), ("two", "--as-server"), ("three", "--as-server")] {
                let machine = Machine::new(&network, name);
                operator.run(&format!("icefield install --on ssh://root@{} {role} --yes", machine.address()));
                forge.machines.insert(name.into(), machine);
            }
            build_image(&["gitea"]).write_archive(&operator.host_path("/root/image.tar"));
            fs::write(operator.host_path("/root/icefield.star"), FILE).unwrap();
            fs::write(operator.host_path("/root/client.sh"), CLIENT).unwrap();
            let addresses = Vec::from_iter(forge.machines.values().map(|machine| machine.address().to_string()));
            operator.run(&format!(
                r#"icefield apply --yes --timeout 290s
                icefield exec gitea -- gitea --config /data/app.ini admin user create --username anna --password password \
                    --email anna@example.org --must-change-password=false
                curl -fsS --retry 5 -u anna:password --json '{{"name": "notes"}}' http://{}/api/v1/user/repos
                systemd-run sh /root/client.sh {}"#,
                addresses[0],
                addresses.join(" ")
            ));
            forge
        }

        fn run(&self, script: &str) -> String {
            wait_for(script, || self.laptop.shell().try_run(script))
        }

        /// Waits until Gitea is healthy and has a standby with a copy. Returns the nodes of both.
        fn settled(&self) -> [String; 2] {
            self.acknowledged();
            wait_for("a standby", || {
                let status: Value = serde_json::from_str(&self.run("icefield status --json")).unwrap();
                let gitea = status["services"].as_array().unwrap().iter().find(|service| service["name"] == "gitea");
                let (replica, standby) = (&gitea.unwrap()["replicas"][0], &status["standbys"][0]);
                let is_ready = status["nodes"].as_array().unwrap().iter().all(|node| node["state"] == "ready");
                let is_settled = is_ready && replica["state"] == "healthy" && standby["copied_at"].is_u64();
                is_settled
                    .then(|| [replica, standby].map(|one| one["node"].as_str().unwrap().into()))
                    .ok_or_else(|| status.to_string())
            })
        }

        /// Waits until a request that begins from now on is acknowledged, and returns all such times.
        fn acknowledged(&self) -> BTreeSet<u128> {
            let start = now();
            wait_for("an acknowledged write", || {
                let writes = numbers(&self.run("cat acknowledged"));
                if writes.last() > Some(&start) { Ok(writes) } else { Err(format!("the last is {:?}", writes.last())) }
            })
        }

        /// Checks the integrity of the database, and returns the acknowledged writes that it lacks. The client forgets them.
        fn lost_writes(&self) -> BTreeSet<u128> {
            let acknowledged = self.acknowledged();
            let sql = |query| {
                self.run(&format!("icefield exec gitea -- sqlite3 -cmd '.timeout 9000' /data/data/gitea.db '{query}'"))
            };
            assert_eq!(sql("PRAGMA integrity_check"), "ok\n");
            let lost = &(&acknowledged - &numbers(&sql("SELECT name FROM issue")))
                - &numbers(&self.run("touch lost; cat lost"));
            self.run(&format!(
                "for time in {}; do echo $time; done >> lost",
                Vec::from_iter(lost.iter().map(u128::to_string)).join(" ")
            ));
            lost
        }

        fn runs_gitea(&self, node: &str) -> bool {
            self.machines[node].shell().try_run("grep -sx gitea /proc/[0-9]*/comm | grep .").is_ok()
        }
    }

    impl Drop for Forge {
        #[expect(clippy::print_stderr, reason = "a failed test shows the state of its machines")]
        fn drop(&mut self) {
            if std::thread::panicking() {
                let (Ok(output) | Err(output)) = self
                    .laptop
                    .shell()
                    .try_run("set +e; icefield events -n 60; icefield describe gitea; icefield status");
                eprintln!("{output}");
            }
        }
    }

    #[test]
    #[expect(clippy::print_stderr, reason = "the log shows the outage and the loss")]
    fn gitea_survives_a_drain_a_reboot_a_partition_and_the_loss_of_its_machine() {
        let mut forge = Forge::install();
        let [node, standby] = forge.settled();
        forge.run(&format!("icefield node drain {node} --yes --wait; icefield node uncordon {node}"));
        assert_eq!(forge.settled()[0], standby);
        assert_eq!(forge.lost_writes(), [].into());

        let [node, standby] = forge.settled();
        forge.machines.get_mut(&node).unwrap().shut_down();
        assert_eq!(forge.lost_writes(), [].into());
        forge.machines.get_mut(&node).unwrap().power_on();
        assert_eq!(forge.settled()[0], standby);

        let [node, standby] = forge.settled();
        let cut = now();
        forge.machines[&node].set_plugged(false);
        wait_for("the failover", || forge.runs_gitea(&standby).then_some(()).ok_or_else(String::new));
        assert!(!forge.runs_gitea(&node), "there are two writers");
        forge.machines[&node].set_plugged(true);
        assert!(forge.lost_writes().first().is_none_or(|first| *first > cut - MAX_LOSS_MILLIS));
        assert_eq!(forge.settled()[0], standby);
        assert!(!forge.runs_gitea(&node) && forge.run("icefield volume list").contains("without the last writes"));

        let [node, _] = forge.settled();
        // Some acknowledged writes must be older than `max_loss`, and newer than the first copy.
        let first_copy = now();
        while forge.acknowledged().last() < Some(&(first_copy + MAX_LOSS_MILLIS + 5_000)) {}
        let destroyed = now();
        forge.machines.remove(&node).unwrap().power_off();
        forge.acknowledged();
        let outage = now() - destroyed;
        let lost = forge.lost_writes();
        eprintln!(
            "Gitea served again after {outage} ms, without the last {:?} ms",
            lost.first().map(|first| destroyed - first)
        );
        assert!(lost.first().is_none_or(|first| *first > destroyed - MAX_LOSS_MILLIS), "{lost:?} at {destroyed}");
        assert!(outage < 30_000, "it must serve again within 30 s");
    }
}
