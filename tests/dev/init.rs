//! `icefield init`, and the routes of its file in a dev cluster.

use std::fs;

use icefield_lab::require;

use crate::common::{DevCluster, TestEnvironment, assert_has, get};

#[test]
fn init_writes_a_valid_file_for_each_kind_of_project_and_never_overwrites() {
    let environment = TestEnvironment::new();
    let flake = r#"{ outputs = _: { packages.x86_64-linux.default = mkDerivation { pname = "serve"; }; }; }"#;
    for (name, text, expected) in [
        ("Dockerfile", "FROM scratch\nEXPOSE 3000\n", r#"image_port = "http""#),
        ("Procfile", "web: ./serve\nworker: ./work\n", r#"service("worker""#),
        ("compose.yaml", "services: {front: {image: nginx, ports: ['80:80']}}", r#"to = "front:http""#),
        ("flake.nix", flake, r#"nix(".#default", ["serve"])"#),
    ] {
        let file = environment.write(&format!("My {name}/{name}"), text).with_file_name("icefield.star");
        let directory = file.parent().unwrap().to_str().unwrap();
        assert_has(&environment.ok(["init", directory]), &[&format!("found {name}")]);
        let written = fs::read_to_string(&file).unwrap();
        assert_has(&written, &[expected, r#"route("/*""#]);
        assert!(!written.contains("publish ="), "{written}");
        environment.ok(["check", directory]);

        fs::write(&file, "mine").unwrap();
        assert_has(&environment.run(["init", directory]).stderr, &["already exists"]);
        assert_eq!(fs::read_to_string(&file).unwrap(), "mine");
    }

    let shell = environment
        .write("shell/flake.nix", "{ outputs = _: { devShells.x.default = mkShell { packages = [ go ]; }; }; }");
    assert_has(&environment.run(["init", shell.parent().unwrap().to_str().unwrap()]).stderr, &["cannot detect"]);
    assert!(!shell.with_file_name("icefield.star").exists());
}

#[test]
fn init_warns_of_guesses_and_risks() {
    let environment = TestEnvironment::new();
    for (directory, name, text, warning) in [
        ("program", "Procfile", "web: ./serve\nrelease: ./migrate\n", "icefield.star, Dockerfile, .dockerignore"),
        ("compose", "compose.yaml", "services: {a: {image: a, restart: always}, b: {image: b}}", "! b will stay down"),
        ("flake", "flake.nix", "{ outputs = _: { packages.x.default = import ./.; }; }", "is a guess"),
    ] {
        environment.write(&format!("{directory}/{name}"), text);
        assert_has(&environment.ok(["init", directory]), &[warning]);
    }
    assert_has(&environment.ok(["check", "program"]), &["1 service with 1 replica, 1 job"]);
}

#[test]
fn dev_serves_the_routes_of_a_file_without_a_gateway() {
    const URL: &str = "http://site.localhost:7780/";
    require::program("python3");
    let environment = TestEnvironment::new();
    let page = environment.write("site/index.html", "hello");
    environment.write(
        "site/icefield.star",
        r#"cluster("site"); node("dev")
service("web", run = exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"], package = directory(".")),
    ports = {"http": dynamic()}, health = tcp("http"), routes = [route("/*")])"#,
    );
    let directory = page.parent().unwrap().to_str().unwrap();
    let cluster = DevCluster::running_already(&environment);
    assert_has(&environment.ok(["dev", directory, "--detach", "--servers", "1"]), &[URL]);
    cluster.until("the page is served", |_| get(URL).as_deref() == Some("hello"));
    // An apply of the same file would keep the gateway.
    environment.ok(["plan", directory]);
    cluster.stop();
}
