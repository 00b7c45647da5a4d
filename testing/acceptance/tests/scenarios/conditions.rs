//! Faults that heartbeats do not reveal raise conditions, which clear when their causes do.

mod platforms {
    use icefield_acceptance::{Machine, Network, Shell, faketime, wait_for};

    /// `web` passes its health check, but responds to every POST with 501. The job never ends.
    const FILE: &str = r#"
cluster("shop")
node("one")
node("two")
service("web", run = exec(["python3", "-m", "http.server", "$PORT_HTTP"]), ports = {"http": dynamic()}, health = tcp("http"))
slo("orders", service = "web", objective = 99.9, window = "30d")
gateway("public", routes = [route("shop.test", to = "web")], tls = secret("site"))
job("report", run = exec(["sleep", "3600"]), schedule = cron("* * * * *"))
"#;

    /// Sets the secret `site` to a certificate for 90 days, of which `age` have passed.
    fn set_certificate(shell: Shell, age: u32) {
        let earlier = faketime(&format!("-{age}d"));
        shell.run(&format!(
            "{earlier} openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 90 -subj /CN=shop.test \\
                -addext subjectAltName=DNS:shop.test -keyout key.pem -out certificate.pem
            cat certificate.pem key.pem | icefield secret set site"
        ));
    }

    /// Waits until the status has a condition of each of these kinds, or of none of them.
    fn wait_for_conditions(shell: Shell, kinds: &[&str], is_expected: bool) {
        for kind in kinds {
            wait_for(kind, || {
                let status = shell.try_run("icefield status --json")?;
                if status.contains(&format!("\"{kind}\"")) == is_expected { Ok(()) } else { Err(status) }
            });
        }
    }

    #[test]
    fn conditions_follow_the_network_clocks_certificates_jobs_errors_and_keys() {
        let network = Network::new();
        let machines = ["one", "two"].map(|name| Machine::new(&network, name));
        let [one, two] = machines.each_ref().map(Machine::shell);
        let [gateway, second] = machines.each_ref().map(Machine::address);
        machines[0].copy_program();
        one.run(&format!("icefield install --new-cluster --yes; icefield install --on ssh://root@{second} --yes"));
        set_certificate(one, 80);
        one.run(&format!("cat > icefield.star <<'END'{FILE}END\nicefield apply --yes"));

        let order = format!("curl --insecure --resolve shop.test:443:{gateway} --data ice https://shop.test/");
        one.run(&format!("systemd-run --unit customer sh -c 'while sleep 0.2; do {order}; done'"));
        let ahead = faketime("+2m");
        machines[1].copy_dynamic_program();
        two.run(&format!(
            "systemctl set-environment {ahead}
            systemctl restart icefield-agent
            nft 'table inet closed {{ chain input {{ type filter hook input priority 0; tcp dport 7700-7702 drop; }}; }}'"
        ));
        let faults = ["certificate-expiring", "node-unreachable", "clock-skew", "high-error-rate"];
        wait_for_conditions(one, &faults, true);
        wait_for_conditions(one, &["error-budget-burn", "job-overdue"], true);

        one.run("systemctl stop customer");
        set_certificate(one, 0);
        machines[1].copy_program();
        two.run(
            "nft delete table inet closed; systemctl unset-environment LD_PRELOAD; systemctl restart icefield-agent",
        );
        wait_for_conditions(one, &faults, false);

        let key = "/var/lib/icefield/server/secrets.key";
        one.run(&format!("cp -p {key} .; echo damaged > {key}; systemctl restart icefield-server"));
        wait_for_conditions(one, &["secrets-unavailable"], true);
        one.run(&format!("cp -p secrets.key {key}; systemctl restart icefield-server"));
        wait_for("a secret to be set", || one.try_run("echo value | icefield secret set other"));
        wait_for_conditions(one, &["secrets-unavailable"], false);
    }
}
