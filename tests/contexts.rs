//! The cluster that a command talks to.

use icefield_lab::cluster::LocalCluster;

use crate::common::{DevCluster, Outcome, TestEnvironment, assert_has};

const IDLE: &str = r#"
cluster("demo")
node("one", cpu = 2, memory = "2GiB")
service("idle", run = exec(["sleep", "9999"]))
"#;

fn run_in(environment: &TestEnvironment, directory: &str, arguments: &[&str]) -> Outcome {
    environment.command().current_dir(environment.path(directory)).args(arguments).output().unwrap().into()
}

#[test]
fn stopping_a_dev_cluster_does_not_send_commands_to_the_login() {
    let real = LocalCluster::start();
    let environment = &real.environment;
    let file = environment.write("project/icefield.star", IDLE);
    environment.write("project/src/.env", "API_KEY=x\n");
    environment.write("elsewhere/.keep", "");
    let import = ["secret", "import", ".env"];
    let secrets_of_real = || environment.ok(["--context", "default", "secret", "list"]);

    let dev = DevCluster::start(environment, &file, None);
    let written = run_in(environment, "project/src", &import);
    assert_eq!((written.code, written.stderr), (Some(0), format!("→ dev cluster of {}\n", file.display())));
    assert_has(&run_in(environment, "project", &["apply", "--yes"]).stderr, &["→ dev cluster of"]);
    assert_has(&run_in(environment, "elsewhere", &["whoami"]).stdout, &["cluster default at https://", "role admin"]);
    // A read names nothing.
    assert_eq!(run_in(environment, "project", &["secret", "list"]).stderr, "");
    drop(dev);

    for directory in ["project/src", ""] {
        let refused = run_in(environment, directory, &["service", "scale", "idle", "0"]);
        assert_eq!(refused.code, Some(1));
        assert_has(&refused.stderr, &["the dev cluster of this project is not running", "--context default"]);
    }
    assert_has(&run_in(environment, "elsewhere", &["apply", "../project", "--yes"]).stderr, &["is not running"]);
    let hint = run_in(environment, "project", &["--context", "default", "stop", "idle"]).stderr;
    assert_has(&hint, &["`icefield --context default service scale idle 0`"]);
    let hint = run_in(environment, "project", &["stop", "idle", "--server=https://a:1"]).stderr;
    assert_has(&hint, &["`icefield --server https://a:1 service scale idle 0`"]);
    assert_has(&run_in(environment, "project", &["logout"]).stderr, &["`icefield --context default logout`"]);
    assert!(!secrets_of_real().contains("API_KEY"));
    assert_eq!(run_in(environment, "project", &["context", "use", "default"]).code, Some(0));
    assert_has(&run_in(environment, "project/src", &import).stderr, &["→ cluster default at https://"]);
    assert_has(&secrets_of_real(), &["API_KEY"]);
    assert_eq!(run_in(environment, "project", &["context", "use", "dev"]).code, Some(0));
    assert_has(&run_in(environment, "project/src", &import).stderr, &["is not running"]);
    // The dev cluster was started in the directory above, which keeps its own selection.
    assert_has(&run_in(environment, "", &["whoami"]).stderr, &["is not running"]);
    assert_has(&run_in(environment, "elsewhere", &["context", "use", "dev"]).stderr, &["has no dev cluster"]);
}

#[test]
fn each_project_has_its_own_dev_cluster() {
    let environment = TestEnvironment::without_waits();
    environment.write("elsewhere/.keep", "");
    let clusters = [("a", "b/a"), ("b", "b")].map(|(name, directory)| {
        environment.write(&format!("{directory}/icefield.star"), &IDLE.replace("demo", name));
        let cluster = DevCluster::with_data(&environment, environment.path(&format!("data-{name}")));
        let data = format!("--data={}", environment.path(&format!("data-{name}")).display());
        assert_eq!(run_in(&environment, directory, &["dev", "--detach", "--servers=1", &data]).code, Some(0));
        cluster
    });
    assert_has(&run_in(&environment, "b/a", &["status"]).stdout, &["cluster a "]);
    assert_has(&run_in(&environment, "b", &["status"]).stdout, &["cluster b "]);
    assert_has(&run_in(&environment, "elsewhere", &["status"]).stderr, &["several dev clusters"]);
    assert_has(&run_in(&environment, "b/a", &["dev", "--stop"]).stdout, &["stopped"]);
    // The remaining one does not take its place, although its project contains the other.
    assert_has(&run_in(&environment, "b/a", &["status"]).stderr, &["no cluster is running"]);
    assert_has(
        &run_in(&environment, "b/a", &["dev", "--stop"]).stdout,
        &["no dev cluster is running for this directory"],
    );
    assert_has(&run_in(&environment, "b", &["status"]).stdout, &["cluster b "]);
    drop(clusters);
}

#[test]
fn several_logins_are_kept() {
    let [first, second] = [LocalCluster::start(), LocalCluster::start()];
    let environment = &first.environment;
    let [first_url, second_url] = [&first, &second].map(|cluster| cluster.url("s1"));
    let token = second.log_in();
    environment.ok(["login", &second_url, "--token", &token, "--context", "staging"]);
    // The same cluster keeps its name.
    assert_has(&environment.ok(["login", &second_url, "--token", &token]), &["the current context is staging"]);
    assert_has(&environment.ok(["context", "list"]), &["   default", "*  staging"]);
    assert_has(&environment.ok(["whoami"]), &[&second_url]);
    assert_has(&environment.ok(["whoami", "--context", "default"]), &[&first_url]);
    environment.ok(["--server", &first_url, "status"]);
    assert_has(&environment.run(["status", "--context", "prod"]).stderr, &["not found", "default, staging"]);

    environment.ok(["logout"]);
    let contexts = std::fs::read_to_string(environment.path("home/contexts.json")).unwrap();
    assert!(!contexts.contains(&token));
    assert_has(&environment.run(["status"]).stderr, &["no context is selected", "icefield context use default"]);
}
