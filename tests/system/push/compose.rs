//! Repositories without a config: Compose projects, Dockerfiles and Procfiles that are pushed as they are.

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
        let checked = "services: {monitor: {image: site, init: true, command: httpd -f -p 80, ports: ['3001:3001'], \
                       healthcheck: {test: 'true', interval: 1s}}}";
        anna.commit(&[("compose.yaml", checked)]);
        anna.refused("app", "main", ":80, but not on 0.0.0.0:3001");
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
        tar(&["-zC", "bind-state", "."]);
        let mut damaged = std::fs::read(environment.path("data.tar")).unwrap();
        *damaged.last_mut().unwrap() ^= 1;
        std::fs::write(environment.path("data.tar"), damaged).unwrap();
        assert_has(&environment.run(import(&["--into", "db_data"])).stderr, &["checksum"]);
        tar(&["-zC", "bind-state", "."]);
        for name in ["db_data", "./state"] {
            environment.ok(import(&["--into", name]));
            ["/db/file", "/state/file"].into_iter().for_each(read);
        }
        anna.commit(&[("compose.yaml", &compose.replace("./state", "./other"))]);
        anna.refused("app", "main", "orphans production volumes (shared:app/bind-state)");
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

    #[test]
    fn the_generated_config_serves_the_port_of_the_image_and_can_be_committed() {
        let (registry, environment) = start();
        registry.push(
            "library/debian",
            "trixie-slim",
            &TestImage::busybox().file("/bin/bash", "#!/bin/sh\nexec sh \"$@\"", 0o755),
        );
        let ports = serde_json::json!({"22/tcp": {}, "3000/tcp": {}});
        registry.push("library/forge", "latest", &TestImage::busybox().set("ExposedPorts", ports));
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        for (name, file) in [
            ("image", ("Dockerfile", "FROM forge\nCOPY index.html /www/\nCMD httpd -f -p 3000 -h /www")),
            ("procfile", ("Procfile", "release: echo \"migrating $ICEFIELD_SERVICE\"\nweb: httpd -f -p $PORT\n")),
        ] {
            anna.commit(&[file, ("index.html", name)]);
            let said = anna.push(name, "main");
            assert_eq!(get(&address(&said)).as_deref(), Some(name), "{said}");
            let shown = said.split("┈┈┈").nth(1).unwrap().lines().skip(1);
            let shown = shown.map(|line| line.trim_start_matches("remote:").trim_end());
            let shown: Vec<&str> = shown.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
            anna.commit(&[file, ("index.html", name), ("icefield.star", &shown.join("\n"))]);
            assert_has(&anna.push(name, "main"), &["found icefield.star", "is deployed"]);
        }
        let further = anna.push("procfile/blog", "-o dry-run -o set=colour=red main~1:refs/heads/main");
        assert_has(&further, &["+ service procfile/blog", "-D colour=red is not used by any file"]);
        anna.commit(&[("README", "nothing")]);
        anna.refused("empty", "main", "add a Dockerfile");
        cluster.stop();
    }

    #[test]
    fn secrets_reach_variables_files_and_builds_but_no_output() {
        const COMPOSE: &str = r#"
services:
  web:
    build: {context: .., dockerfile: docker/Dockerfile, secrets: [token]}
    init: true
    env_file: .env
    environment: {URL: "db://app:${DB_PASSWORD:?}@db", COLOUR: "${COLOUR:-red}"}
    secrets: [token, word]
    command: sh -c 'echo $$URL $$COLOUR $$EXTRA $$(cat /length /run/secrets/token /run/secrets/word) >/www/index.html; httpd -f -h /www'
    ports: ["8000:80"]
secrets: {token: {environment: API_TOKEN}, word: {file: word.txt}}
"#;
        const DOCKERFILE: &str =
            "FROM site\nRUN --mount=type=secret,id=token cat /run/secrets/token; wc -c </run/secrets/token >/length";
        let (_registry, environment) = start();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        let commit = |compose: &str| {
            anna.commit(&[
                ("docker/compose.yaml", compose),
                ("docker/Dockerfile", DOCKERFILE),
                ("docker/word.txt", "-sample"),
            ])
        };
        commit(COMPOSE);
        assert_has(&anna.refused("app", "-o directory=docker main", "DB_PASSWORD"), &["secret import"]);
        let import = |text: &str| {
            let file = std::fs::File::open(environment.write("dotenv", text)).unwrap();
            let outcome = anna.ssh_with_input(&[], "secret import --namespace app", file);
            assert_eq!(outcome.code, Some(0), "{}", outcome.stderr);
            outcome.stdout
        };
        let mut shown = import("DB_PASSWORD=hidden-1\nexport API_TOKEN='hidden-22'\nEXTRA=hidden-3 # Why not\n");
        shown += &anna.push("app", "-o directory=docker main");
        let url = address(&shown);
        assert_eq!(get(&url).as_deref(), Some("db://app:hidden-1@db red hidden-3 9 hidden-22-sample\n"));

        assert_has(&import("COLOUR=blue\nDB_PASSWORD=hidden-4"), &["updating app/web"]);
        assert_has(&get(&url).unwrap(), &["db://app:hidden-4@db blue"]);
        assert_has(&import("URL=other"), &["no service gets URL"]);
        commit(&COMPOSE.replace("httpd -f -h /www", "echo EXTRA=$$EXTRA URL=$$URL; false"));
        let failed = anna.refused("app", "main", "app/web/");
        assert_has(&failed, &["EXTRA=***", "URL=db://app:***@db"]);
        shown += &failed;
        for command in [&["status", "--json"][..], &["events"], &["secret", "list"], &["rollout", "history", "app/web"]]
        {
            shown += &environment.ok(command);
        }
        shown += &cluster.get("/v1/spec").unwrap();
        assert!(!shown.contains("hidden-"), "{shown}");
        let cut = environment.run(["secret", "import", environment.write("dotenv", "A=pa$word").to_str().unwrap()]);
        assert_has(&cut.stderr, &["value of A", "single quotes"]);
        assert_has(&anna.ssh(&[], "secret import /etc/passwd").stderr, &["come from stdin"]);
        cluster.stop();
    }

    #[test]
    fn a_one_off_command_runs_whether_the_service_crashes_serves_or_is_scaled_to_zero() {
        const COMPOSE: &str = "volumes: {data: {}}
services:
  web:
    {image: site, init: true, restart: always, volumes: ['data:/data'], ports: ['8000:80'], environment: {WHO: me},
     command: sh -c 'test -f /data/index.html && exec httpd -f -h /data'}
  cache: {image: site, init: true, command: httpd -f -h /www}";
        let (_registry, environment) = start();
        let mut anna = Pusher::new(&environment, "anna");
        let cluster = anna.start_dev(&environment, &["--servers", "1"]);
        anna.commit(&[("compose.yaml", COMPOSE)]);
        assert_has(&anna.refused("app", "main", "exited"), &["-o no-wait"]);
        anna.push("app", "-o no-wait main");
        let run = |script: &str| environment.run(["run", "app/web", "--", "sh", "-c", script]);
        let generated = run("echo $WHO >/data/index.html; exit 3");
        assert_eq!(generated.code, Some(3), "{}", generated.stderr);
        let is_served = |_: &_| get("http://app.localhost:7780/").as_deref() == Some("me\n");
        cluster.until("the service has started", is_served);

        assert_eq!(run("touch /mine; wget -qO- cache").stdout, "one");
        assert_ne!(environment.run(["exec", "app/web", "--", "test", "-e", "/mine"]).code, Some(0));
        assert_eq!(anna.ssh(&[], "run app/web -- cat /data/index.html").stdout, "me\n");
        assert_has(&anna.ssh(&[], "run -e WHO=you app/web -- env").stdout, &["WHO=you"]);
        let large = std::fs::File::open(environment.write("large", &"x".repeat(8 << 20))).unwrap();
        assert_eq!(anna.ssh_with_input(&[], "run app/web -- cat", large).stdout.len(), 8 << 20);

        std::thread::scope(|scope| {
            let interrupted = scope.spawn(|| run("touch /data/running; sleep 1000"));
            cluster.until("the command runs", |_| run("test -e /data/running").code == Some(0));
            environment.ok(["service", "scale", "app/web", "0"]);
            assert_has(&interrupted.join().unwrap().stderr, &["stopped, which terminated the command"]);
        });
        assert_eq!(run("cat /data/index.html; ! wget -q localhost").stdout, "me\n");
        cluster.until("it is stopped again", |status| {
            crate::common::service(status, "app/web")["replicas"] == serde_json::json!([])
        });
        cluster.stop();
    }
}
