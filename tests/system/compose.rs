//! Compose projects as the input of commands. Those in `tests/system/compose` run with stand-ins for their images.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use icefield_lab::{TestImage, TestRegistry, require};
use serde_json::json;

use crate::common::conformance::Node;
use crate::common::{DevCluster, Outcome, TestEnvironment, all_healthy, assert_has, get, output, service};

/// Each image with its tag, and the ports on which its stand-in answers with the image's name.
const IMAGES: [(&str, &str); 20] = [
    ("apache/kafka:3.9.0", "9092 19092"),
    ("example/kafka-console:latest", "8080"),
    ("example/vote-worker:latest", ""),
    ("gitea/gitea:1.24", "3000 22"),
    ("grafana/grafana:latest", "3000"),
    ("library/elasticsearch:9.1.0", "9200"),
    ("library/kibana:9.1.0", "5601"),
    ("library/mariadb:11", "3306"),
    ("library/nextcloud:31", "80"),
    ("library/nginx:1.29", "80"),
    ("library/postgres:17", "5432"),
    ("library/python:3.13", "8000"),
    ("library/redis:7", "6379"),
    ("library/traefik:v3", "80"),
    ("library/wordpress:6", "80"),
    ("library/zookeeper:3.9", "2181"),
    ("pihole/pihole:latest", "53 80"),
    ("prom/node-exporter:latest", "9100"),
    ("prom/prometheus:v3", "9090"),
    ("traefik/whoami:latest", "2001"),
];

/// The programs that the projects name in commands and health checks, as shell scripts.
const PROGRAMS: [(&str, &str); 6] = [
    ("curl", "wget -qO- http://127.0.0.1:9200/"),
    ("gunicorn", "exec serve"),
    ("kafka-topics.sh", "wget -qO- http://$2/"),
    ("pg_isready", "wget -qO- http://127.0.0.1:5432/"),
    ("python", "test -f \"$1\" && wget -qO- http://db:5432/"),
    ("redis-cli", "wget -qO- http://127.0.0.1:6379/"),
];

/// Each project, a service whose published port must answer, a script to run in it, and a part of the script's output.
const PROJECTS: [(&str, &str, &str, &str); 10] = [
    ("django", "web", "echo \"$PRICE_FORMAT\"", "$0.00"),
    ("elastic", "kibana", "wget -qO- http://elasticsearch:9200/", "elasticsearch"),
    ("gitea", "server", "touch /data/new && wget -qO- http://db:3306/", "mariadb"),
    ("kafka", "console", "wget -qO- http://broker:19092/", "kafka"),
    ("monitoring", "grafana", "cat /etc/grafana/provisioning/datasources/default.yml", "prometheus:9090"),
    ("nextcloud", "app", "wget -qO- http://$REDIS_HOST:6379/", "redis"),
    ("pihole", "pihole", "test -s /run/secrets/admin && echo $TZ", "Europe/Berlin"),
    ("traefik", "proxy", "wget -qO- $(grep -o 'http://[a-z:0-9]*' /etc/traefik/routes.yml)", "whoami"),
    ("voting", "vote", "cat /usr/share/nginx/html/index.html", "Tea or coffee?"),
    ("wordpress", "wordpress", "test -s /run/secrets/db_password && wget -qO- http://db:3306/", "mariadb"),
];

fn sample(project: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/system/compose").join(project)
}

fn stand_in(name: &str, ports: &str) -> TestImage {
    let serve = format!(
        "#!/bin/sh\ntrap exit TERM INT\nfor port in {ports}; do httpd -p $port -h /www || exit; done\nsleep 3600 & wait\n"
    );
    // Like the entry points of real images, this one takes either a program or options for the server.
    let entry = "#!/bin/sh\ncase \"$1\" in ''|-*) exec serve;; *) exec \"$@\";; esac\n";
    let image = TestImage::busybox()
        .file("/www/index.html", name, 0o644)
        .file("/bin/serve", &serve, 0o755)
        .file("/bin/entry", entry, 0o755)
        .set("Entrypoint", json!(["/bin/entry"]))
        .set("Env", json!(["PATH=/bin"]));
    PROGRAMS.iter().fold(image, |image, (name, script)| {
        image.file(&format!("/bin/{name}"), &format!("#!/bin/sh\n{script}\n"), 0o755)
    })
}

#[test]
fn a_directory_with_a_compose_file_is_recognised() {
    let environment = TestEnvironment::new();
    environment.write("shop/docker-compose.yml", "services: {web: {image: nginx, privileged: true}}");
    let mistyped = environment.run(["import", "shpo"]);
    assert!(mistyped.stderr.contains("cannot read shpo"), "{mistyped:#?}");
    let outcome = environment.run(["import", "shop"]);
    assert!(outcome.stdout.contains("cluster(\"shop\")"), "{outcome:#?}");
    assert_has(&outcome.stderr, &["Will not work:\n  - web: privileged is dropped"]);
    assert_eq!(outcome.code, Some(3));
    for command in ["check", "plan", "dev"] {
        let outcome = environment.run([command, "shop"]);
        assert!(outcome.code == Some(1) && outcome.stderr.contains("Will not work"), "{outcome:#?}");
    }
    let outcome = environment.run(["import", "shop", "--out", "icefield.star"]);
    assert!(outcome.code != Some(0) && outcome.stderr.contains("is not in the same directory as"), "{outcome:#?}");
    assert!(fs::metadata(environment.path("icefield.star")).is_err());
}

#[test]
fn a_link_cannot_copy_a_file_from_outside_the_project() {
    let environment = TestEnvironment::new();
    environment.write("shop/compose.yaml", "services: {web: {image: nginx, env_file: web.env}}");
    std::os::unix::fs::symlink(environment.write("private", "KEY=hunter2"), environment.path("shop/web.env")).unwrap();
    let outcome = environment.run(["import", "shop"]);
    assert!(outcome.stdout.is_empty() && outcome.stderr.contains("cannot read \"web.env\""), "{outcome:#?}");
}

/// `docker compose config` resolves everything that the loader does. So its output must convert like the project itself.
#[test]
fn projects_are_loaded_as_docker_compose_loads_them() {
    let environment = TestEnvironment::new();
    let declarations = |command: &mut Command| {
        let outcome = Outcome::from(command.output().unwrap());
        assert_eq!(outcome.code, Some(0), "{command:?}: {outcome:#?}");
        outcome.stdout.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect::<Vec<_>>().join("\n")
    };
    let variants = [
        ("layered", "", None),
        ("layered", "-f compose.yaml --profile debug -p other", None),
        ("layered", "-f compose.yaml -f docker-compose.override.yaml --env-file queue/.env", None),
        ("layered", "", Some(("COMPOSE_FILE", "queue/compose.yaml"))),
        ("layered", "", Some(("COMPOSE_PROFILES", "*"))),
        ("layered", "", Some(("TAG", "from-shell"))),
    ];
    for (project, options, variable) in PROJECTS.map(|(project, ..)| (project, "", None)).into_iter().chain(variants) {
        let directory = sample(project);
        let mut compose = Command::new(require::program("docker-compose"));
        compose.current_dir(&directory).args(options.split_whitespace()).envs(variable).arg("config");
        let rendered = fs::File::open(environment.write("rendered.yaml", &output(&mut compose))).unwrap();
        let expected =
            declarations(environment.command().current_dir(&directory).args(["import", "-"]).stdin(rendered));
        let mut import = environment.command();
        import.current_dir(&directory).arg("import").args(options.split_whitespace()).envs(variable);
        let actual = declarations(&mut import);
        assert!(actual == expected, "{project} {options} {variable:?}:\n{actual}\n\nexpected:\n{expected}");
    }
}

/// Writes a project with a service `db` that has a secret, and a one-off service that exits.
fn write_project(environment: &TestEnvironment, name: &str, registry: &TestRegistry) {
    let image = format!("{}/busybox:1", registry.address());
    let text = format!(
        "services:\n  db: {{image: '{image}', init: true, command: sleep 1000, secrets: [db_key]}}\n  \
         seed: {{image: '{image}', command: sh -c exit}}\nsecrets: {{db_key: {{file: key.txt}}}}\n"
    );
    environment.write(&format!("{name}/compose.yaml"), &text);
    environment.write(&format!("{name}/key.txt"), name);
}

fn busybox_registry() -> TestRegistry {
    require::root();
    require::programs(&["podman", "/bin/busybox", "docker-registry"]);
    let registry = TestRegistry::start();
    registry.push("busybox", "1", &TestImage::busybox());
    registry
}

#[test]
fn two_projects_coexist_in_a_cluster_that_had_no_spec() {
    let registry = busybox_registry();
    let mut node = Node::new(171);
    node.join(&[]);
    let environment = &node.cluster.environment;
    for name in ["shop", "blog"] {
        write_project(environment, name, &registry);
        let plan = environment.run(["plan", name]);
        assert_eq!(plan.code, Some(2), "{plan:#?}");
        assert!(!node.ok(&["secret", "list"]).contains(name), "a plan stores nothing");
        node.ok(&["apply", "--yes", &format!("{name}/compose.yaml")]);
    }
    for name in ["shop", "blog"] {
        assert_eq!(node.shell(&format!("{name}/db"), "cat /run/secrets/db_key"), name);
        node.until(&format!("{name}/seed"), "it has completed", |replica| replica["state"] == "completed");
        assert_has(&node.ok(&["apply", "--yes", name]), &["The cluster matches the file."]);
    }
    assert_eq!(environment.json(["status", "--json"])["nodes"].as_array().unwrap().len(), 1);
}

#[test]
fn dev_follows_a_new_override_file_and_starts_again_on_its_data() {
    let registry = busybox_registry();
    let environment = TestEnvironment::new();
    write_project(&environment, "shop", &registry);
    let start = || DevCluster::start(&environment, &environment.path("shop"), Some(&environment.path("data")));
    let observed = || environment.run(["exec", "db", "--", "sh", "-c", "echo $MODE; cat /run/secrets/db_key"]).stdout;
    let cluster = start();
    assert_eq!(observed(), "\nshop");
    assert_has(&environment.ok(["apply", "--yes", "shop"]), &["The cluster matches the file."]);
    environment.write("shop/compose.override.yml", "services: {db: {environment: [MODE=debug]}}");
    cluster.until("the override is applied", |_| observed() == "debug\nshop");
    cluster.stop();
    let cluster = start();
    cluster.until("the service runs again", |_| observed() == "debug\nshop");
    cluster.stop();
}

/// Scenarios that take minutes.
mod platforms {
    use super::*;

    #[test]
    fn ten_imported_projects_run_without_an_edit() {
        require::programs(&["podman", "/bin/busybox", "docker-registry"]);
        let registry = TestRegistry::start();
        for (name, ports) in IMAGES {
            let (repository, tag) = name.split_once(':').unwrap();
            registry.push(repository, tag, &stand_in(name, ports));
        }
        let podman = registry.podman_environment();
        for (project, name, script, expected) in PROJECTS {
            eprintln!("project {project}");
            let mut environment = TestEnvironment::new();
            environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
            podman.iter().for_each(|(variable, value)| environment.set(variable, value));
            let source = sample(project);
            assert!(
                Command::new("cp").arg("-r").arg(source).arg(environment.path(project)).status().unwrap().success()
            );
            let file = format!("{project}/icefield.star");
            environment.ok(["import", &format!("{project}/compose.yaml"), "--out", &file]);

            let cluster = DevCluster::start(&environment, &environment.path(&file), None);
            let status = cluster.until("all services are healthy", all_healthy);
            let replica = &service(&status, name)["replicas"][0];
            let node = status["nodes"].as_array().unwrap().iter().find(|node| node["name"] == replica["node"]).unwrap();
            let port = replica["ports"].as_object().unwrap().values().next().unwrap();
            let url = format!("http://{}:{port}/", node["address"].as_str().unwrap());
            cluster.until("the published port answers", |_| get(&url).is_some());
            let answers = || environment.run(["exec", name, "--", "sh", "-c", script]).stdout.contains(expected);
            cluster.until(&format!("`{script}` prints {expected}"), |_| answers());
            cluster.stop();
        }
    }
}
