//! Commands that access running replicas: `exec`, `cp`, `port-forward` and `top`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use serde_json::Value;

use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{DevCluster, Outcome, TestEnvironment, all_healthy, get, service};

const FILE: &str = r#"
cluster("reach")
node("n1", cpu = 2, memory = "2GiB")
node("n2", cpu = 2, memory = "2GiB")
service("web", replicas = 2, cpu = "10m", memory = "256MiB", spread = [spread("node")],
    run = exec(["python3", "-u", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"]),
    env = {"GREETING": "hello", "PASSWORD": secret("password")},
    ports = {"http": dynamic()}, health = http("/", port = "http"))
"#;

fn exec(environment: &TestEnvironment, arguments: &[&str]) -> Outcome {
    environment.run([&["exec"], arguments].concat())
}

/// Counts the processes whose command line contains `marker`, excluding `icefield exec`.
fn running(marker: &str) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let commands = processes.map(|process| fs::read(process.path().join("cmdline")).unwrap_or_default());
    let own = |command: &[u8]| command.starts_with(b"sleep\0") && String::from_utf8_lossy(command).contains(marker);
    commands.filter(|command| own(command)).count()
}

#[test]
fn exec_runs_a_command_in_a_replica() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", FILE);
    let cluster = DevCluster::start(&environment, &file, None);

    // The streams are separate, the environment is that of the replica, and the exit code that of the command.
    let script = "echo $GREETING ${#PASSWORD} $ICEFIELD_INDEX; echo oh >&2; exit 7";
    let outcome = exec(&environment, &["web/1", "--", "sh", "-c", script]);
    let pid = service(&cluster.status(), "web")["replicas"][1]["pid"].to_string();
    let secret = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    let secret = secret.split('\0').find_map(|variable| variable.strip_prefix("PASSWORD=")).unwrap();
    assert_eq!(outcome.stdout, format!("hello {} 1\n", secret.len()), "{outcome:#?}");
    assert_eq!((outcome.code, outcome.stderr.as_str()), (Some(7), "oh\n"));
    let any = exec(&environment, &["web", "--", "sh", "-c", "pwd; kill -9 $$"]);
    assert_eq!(any.code, Some(137), "{any:#?}");
    assert!(any.stderr.starts_with("web/0 on n"), "it says which replica it has chosen: {any:#?}");
    let directory =
        fs::read_link(format!("/proc/{}/cwd", service(&cluster.status(), "web")["replicas"][0]["pid"])).unwrap();
    assert_eq!(any.stdout.trim(), directory.to_str().unwrap());
    let none = exec(&environment, &["web/0", "--", "no-such-program"]);
    assert!(none.code == Some(127) && none.stderr.contains("no-such-program"), "{none:#?}");

    // Input and output larger than the pipe buffers arrive intact.
    let content: Vec<u8> = (0..3_000_000_u64).map(|at| ((at * at) >> 8) as u8).collect();
    fs::write(environment.path("large"), &content).unwrap();
    let mut cat = environment.command();
    cat.args(["exec", "-i", "web/0", "--", "cat"]).stdin(File::open(environment.path("large")).unwrap());
    let output = cat.output().unwrap();
    assert!(output.status.success() && output.stdout == content, "{} bytes came back", output.stdout.len());
    // A command may ignore its input.
    let mut ignoring = environment.command();
    ignoring.args(["exec", "-i", "web/0", "--", "true"]).stdin(File::open("/dev/zero").unwrap());
    assert_eq!(ignoring.output().unwrap().status.code(), Some(0));

    sessions_close_when_the_client_or_the_replica_exits(&environment);
    a_tty_is_forwarded_and_restored(&environment);
    cluster.stop();
}

fn sessions_close_when_the_client_or_the_replica_exits(environment: &TestEnvironment) {
    let script = "setsid sleep 1000.17 & sleep 1000.17";
    let start = || -> Child {
        let mut command = environment.command();
        command.args(["exec", "web/0", "--", "sh", "-c", script]).stderr(Stdio::piped());
        let child = command.spawn().unwrap();
        wait_for("two processes", || running("1000.17") == 2);
        child
    };
    let mut client = start();
    client.kill().unwrap();
    client.wait().unwrap();
    wait_for("the end of the command after its client", || running("1000.17") == 0);

    let mut client = start();
    environment.ok(["service", "restart", "web/0"]);
    wait_for("the end of the command after its replica", || running("1000.17") == 0);
    assert_eq!(client.wait().unwrap().code(), Some(137));
    let mut reported = String::new();
    client.stderr.take().unwrap().read_to_string(&mut reported).unwrap();
    assert_eq!(reported, "web/0 stopped, which terminated the command\n");
}

/// Opens a PTY, and returns both ends.
fn terminal() -> (File, OwnedFd) {
    let own = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&own).unwrap();
    unlockpt(&own).unwrap();
    let name = ptsname(&own, Vec::new()).unwrap();
    let other = rustix::fs::open(&name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();
    (own.into(), other)
}

fn a_tty_is_forwarded_and_restored(environment: &TestEnvironment) {
    let (mut user, program) = terminal();
    let resize = |columns| {
        tcsetwinsize(&program, Winsize { ws_col: columns, ws_row: 50, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    };
    resize(100);
    let mut command = environment.command();
    command.args(["exec", "-it", "web/0", "--", "sh"]).env("TERM", "xterm-test");
    let side = || Stdio::from(program.try_clone().unwrap());
    let mut client = command.stdin(side()).stdout(side()).stderr(side()).spawn().unwrap();
    let mut seen = String::new();
    let mut until = |user: &mut File, text: &str| {
        let mut buffer = [0; 4096];
        while !seen.contains(text) {
            let length = user.read(&mut buffer).unwrap();
            seen.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        seen.clear();
    };
    let is_raw = || !tcgetattr(&program).unwrap().local_modes.contains(LocalModes::ICANON);
    wait_for("all keys to be passed on", is_raw);
    until(&mut user, "dev cluster of");
    user.write_all(b"echo $TERM $(stty size)\n").unwrap();
    until(&mut user, "xterm-test 50 100");
    resize(120);
    let pid = client.id().to_string();
    assert!(Command::new("kill").args(["-WINCH", &pid]).status().unwrap().success());
    wait_for("the new size", || {
        user.write_all(b"stty size | tr ' ' x\n").unwrap();
        let mut line = String::new();
        let mut buffer = [0; 1];
        while !line.contains("50x1") && user.read(&mut buffer).unwrap() == 1 {
            line.push(buffer[0] as char);
        }
        user.read_exact(&mut buffer).unwrap();
        buffer == *b"2"
    });
    // Ctrl-C interrupts the remote process, not the local client.
    user.write_all(b"sleep 1000.18; echo code $?\n").unwrap();
    wait_for("a program", || running("1000.18") == 1);
    user.write_all(b"\x03").unwrap();
    wait_for("its end", || running("1000.18") == 0);
    user.write_all(b"exit 5\n").unwrap();
    // The PTY's buffer is small, so it must be drained.
    std::thread::spawn(move || std::io::copy(&mut user, &mut std::io::sink()));
    assert_eq!(client.wait().unwrap().code(), Some(5));
    assert!(!is_raw(), "the terminal is as it was before");
}

#[test]
fn cp_and_port_forward_reach_replicas() {
    let environment = TestEnvironment::new();
    let file = environment.write("icefield.star", FILE);
    let cluster = DevCluster::start(&environment, &file, None);

    environment.write("site/index.html", "copied");
    environment.write("site/deep/page.html", "deep");
    environment.ok(["cp", "site/index.html", "web/0:"]);
    environment.ok(["cp", "site", "web/0:pages"]);
    let reported = environment.ok(["cp", "web/0:pages", "back"]);
    assert_eq!(reported, "2 files copied, 10B in total\n");
    assert_eq!(fs::read_to_string(environment.path("back/deep/page.html")).unwrap(), "deep");
    let absent = environment.run(["cp", "web/0:absent", "."]);
    assert!(absent.code == Some(1) && absent.stderr.contains("absent: No such file"), "{absent:#?}");
    let nowhere = environment.run(["cp", "site", "web/0:/no/such/directory"]);
    assert!(nowhere.code == Some(1) && nowhere.stderr.contains("/no/such"), "{nowhere:#?}");

    let refused = environment.run(["port-forward", "web/0", "22"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("web/0 has no TCP port 22"), "{refused:#?}");
    let mut forward = environment.command();
    let mut forward = forward.args(["port-forward", "web", "http"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(forward.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let address = line.split(' ').next().unwrap();
    let url = format!("http://{address}/");
    assert_eq!(get(&url).as_deref(), Some("copied"), "{line}");
    // The next connection goes to another replica, or to the same one once it is back.
    let node = service(&cluster.status(), "web")["replicas"][0]["node"].as_str().unwrap().to_owned();
    environment.ok(["dev", "kill-node", &node]);
    wait_for("an answer of the other replica", || get(&url).is_some());
    forward.kill().unwrap();
    forward.wait().unwrap();
    cluster.stop();
}

#[test]
fn sessions_require_deploy_permission_and_are_audited() {
    const SERVICES: &str = r#"
cluster("prod")
node("n1", cpu = 4, memory = "2GiB")
for team in ["shop", "bank"]:
    namespace(team, host_processes = True)
    service("web", namespace = team, cpu = "10m", memory = "64MiB", run = exec(["sleep", "1000"]))
"#;
    let mut cluster = LocalCluster::start();
    let token = cluster.token(&["auth", "join-token", "create", "--as-server"]);
    let first = cluster.url("s1");
    cluster.server("s2", &["--join", &first, "--token", &token]);
    cluster.until("there are two servers", &["cluster", "member", "list", "--json"], |answer| {
        let servers = answer["servers"].as_array();
        servers.is_some_and(|all| all.len() == 2 && all.iter().all(|server| server["voter"] == true))
    });
    cluster.join(&["n1"]);
    let file = cluster.environment.write("icefield.star", SERVICES);
    cluster.environment.ok(["apply".as_ref(), file.as_os_str(), "--yes".as_ref()]);
    cluster.until("all is healthy", &["status", "--json"], all_healthy);

    let vera = cluster.token(&["auth", "token", "create", "vera", "--role", "viewer"]);
    let sam = cluster.token(&["auth", "token", "create", "sam", "--role", "deployer", "--namespace", "shop"]);
    let refused = cluster.run_as(&vera, &["exec", "shop/web/0", "--", "id"]);
    assert!(refused.stderr.contains("restricted to the role deployer, but vera has the role viewer"), "{refused:#?}");
    let refused = cluster.run_as(&sam, &["exec", "bank/web/0", "--", "id"]);
    assert!(refused.stderr.contains("in namespaces shop"), "{refused:#?}");

    // One of the two servers is a follower, and proxies the session.
    let mut sessions = Vec::new();
    for server in ["s1", "s2"] {
        let mut command = cluster.environment.command();
        command.env("ICEFIELD_TOKEN", &sam).args([
            "exec",
            "-i",
            "web/0",
            "--server",
            &cluster.url(server),
            "--",
            "cat",
        ]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        child.stdin.as_mut().unwrap().write_all(b"echo\n").unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "echo\n");
        sessions.push(child);
    }
    cluster.environment.ok(["auth", "token", "revoke", "sam"]);
    for mut child in sessions {
        wait_for("the end of a session whose user may have none any more", || child.try_wait().unwrap().is_some());
        assert_eq!(child.wait().unwrap().code(), Some(1));
    }

    let audit = cluster.environment.json(["cluster", "audit", "--json"]);
    let entries = audit["entries"].as_array().unwrap();
    let of_sessions: Vec<&Value> = entries.iter().filter(|entry| entry["operation"] == "session").collect();
    let begun = |entry: &&&Value| entry["actor"] == "user sam" && entry["subject"] == "shop/web/0 on n1: exec cat";
    assert_eq!(of_sessions.iter().filter(begun).count(), 2, "{audit:#}");
    let denied = of_sessions.iter().filter(|entry| entry["outcome"].as_str().unwrap().starts_with("rejected"));
    assert_eq!(denied.count(), 2, "{audit:#}");
}
