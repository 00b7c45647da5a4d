//! `icefield import` of Kubernetes manifests.

use std::path::PathBuf;

use icefield_lab::{TestImage, TestRegistry, require};

use crate::common::{DevCluster, TestEnvironment, all_healthy, assert_has};

const WEB: &str = include_str!("../../addons/kubernetes/src/import/cases/update-has-a-gap.yaml");

/// Imports manifests, and adds one node. Returns the path of the file.
fn import(environment: &TestEnvironment, manifests: &str) -> PathBuf {
    environment.write("app.yaml", manifests);
    let starlark = environment.ok(["import", "app.yaml"]);
    environment.write("icefield.star", &format!("{starlark}node(\"one\", cpu = 2, memory = \"2GiB\")\n"))
}

#[test]
fn equal_ports_and_the_gateway_fit_one_node() {
    for manifests in [
        include_str!("../../addons/kubernetes/src/import/cases/gateway-takes-port-80.yaml"),
        include_str!("../../addons/kubernetes/src/import/fixtures/guestbook.yaml"),
    ] {
        let environment = TestEnvironment::new();
        import(&environment, manifests);
        let plan = environment.run(["plan", "--offline"]);
        // The exit code for changes; unschedulable replicas would give 1.
        assert_eq!(plan.code, Some(2), "{}{}", plan.stdout, plan.stderr);
    }
}

#[test]
fn a_kustomization_is_rendered_or_refused() {
    require::programs(&["kustomize"]);
    let mut environment = TestEnvironment::new();
    environment.write("deploy/base/web.yaml", WEB);
    let kustomization =
        "resources: [web.yaml]\nimages: [{name: nginx, newTag: '1.29'}]\nreplicas: [{name: web, count: 3}]\n";
    environment.write("deploy/base/kustomization.yaml", kustomization);
    assert_has(&environment.ok(["import", "deploy/base"]), &["nginx:1.29", "replicas = 3"]);
    assert_has(&environment.run(["import", "deploy"]).stderr, &["deploy/base has a kustomization.yaml"]);
    environment.set("PATH", "/nonexistent");
    assert_has(&environment.run(["import", "deploy/base"]).stderr, &["must be rendered first"]);
}

#[test]
fn the_output_ends_with_what_will_not_work() {
    let environment = TestEnvironment::new();
    environment.write("app.yaml", &format!("{WEB}      hostPID: true\n      colour: blue\n"));
    let outcome = environment.run(["import", "app.yaml"]);
    assert_eq!(outcome.code, Some(3));
    for output in [outcome.stdout, outcome.stderr] {
        let lines: Vec<&str> = output.lines().rev().take(2).collect();
        assert!(lines[1].ends_with("Will not work:") && lines[0].contains("web: hostPID"), "{output}");
        assert_has(&output, &["unknown field colour"]);
    }
}

#[test]
fn imported_pods_reach_each_other_by_their_kubernetes_names() {
    require::programs(&["podman", "/bin/busybox", "docker-registry"]);
    let registry = TestRegistry::start();
    registry.push(
        "library/busybox",
        "latest",
        &TestImage::busybox().file("/conf/default", "hidden by the ConfigMap", 0o644),
    );
    let mut environment = TestEnvironment::new();
    environment.set("ICEFIELD_REGISTRY_MIRROR", format!("http://{}", registry.address()));
    registry.podman_environment().iter().for_each(|(variable, value)| environment.set(variable, value));
    let file = import(&environment, include_str!("kubernetes_import.yaml"));
    let cluster = DevCluster::start(&environment, &file, None);
    cluster.until("all services are healthy", all_healthy);
    for (caller, url, expected) in [
        ("ring/0", "http://web.default.svc.cluster.local/", "hello\nmigrated\n"),
        ("web/0", "http://web/", "hello\nmigrated\n"),
        ("ring/1", "http://ring-0.peers.default.svc.cluster.local:8080/", "ring-0\n"),
        ("web/0", "http://ring-1.peers:8080/", "ring-1\n"),
    ] {
        let response = || environment.run(["exec", caller, "--", "wget", "-qO-", url]).stdout;
        cluster.until(&format!("{caller} gets {expected:?} from {url}"), |_| response() == expected);
    }
    cluster.stop();
}
