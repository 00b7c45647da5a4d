//! Follows docs/vps.md as it is written. Pebble takes the place of Let's Encrypt, and a local registry that of Docker Hub.

mod platforms {
    use std::fs;

    use icefield_acceptance::{Machine, Network, System, wait_for};
    use icefield_lab::{Pebble, require};

    use crate::library::build_image;

    const PAGE: &str = include_str!("../../../../docs/vps.md");
    const VPS: &str = "203.0.113.1";
    /// The address of Bob's machine, which also runs the CA and the registry.
    const BOB: &str = "203.0.113.3";
    const APPLICATIONS: [&str; 4] = ["shop", "shop-staging", "blog", "blog-staging"];

    /// Sends requests until the file `stop` exists, and logs each status. The gateway does not repeat a POST that a replica has seen.
    const LOAD: &str = r"until [ -e stop ]; do
        curl -s -m 60 -X POST -w '%{stderr}%{http_code} %{url}\n' https://$1.apps.example.com/[1-10] 2>>statuses.$1 >/dev/null
        sleep $2
    done";

    struct Tutorial {
        pebble: Pebble,
        vps: Machine,
        operator: Machine,
        bob: Machine,
    }

    impl Tutorial {
        /// Creates what the page assumes: an empty machine, DNS records, and two people who each have a repository.
        fn prepare() -> Self {
            require::programs(&["git", "curl", "pg_ctlcluster"]);
            let network = Network::new();
            let [vps, operator, mut bob] =
                [("vps", VPS), ("laptop", "203.0.113.2"), ("bob", BOB)].map(|(name, address)| {
                    let system = if address == VPS { System::Debian13 } else { System::Workstation };
                    let machine = Machine::with_system(&network, name, system);
                    machine.shell().run(&format!("ip address flush dev eth0; ip address add {address}/29 dev eth0"));
                    machine
                });
            let pebble = Pebble::start_in(bob.network_namespace(), BOB.parse().unwrap(), VPS.parse().unwrap());
            let hosts = APPLICATIONS.map(|name| format!("{name}.apps.example.com")).join(" ");
            for (machine, root) in [(&vps, pebble.api_root()), (&operator, pebble.root()), (&bob, pebble.root())] {
                let shell = machine.shell();
                shell.run(&format!(
                    "echo {VPS} git.apps.example.com shop.example.com {hosts} >>/etc/hosts; mkdir -p /etc/ssl/certs"
                ));
                fs::write(shell.host_path("/etc/ssl/certs/ca-certificates.crt"), fs::read(root).unwrap()).unwrap();
            }
            bob.serve_registry("library/postgres:17-bookworm", &build_image(&["postgres"]));
            bob.serve_base_images();
            vps.use_registry(BOB);
            bob.share_internet(&vps);

            operator.copy_program();
            for shell in [operator.shell(), bob.shell()] {
                shell.run("git config --global user.name Somebody; git config --global user.email me@example.com; git init -b main app");
                fs::write(shell.host_path("/root/app/app.py"), include_str!("../../tutorial/app.py")).unwrap();
                shell.run(
                    "cd app; echo psycopg2-binary >requirements.txt; echo 0 >release
                    git add .; git commit -m First",
                );
            }
            let key = bob
                .shell()
                .run("rm .ssh/id_*; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub");
            fs::write(operator.shell().host_path("/root/bob.pub"), key).unwrap();
            Self { pebble, vps, operator, bob }
        }

        /// Runs the code blocks of a part of the page. The first line of a Starlark block says where it goes.
        fn follow(&self, text: &str) {
            for block in text.split("```").skip(1).step_by(2) {
                match block.split_once('\n').unwrap() {
                    ("console", transcript) => self.replay(transcript),
                    ("python", code) if code.starts_with("# icefield.star\n") => {
                        let dockerfile = self.operator.shell().run("cat app/Dockerfile");
                        fs::write(self.bob.shell().host_path("/root/app/Dockerfile"), dockerfile).unwrap();
                        for machine in [&self.operator, &self.bob] {
                            fs::write(machine.shell().host_path("/root/app/icefield.star"), code).unwrap();
                        }
                    }
                    ("python", code) if code.starts_with("# Add to fleet.star\n") => {
                        self.operator.shell().run(&format!("cat >>app/fleet.star <<'END'\n{code}END"));
                    }
                    _ => panic!("cannot follow this block: {block}"),
                }
            }
        }

        /// Runs each command once. Its output must have the lines that follow it, in which `…` stands for any text.
        fn replay(&self, transcript: &str) {
            let mut output = String::new();
            for line in transcript.lines() {
                if let Some(command) = line.strip_prefix("$ ") {
                    output = self.run(&self.operator, command);
                } else if let Some(command) = line.strip_prefix("bob$ ") {
                    output = self.run(&self.bob, command);
                } else {
                    let matches = |printed: &str| match line.split_once('…') {
                        Some((start, end)) => printed.starts_with(start) && printed.ends_with(end),
                        None => printed == line,
                    };
                    assert!(output.lines().map(str::trim_end).any(matches), "expected {line:?} in:\n{output}");
                }
            }
        }

        #[expect(clippy::print_stderr, reason = "a failed test tells what it did")]
        fn run(&self, machine: &Machine, command: &str) -> String {
            let directory = self.pebble.directory();
            let output = machine
                .shell()
                .run(&format!("export ICEFIELD_ACME_DIRECTORY={directory}; cd app; exec 2>&1; {command}"));
            eprintln!("$ {command}\n{output}");
            output
        }

        fn release_ten_times_under_load(&self) {
            let client = self.bob.shell();
            fs::write(client.host_path("/root/load.sh"), LOAD).unwrap();
            for name in APPLICATIONS {
                let pause = if name == "shop" { 0 } else { 2 };
                client.run(&format!("systemd-run --same-dir --unit load-{name} sh load.sh {name} {pause}"));
            }
            for release in 1..=10 {
                self.run(
                    &self.operator,
                    &format!("echo {release} >release; git commit -qam Next; git push icefield HEAD:main"),
                );
                assert_eq!(client.run("curl -sS https://shop.apps.example.com/release"), format!("{release}\n"));
            }
            // A swapping machine can stall its agent for longer than any lease.
            self.vps.shell().run(
                "agent=$(systemctl show --value -p MainPID icefield-agent); kill -STOP $agent; sleep 8; kill -CONT $agent; sleep 5",
            );
            wait_for("the load to stop", || client.try_run("touch stop; ! pgrep -f '[l]oad.sh'"));
            for name in APPLICATIONS {
                let statuses = client.run(&format!("cat statuses.{name}"));
                let failed: Vec<_> = statuses.lines().filter(|line| !line.starts_with("200 ")).collect();
                assert!(!statuses.is_empty() && failed.is_empty(), "{name}: {failed:#?}");
                // One visit is the tutorial's, and one is this.
                let next = format!("visit {}\n", statuses.lines().count() + 2);
                assert_eq!(self.run(&self.bob, &format!("curl -sS https://{name}.apps.example.com")), next);
            }
        }
    }

    impl Drop for Tutorial {
        #[expect(clippy::print_stderr, reason = "a failed test shows the state of its machines")]
        fn drop(&mut self) {
            if std::thread::panicking() {
                let cluster =
                    "set +e; icefield logs shop/web -n 20; icefield events -n 40; icefield status; icefield route list";
                for (machine, script) in
                    [(&self.vps, "journalctl --unit 'icefield*' --lines 40"), (&self.operator, cluster)]
                {
                    let (Ok(output) | Err(output)) = machine.shell().try_run(script);
                    eprintln!("{output}");
                }
            }
        }
    }

    #[test]
    fn two_teams_get_from_an_empty_machine_to_four_https_addresses() {
        let (steps, _) = PAGE.split_once("\n## Backups").unwrap();
        let (deployments, changes) = steps.split_once("\n## Your own domain").unwrap();
        let tutorial = Tutorial::prepare();
        tutorial.follow(deployments);
        tutorial.release_ten_times_under_load();

        let bob = tutorial.bob.shell();
        let rejection =
            bob.try_run("git -C app push --force ssh://git@git.apps.example.com:7722/shop main").unwrap_err();
        assert!(rejection.contains("may only use namespaces"), "{rejection}");

        tutorial.follow(changes);
        wait_for("the branch's route to be removed", || {
            bob.try_run("curl -sk https://shop-staging.apps.example.com | grep 'no route matches'")
        });

        // A second installation keeps the operator's changes to the fleet.
        let install = PAGE.lines().find(|line| line.starts_with("$ icefield install")).unwrap();
        tutorial.replay(&format!(
            "{install}\n{VPS} will be a server and a node of its existing cluster…\n+ keep the applied fleet…"
        ));
        tutorial.replay("$ icefield cluster security check\nwarn  3.1…");
        tutorial.run(&tutorial.operator, &format!("ssh root@{VPS} icefield cluster security check | grep 'pass  2.7'"));
        tutorial.run(
            &tutorial.operator,
            "grep namespace fleet.star; icefield plan fleet.star; curl -fsS https://shop.example.com",
        );
    }
}
