//! Receivers and PTP, with the configurations and the command lines that `compile` writes.

use std::fs;
use std::process::{Command, Stdio};

use icefield_lab::time::{Chrony, OldReceiver};
use icefield_lab::{Hosts, require, reserve_port};

use super::until_listed;
use crate::common::secure::wait_for;
use crate::common::{DevCluster, TestEnvironment, example, output, replicas};
use crate::system::observe::Helper;

/// Compiles the file of an environment. Returns the configuration of a node's chrony.
fn compile(environment: &TestEnvironment, node: &str) -> String {
    environment.ok(["compile", "--target", "systemd", "--out", "out"]);
    fs::read_to_string(environment.path(&format!("out/nodes/{node}/chrony/icefield.conf"))).unwrap()
}

/// Starts a cluster whose agents ask `chrony`, without waiting for its replicas.
fn start<'a>(environment: &'a mut TestEnvironment, chrony: &Chrony) -> (&'a TestEnvironment, DevCluster) {
    environment.set("ICEFIELD_CHRONY", chrony.address.to_string());
    environment.set("ICEFIELD_CLOCKBOUND", environment.path("shm0").display().to_string());
    let text = fs::read_to_string(environment.path("icefield.star")).unwrap();
    let machines = environment.write("machines.star", text.split("service(").next().unwrap());
    let cluster = DevCluster::start(environment, &machines, None);
    (environment, cluster)
}

/// Returns `command` with the shared memory of a chrony.
fn beside<'a>(command: &'a mut Command, chrony: &Chrony) -> &'a mut Command {
    command.args(["nsenter", "--ipc", "--target", &chrony.pid().to_string()]).stdout(Stdio::null())
}

/// Follows docs/time.md.
#[test]
fn the_receiver_of_the_example_is_played_by_gpsfake() {
    require::root();
    require::programs(&["chronyd", "gpsd", "gpsfake"]);
    let mut environment = TestEnvironment::new();
    // The recording is late by the time that gpsfake takes to start, and that counts as the clock's error.
    environment.write(
        "icefield.star",
        &fs::read_to_string(example("time/icefield.star")).unwrap().replace("\"2s\"", "\"20s\""),
    );
    let socket = environment.path("chrony.sock").display().to_string();
    let config = compile(&environment, "roof").replace("/run/chrony/icefield.sock", &socket);
    let chrony = Chrony::start(Chrony::free_address(), &config, &["unshare", "--ipc"]);
    let (environment, cluster) = start(&mut environment, &chrony);
    until_listed(environment, "roof", &["unsynchronised"]);
    let log =
        environment.write("receiver.nmea", &output(Command::new("/usr/bin/python3").arg(example("time/nmea.py"))));
    let mut gpsfake = Command::new("env");
    // In a namespace of its own, its gpsd ends with it.
    beside(&mut gpsfake, &chrony).args(["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--kill-child"]);
    let port = reserve_port().unwrap().port().to_string();
    let gpsfake = Helper::start(gpsfake.args(["gpsfake", "-1", "-q", "-n", "-t", "-c", "1", "-P", &port]).arg(log));
    until_listed(environment, "roof", &[" synchronised", "GPS"]);
    environment.ok(["apply", "--yes", "--no-wait", "--allow-unplaced"]);
    cluster.until("the service runs", |status| {
        replicas(status).iter().any(|own| own["node"] == "roof" && own["state"] == "healthy")
    });
    drop(gpsfake);
    wait_for("its end", || !cluster.processes().iter().any(|process| process.contains("gpsfake")));
    cluster.stop();
}

#[test]
fn a_node_with_a_receiver_serves_another_by_ptp() {
    require::programs(&["chronyd", "ptp4l"]);
    let hosts = Hosts::new(2).expect("cannot create network namespaces");
    let mut environment = TestEnvironment::new();
    let file = r#"
cluster("c")
line = ptp("eth0", domain = 7, hardware = False, accuracy = "30ms")
base("antenna", unmanaged = True, time = gps("/dev/ttyS0", pps = True, serve_ptp = line))
base("floor", unmanaged = True, time = line)
node("roof", base = "antenna", cpu = 1, memory = "1GiB")
node("cellar", base = "floor", cpu = 1, memory = "1GiB")
"#;
    environment.write("icefield.star", file);
    let chrony = Chrony::start(Chrony::free_address(), &compile(&environment, "cellar"), &["unshare", "--ipc"]);
    let (environment, cluster) = start(&mut environment, &chrony);
    until_listed(environment, "cellar", &["unsynchronised"]);
    let daemons = [(1, "roof"), (2, "cellar")].map(|(host, node)| {
        let unit =
            fs::read_to_string(environment.path(&format!("out/nodes/{node}/systemd/system/icefield-ptp4l.service")))
                .unwrap();
        let words = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap().split(' ');
        let mut command = hosts.command(host);
        // Whatever it tries, it must not change this machine's clock.
        beside(&mut command, &chrony).args(["setpriv", "--bounding-set", "-sys_time"]).args(words);
        Helper::start(command.arg(format!("--uds_address={}", environment.path(node).display())))
    });
    until_listed(environment, "cellar", &[" synchronised", "PTP", " 50ms"]);
    drop(daemons);
    cluster.stop();
}

mod platforms {
    use super::*;

    #[test]
    fn the_agent_reads_an_old_receiver_and_reports_its_conditions() {
        require::program("chronyd");
        let mut environment = TestEnvironment::new();
        let receiver = OldReceiver::start();
        let base = format!("base(\"antenna\", unmanaged = True, time = gps({:?}, gpsd = False))", receiver.device);
        environment.write(
            "icefield.star",
            &format!("cluster(\"c\")\n{base}\nnode(\"roof\", base = \"antenna\", cpu = 1, memory = \"1GiB\")"),
        );
        let socket = environment.path("chrony.sock").display().to_string();
        let config = compile(&environment, "roof").replace("/run/chrony/icefield.sock", &socket);
        let chrony = Chrony::start(Chrony::free_address(), &config, &[]);
        environment.set("ICEFIELD_CHRONY_SOCKET", socket);
        let (environment, cluster) = start(&mut environment, &chrony);
        until_listed(environment, "roof", &["unsynchronised", "has no fix"]);
        receiver.set_fix(true);
        // Without the correction of the week, it would be nearly twenty years off.
        until_listed(environment, "roof", &[" synchronised", "NMEA", " 500ms"]);
        drop(receiver);
        until_listed(environment, "roof", &["/dev/pts/", " 500ms"]);
        cluster.stop();
    }
}
