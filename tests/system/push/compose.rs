//! Compose projects that are pushed as they are.

mod platforms {
    use icefield_lab::{TestImage, TestRegistry, require};

    use super::super::{address, assert_has};
    use crate::common::git::Pusher;
    use crate::common::{TestEnvironment, get};

    fn publish(registry: &TestRegistry, page: &str) {
        registry.push("library/site", "latest", &TestImage::busybox().file("/www/index.html", page, 0o644));
    }

    fn start() -> (TestRegistry, TestEnvironment) {
        require::programs(&["podman", "/bin/busybox"]);
        let registry = TestRegistry::start();
        publish(&registry, "one");
        let mut environment = TestEnvironment::new();
        environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
        (registry, environment)
    }

    /// Commits a project in which `monitor` runs `script`, and shares no network with `cache`.
    fn commit(pusher: &Pusher, script: &str) {
        let compose = serde_json::json!({
            "services": {
                "monitor": {"image": "site", "init": true, "command": ["sh", "-c", script], "ports": ["3001:3001"]},
                "cache": {"image": "site", "init": true, "command": "sleep 1000", "networks": ["back"]},
            },
            "networks": {"back": {}},
        });
        pusher.commit(&[("compose.yaml", &compose.to_string())]);
    }

    const SERVE: &str = "httpd -f -p 3001 -h /www";

    /// Returns a script that responds to every request with this status line and these headers.
    fn responding(head: &str) -> String {
        format!(r#"nc -ll -p 3001 -e sh -c 'sleep 0.1; printf "HTTP/1.0 {head}\r\nContent-Length: 0\r\n\r\n"'"#)
    }

    #[test]
    fn a_release_that_does_not_serve_its_url_is_rolled_back() {
        let (_registry, environment) = start();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        commit(&anna, SERVE);
        let url = address(&anna.push("app", "main"));
        for (script, reason) in [
            ("sleep 5; exit 1".to_owned(), "exited"),
            ("httpd -f -p 80".to_owned(), ":80, but not on 0.0.0.0:3001"),
            (responding("500 Oops"), "responds with 500"),
            (responding(r"308 Moved\r\nLocation: /"), "redirects to itself"),
        ] {
            commit(&anna, &script);
            assert!(!anna.refused("app", "main", reason).contains("is deployed"));
            assert_eq!(get(&url).as_deref(), Some("one"));
        }
        cluster.stop();
    }

    #[test]
    fn data_is_imported_into_a_volume_and_a_bind_by_their_names() {
        let (_registry, environment) = start();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let compose = "volumes: {db_data: {}}
services: {store: {image: site, init: true, command: sleep 1000, volumes: ['./state:/state', 'db_data:/db']}}";
        anna.commit(&[("compose.yaml", compose)]);
        anna.push("app", "main");
        environment.write("bind-state/file", "old\n");
        let tar = |arguments: &[&str]| {
            let mut tar = std::process::Command::new("tar");
            assert!(
                tar.args(["-cf", "data.tar"])
                    .args(arguments)
                    .current_dir(environment.path(""))
                    .status()
                    .unwrap()
                    .success()
            );
        };
        let import =
            |more: &[&'static str]| [&["volume", "import", "app/store/0", "data.tar", "--replace"], more].concat();
        let read = |path: &str| {
            cluster.until("the file is there", |_| {
                environment.run(["exec", "app/store", "--", "cat", path]).stdout == "old\n"
            });
        };
        tar(&["bind-state"]);
        environment.ok(import(&[]));
        read("/state/file");
        assert_has(&environment.run(import(&["--into", "/db"])).stderr, &["tar -C DIRECTORY"]);
        tar(&["-C", "bind-state", "."]);
        for name in ["db_data", "./state"] {
            environment.ok(import(&["--into", name]));
            ["/db/file", "/state/file"].into_iter().for_each(read);
        }
        cluster.stop();
    }

    #[test]
    fn a_slow_start_is_awaited_and_images_stay_until_they_are_pulled() {
        let (registry, environment) = start();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        commit(&anna, &format!("sleep 75; {SERVE}"));
        let url = address(&anna.push("app", "main"));
        publish(&registry, "two");
        commit(&anna, SERVE);
        std::thread::scope(|scope| {
            let pushing = scope.spawn(|| anna.push("app", "main"));
            while !pushing.is_finished() {
                assert_eq!(get(&url).as_deref(), Some("one"));
                std::thread::sleep(std::time::Duration::from_millis(50));
            }
            assert_has(&pushing.join().unwrap(), &["has a newer image"]);
        });
        assert_eq!(get(&url).as_deref(), Some("one"));
        commit(&anna, SERVE);
        anna.push("app", "-o pull main");
        assert_eq!(get(&url).as_deref(), Some("two"));
        cluster.stop();
    }
}
