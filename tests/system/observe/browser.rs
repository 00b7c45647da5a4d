//! The dashboard in a real Chromium, driven by the scripts in `crates/control/dashboard/tests`.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use icefield_lab::require;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, Outcome, TestEnvironment, example};

/// Runs a script with the command `icefield` of `environment`, and with further arguments.
fn run_script(name: &str, environment: &TestEnvironment, arguments: &[&str]) {
    let icefield = environment.command();
    let mut node = Command::new("node");
    node.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../control/dashboard/tests").join(name)).args(arguments);
    for (variable, value) in icefield.get_envs() {
        match value {
            Some(value) => node.env(variable, value),
            None => node.env_remove(variable),
        };
    }
    let outcome =
        Outcome::from(node.env("ICEFIELD", icefield.get_program()).current_dir(environment.path("")).output().unwrap());
    assert_eq!(outcome.code, Some(0), "{}{}", outcome.stdout, outcome.stderr);
}

/// Starts a cluster whose server trusts the certificate that `provider.mjs` uses.
fn cluster_for_sso() -> LocalCluster {
    require::programs(&["chromium", "node", "openssl"]);
    let mut cluster = LocalCluster::start();
    let arguments = "req -x509 -newkey rsa:2048 -nodes -keyout provider.key -out provider.pem -subj /CN=provider \
                     -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    let openssl = Command::new("openssl").args(arguments.split(' ')).current_dir(cluster.environment.path("")).output();
    assert!(openssl.unwrap().status.success());
    let certificate = cluster.environment.path("provider.pem").display().to_string();
    cluster.terminate("s1");
    cluster.server_in("s1", &[], &[("NIX_SSL_CERT_FILE".into(), certificate)].into());
    cluster.until("the server is back", &["status", "--json"], |_| true);
    cluster
}

#[test]
fn users_log_in_get_their_roles_and_are_safe_from_tenant_xss() {
    let mut cluster = cluster_for_sso();
    cluster.join(&["n1"]);
    run_script("users.mjs", &cluster.environment, &[&cluster.url("s1")]);
}

#[test]
fn an_owner_sees_restarts_and_rolls_back_an_application_and_others_cannot() {
    require::programs(&["chromium", "node", "openssl", "git", "bwrap", "slirp4netns", "restic", "python3", "curl"]);
    let mut cluster = LocalCluster::start();
    cluster.join(&["n1"]);
    let server = cluster.url("s1");
    let endpoint = cluster.address("git");
    let data = cluster.data("s1").display().to_string();
    let arguments = ["git", "serve", "--server", &server, "--https", &endpoint, "--data", &data];
    cluster.spawn("git", arguments.map(Into::into).into());
    wait_for("the git endpoint", || TcpStream::connect(&endpoint).is_ok());
    run_script("application.mjs", &cluster.environment, &[&server, &endpoint]);
}

mod platforms {
    use super::*;

    #[test]
    fn a_newcomer_finds_why_orders_fail_and_undoes_the_upgrade() {
        require::programs(&["chromium", "node"]);
        let environment = TestEnvironment::new();
        for file in std::fs::read_dir(example("shop")).unwrap().flatten().filter(|entry| entry.path().is_file()) {
            let text = std::fs::read_to_string(file.path()).unwrap();
            // Sample faster, so that the charts get some points during the test.
            let faster = text.replace("cluster(\"shop\")", "cluster(\"shop\")\ntelemetry(interval = \"2s\")");
            // A busy machine must not use up the error budget.
            let lenient = faster.replace(", latency = \"300ms\"", "");
            // Files that are dropped on the page cannot have packages.
            let droppable = lenient.replace(", package = directory(\".\")", "");
            environment.write(&format!("shop/{}", file.file_name().display()), &droppable);
        }
        let cluster = DevCluster::running_already(&environment);
        let printed = environment.ok(["dev", "shop", "--detach", "--timeout=5m"]);
        let after = |words: &str| {
            printed.lines().find_map(|line| line.trim().strip_prefix(words)).unwrap_or_else(|| panic!("{printed}"))
        };
        let web = format!("http://{}/", crate::system::gateway::Ingress::of(&cluster, "web").at("http"));
        run_script("shop.mjs", &environment, &[after("dashboard: "), &web]);
        cluster.stop();
    }

    #[test]
    fn an_operator_and_a_team_member_do_their_daily_work() {
        require::programs(&["chromium", "node", "restic"]);
        let mut cluster = LocalCluster::start();
        cluster.join(&["n1", "n2"]);
        run_script("daily.mjs", &cluster.environment, &[&cluster.url("s1")]);
    }

    #[test]
    fn the_command_line_logs_in_by_browser_device_code_and_id_token() {
        let cluster = cluster_for_sso();
        run_script("sso.mjs", &cluster.environment, &[&cluster.url("s1")]);
    }
}
