//! The files for clocks and flows, and the errors in their declarations.

use std::fs;
use std::process::Command;

use icefield_lab::require;
use serde_json::Value;

use crate::common::{TestEnvironment, example, output};

/// Writes the press example, and a node with every kind of receiver and time server.
fn declare(environment: &TestEnvironment) -> String {
    let roof = r#"
base("antenna", unmanaged = True, time = gps("/dev/ttyS0", pps = "/dev/pps0", servers = ["10.0.0.9"], serve_ntp = ["10.0.0.0/8"], serve_ptp = ptp("eth0")))
node("roof", base = "antenna", cpu = 1, memory = "1GiB")
"#;
    let text = fs::read_to_string(example("press/icefield.star")).unwrap() + roof;
    environment.write("icefield.star", &text);
    text
}

#[test]
fn plan_shows_the_schedule_and_refuses_what_does_not_fit() {
    let environment = TestEnvironment::new();
    let text = declare(&environment);
    let plan = environment.run(["plan", "--offline"]).stdout;
    assert!(plan.contains("control   plc → hall → press  10ms") && plan.contains("needs the launch time"), "{plan}");
    let plan: Value = serde_json::from_str(&environment.run(["plan", "--offline", "--json"]).stdout).unwrap();
    assert_eq!(plan["schedule"]["flows"][2]["vlan"], 102);

    let more =
        r#"[flow("camera-%d" % at, source = "press", to = "plc", every = "10ms", bytes = 1400) for at in range(9)]"#;
    environment.write("icefield.star", &format!("{text}{more}"));
    let refused = environment.run(["plan", "--offline"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("the link hall:swp1 → plc:eth1 would be busy"),
        "{refused:#?}"
    );
}

#[test]
fn the_units_for_time_and_flows_are_valid() {
    require::programs(&["systemd-analyze", "chronyd", "gpsd", "gpsfake", "ptp4l"]);
    let environment = TestEnvironment::new();
    declare(&environment);
    environment.ok(["compile", "--target", "systemd", "--out", "out"]);
    for (node, count) in [("roof", 4), ("plc", 5)] {
        let units = fs::read_dir(environment.path(&format!("out/nodes/{node}/systemd/system"))).unwrap();
        let units: Vec<_> = units.map(|unit| unit.unwrap().path()).collect();
        let verified = Command::new("systemd-analyze").arg("verify").args(&units).output().unwrap();
        assert!(
            units.len() == count && verified.status.success() && verified.stderr.is_empty(),
            "{units:?}: {verified:?}"
        );
        output(
            Command::new("chronyd")
                .args(["-p", "-f"])
                .arg(environment.path(&format!("out/nodes/{node}/chrony/icefield.conf"))),
        );
    }
}

#[test]
fn the_modules_for_time_and_flows_evaluate() {
    require::program("nix");
    let environment = TestEnvironment::new();
    declare(&environment);
    environment.ok(["compile", "--target", "nix", "--out", "out"]);
    let evaluate = |file: &str| -> Value {
        let packages = r#"{ chrony = "C"; gpsd = "G"; linuxptp = "P"; iproute2 = "I"; }"#;
        let module = format!("import {} {{ pkgs = {packages}; }}", environment.path(file).display());
        let arguments = ["--eval", "--strict", "--json", "--store", "dummy://", "--expr", &module];
        serde_json::from_str(&output(Command::new("nix-instantiate").args(arguments))).unwrap()
    };
    let time = evaluate("out/bases/antenna.time.nix");
    assert_eq!(time["networking"]["firewall"]["allowedUDPPorts"], serde_json::json!([123, 319, 320]));
    assert!(time["services"]["chrony"]["extraConfig"].as_str().unwrap().contains("\nallow 10.0.0.0/8\n"));
    let start =
        |module: &Value, unit: &str| module["systemd"]["services"][unit]["serviceConfig"]["ExecStart"].to_string();
    assert!(
        start(&time, "icefield-gpsd").starts_with("\"G/bin/gpsd ")
            && start(&time, "icefield-phc2sys").contains("-c eth0")
    );
    assert!(
        start(&evaluate("out/flows/plc.nix"), "icefield-flows")
            .contains("I/bin/tc qdisc replace dev eth1 parent root handle 100 taprio")
    );
    assert!(fs::read_to_string(environment.path("out/nodes/plc.nix")).unwrap().contains("../flows/plc.nix"));
}
