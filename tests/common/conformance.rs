//! The driver conformance suite: takes a few services through their lifecycle on one node, and checks the guarantees of every driver.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use icefield_lab::require;
use serde_json::Value;

use super::secure::{LocalCluster, wait_for};
use super::{Outcome, get, service};

/// The command of all services in these tests. It needs a shell and `busybox`.
pub(crate) const COMMAND: &str = r#"["sh", "-c", "eval \"$$SCRIPT\""]"#;

/// The secret's value, which cannot be written as a line of an environment file.
const SECRET: &str = "open \"sesame\" $HOME\n  please";

const SERVICES: &str = r#"
def program(name, script, env = {}, **more):
    service(name, run = RUN, cpu = "100m", memory = MEMORY, env = dict(env, SCRIPT = script.replace("$", "$$")),
        replicas = 0 if var("run", default = "yes") == "idle" else 1,
        update = rolling(healthy_for = "100ms", deadline = "2m"), **more)

if var("run", default = "yes") in ["yes", "idle"]:
    program("web", """
            trap 'echo polite end; exit 0' TERM
            echo started >> $VOLUME_DATA/starts; sync
            cat $NOTE > $VOLUME_DATA/index.html
            echo to output; echo to errors >&2
            busybox httpd -f -p $ICEFIELD_ADDRESS:$PORT_HTTP -h $VOLUME_DATA &
            while :; do sleep 1000 & wait $!; done""",
        env = {"KEY": secret("key"), "NOTE": "$FILE_NOTE"},
        files = [file(FILES + "note", content = template("replica {{ index }}"))],
        ports = {"http": dynamic()}, public = ["http"], volumes = {"data": volume(size = "64MiB")}, drain = "0s",
        health = http("/", port = "http", grace = "1m", timeout = "10s"))
    program("stubborn", "trap '' TERM; while :; do sleep 1; done", stop_grace = "1s",
        health = command(["sh", "-c", "test $$ICEFIELD_SERVICE = stubborn"], interval = "30s", timeout = "30s", grace = "1m"))
if var("run", default = "yes") == "failing":
    program("crash", "sleep 1; exit 3", restart = restart(backoff = "1h", max_backoff = "1h"))
    program("hog", HOG, restart = restart(backoff = "1h", max_backoff = "1h"))
    program("deaf", "exec sleep 1000", ports = {"port": dynamic()}, liveness = tcp(port = "port", grace = "1s", timeout = "40s"),
        restart = restart(backoff = "1h", max_backoff = "1h"))
"#;

/// Runs a script as root on another machine, and returns its output.
type RemoteShell = Box<dyn Fn(&str) -> String + Sync>;

/// A fleet with one node.
pub(crate) struct Node {
    pub(crate) cluster: LocalCluster,
    pub(crate) name: String,
    pub(crate) lease: &'static str,
    address: String,
    options: Vec<String>,
    /// A script that runs before the agent, in a mount namespace of its own. It may change the agent's command line.
    preparation: String,
    /// The cgroups that an interrupted test has left under the node's name.
    earlier_groups: String,
    /// The node's machine, unless it is that of the test.
    remote: Option<RemoteShell>,
}

/// Lists the cgroups of the replicas of all nodes with the name `$NODE`.
const LIST_GROUPS: &str = r#"find /sys/fs/cgroup -type d -path "*/icefield/$NODE-*/*" ! -name agent"#;

impl Node {
    /// Starts a server. The node is `nNUMBER`, and no other test may have the same number.
    pub(crate) fn new(number: u8) -> Self {
        Self::in_cluster(LocalCluster::start(), number, None)
    }

    /// Starts a server at `server`, for a node on another machine. That has systemd, and `icefield` in its `PATH`.
    pub(crate) fn remote(server: Ipv4Addr, address: Ipv4Addr, shell: impl Fn(&str) -> String + Sync + 'static) -> Self {
        let mut node = Self::in_cluster(LocalCluster::start_at(server), 1, Some(Box::new(shell)));
        node.set_address(address.to_string());
        node
    }

    fn in_cluster(cluster: LocalCluster, number: u8, remote: Option<RemoteShell>) -> Self {
        let mut node = Self {
            cluster,
            name: format!("n{number}"),
            lease: "1m",
            address: format!("127.77.0.{number}"),
            options: Vec::new(),
            preparation: String::new(),
            earlier_groups: String::new(),
            remote,
        };
        node.earlier_groups = node.output_of(LIST_GROUPS);
        node
    }

    /// Runs a script on the node's machine, and returns its output even if it fails. It gets the node's name as `$NODE` and its
    /// directory as `$DATA`.
    pub(crate) fn output_of(&self, script: &str) -> String {
        if let Some(shell) = &self.remote {
            return shell(&format!(
                "set +e; exec 2>/dev/null; NODE={} DATA={:?}\n{script}\ntrue",
                self.name,
                self.data()
            ));
        }
        let output = Command::new("sh").args(["-c", script]).env("DATA", self.data()).env("NODE", &self.name).output();
        String::from_utf8_lossy(&output.unwrap().stdout).into_owned()
    }

    /// Kills a process of the node with SIGKILL.
    fn kill(&self, pid: &Value) {
        assert_eq!(self.output_of(&format!("kill -9 {} && echo killed", pid.as_u64().unwrap())), "killed\n");
    }

    /// Starts the node's agent with these options.
    pub(crate) fn join(&mut self, options: &[&str]) {
        let token = self.cluster.token(&["auth", "join-token", "create", "--node", &self.name]);
        self.options.extend(options.iter().chain(&["--join", token.as_str()]).map(|word| (*word).to_owned()));
        self.start_agent();
        self.cluster.wait_for_heartbeat(&[&self.name]);
    }

    pub(crate) fn start_agent(&mut self) {
        let options: Vec<&str> = self.options.iter().map(String::as_str).collect();
        if let Some(shell) = &self.remote {
            let arguments = self.cluster.agent_arguments(&self.name, &["s1"], &options).join(" ".as_ref());
            let unit = format!("[Service]\nExecStart=icefield {}\nDelegate=yes\nKillMode=process", arguments.display());
            shell(&format!(
                "echo '{unit}' > /run/systemd/system/icefield-agent.service; systemctl start icefield-agent"
            ));
            return;
        }
        match self.preparation.as_str() {
            "" => self.cluster.agent(&self.name, &["s1"], &options),
            script => self.cluster.agent_after(&self.name, &options, script),
        }
    }

    /// Sets a script to run before each start of the agent.
    pub(crate) fn prepare_agent(&mut self, script: &str) {
        self.preparation += &format!("{script}\n");
    }

    /// Lets all users of the node create network devices in their own namespaces, as udev does on a whole machine.
    pub(crate) fn open_tun(&mut self) {
        self.prepare_agent("mount -t tmpfs -o mode=755 tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200");
    }

    /// Runs the agent as the user `nobody`, with subordinate UIDs.
    pub(crate) fn run_as_nobody(&mut self) {
        self.open_tun();
        self.cluster.environment.write("subuid", "nobody:700000:65536\n");
        self.cluster.environment.write("icefield", "");
        let data = self.data().display().to_string();
        self.prepare_agent(&format!(
            r#"mount --bind subuid /etc/subuid; mount --bind subuid /etc/subgid; mount --bind "$1" icefield; shift
            mkdir -p {data} nobody; chown nobody: {data} nobody; chmod 755 {data}/..
            export HOME=$PWD/nobody PATH=$(dirname "$(command -v podman)"):/usr/bin:/bin
            set -- setpriv --reuid=nobody --regid=nogroup --clear-groups "$PWD/icefield" "$@""#
        ));
    }

    pub(crate) fn agent_pid(&self) -> u32 {
        self.cluster.pid(&self.name)
    }

    pub(crate) fn kill_agent(&mut self) {
        match &self.remote {
            Some(shell) => {
                shell("systemctl kill --kill-whom=main --signal=KILL icefield-agent; systemctl stop icefield-agent");
            }
            None => self.cluster.kill(&self.name),
        }
    }

    /// Returns the node's address.
    pub(crate) fn address(&self) -> String {
        self.address.clone()
    }

    /// Gives the node another address than one on loopback, before it joins.
    pub(crate) fn set_address(&mut self, address: String) {
        self.options.extend(["--address".to_owned(), address.clone()]);
        self.address = address;
    }

    /// Returns the agent's directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.cluster.data(&self.name)
    }

    /// Writes the file with the node and these declarations.
    pub(crate) fn declare(&self, text: &str) {
        let head =
            format!("cluster('test', lease = '{}')\nnode('{}', cpu = 8, memory = '8GiB')\n", self.lease, self.name);
        self.cluster.environment.write("icefield.star", &(head + text));
    }

    /// Applies the file without waiting for its replicas.
    pub(crate) fn apply(&self, more: &[&str]) {
        self.ok(&[&["apply", "--yes", "--no-wait", "--impure"], more].concat());
    }

    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        self.cluster.environment.ok(arguments)
    }

    /// Runs `icefield` with `input`.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &str) -> Outcome {
        let mut command = self.cluster.environment.command();
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap().into()
    }

    /// Runs a script in the first replica of a service with `exec`, and returns its output.
    pub(crate) fn shell(&self, name: &str, script: &str) -> String {
        self.ok(&["exec", &format!("{name}/0"), "--", "sh", "-c", script])
    }

    /// Waits until `condition` is true of the first replica of a service, and returns that.
    pub(crate) fn until(&self, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let replica = |status: &Value| service(status, name)["replicas"][0].clone();
        replica(&self.wait_for(what, name, |status| condition(&replica(status))))
    }

    /// Waits until `condition` is true of the cluster's status, and returns that. A failure shows the log of `name`.
    pub(crate) fn wait_for(&self, what: &str, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        // Emulated machines boot slowly while other tests run.
        let started = Instant::now();
        loop {
            let status = self.cluster.environment.json(["status", "--json"]);
            if condition(&status) {
                return status;
            }
            let log = || self.cluster.environment.run(["logs", name]).stdout;
            assert!(started.elapsed() < Duration::from_secs(240), "{name}: not so: {what}: {status:#}\n{}", log());
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    pub(crate) fn healthy(&self, name: &str) -> Value {
        self.until(name, "healthy", |replica| replica["state"] == "healthy")
    }

    /// Waits until the first replica of a service has a message with `text`.
    pub(crate) fn says(&self, name: &str, text: &str) -> Value {
        self.until(name, text, |replica| replica["message"].as_str().is_some_and(|message| message.contains(text)))
    }

    /// Returns a page from the port `http` of a replica.
    pub(crate) fn page(&self, replica: &Value, path: &str) -> Option<String> {
        get(&format!("http://{}:{}/{path}", self.address(), replica["ports"]["http"]))
    }

    /// Waits until the node has no replica, and no process, mount or cgroup of one.
    pub(crate) fn wait_for_cleanup(&self) {
        let started = Instant::now();
        loop {
            let left = [
                r#"ls "$DATA/replicas""#,
                r#"grep -las "$DATA/\(replicas\|containers\|machines\|packages\)" /proc/[0-9]*/cmdline | grep -v /proc/$$/"#,
                r#"grep "$DATA/containers/podman/storage/overlay/.*merged" /proc/self/mounts"#,
                LIST_GROUPS,
            ];
            let left = left.map(|script| self.output_of(script)).concat();
            let left: Vec<&str> =
                left.lines().filter(|line| !self.earlier_groups.lines().any(|earlier| earlier == *line)).collect();
            if left.is_empty() {
                return;
            }
            assert!(started.elapsed() < super::WAIT_TIMEOUT, "this is left: {left:#?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// A way to run [`COMMAND`].
pub(crate) struct Subject<'a> {
    /// The argument `run` of a service.
    pub(crate) run: &'a str,
    /// The memory of a service, in MiB.
    pub(crate) memory: u32,
    /// True if the node gets the exit status of the process. A guest that boots its own OS does not report it.
    pub(crate) reports_exit: bool,
    /// True if the node OOM-kills a process that exceeds its memory limit, and reports that.
    pub(crate) has_limits: bool,
}

/// Runs the conformance suite against a driver. The node's agent must be running.
pub(crate) fn conform(node: &mut Node, subject: &Subject<'_>) {
    let Subject { run, memory, .. } = subject;
    let files = if run.starts_with("container") { "/" } else { "" };
    let hog = if subject.has_limits {
        "exec busybox awk 'BEGIN { for (text = 1; n++ < 20; ) text = text text; while (n++ < 400) all[n] = text n }'"
    } else {
        "true"
    };
    node.declare(&format!("RUN = {run}\nHOG = {hog:?}\nMEMORY = \"{memory}MiB\"\nFILES = \"{files}\"\n{SERVICES}"));
    assert_eq!(node.run_with(&["secret", "set", "key"], SECRET).code, Some(0));
    node.apply(&[]);
    let web = node.healthy("web");
    node.healthy("stubborn");
    assert_eq!(node.page(&web, "").as_deref(), Some("replica 0"));
    let mut log = node.ok(&["logs", "web/0"]);
    if run.starts_with("nixos") {
        // The journal has the lines of all units, each as `identifier[PID]: message`.
        log = log
            .split_inclusive('\n')
            .filter_map(|line| Some(line.strip_prefix("main[")?.split_once("]: ")?.1))
            .collect();
    }
    assert!(log.contains("to output\nto errors\n"), "{log:?}");
    let usage = node.cluster.environment.json(["top", "--json"]);
    let used = usage.to_string();
    assert!(used.contains("web/0") && !used.contains("\"memory\":\"0"), "{usage:#}");
    exec_runs_in_the_replica(node);
    replica_survives_its_agent_and_is_restarted(node, &web);

    node.apply(&["-D", "run=idle"]);
    let log = || node.cluster.environment.run(["logs", "web/0"]).stdout;
    wait_for("the program's own end", || log().contains("polite end"));
    node.wait_for_cleanup();
    node.apply(&["-D", "run=failing"]);
    let crashed =
        node.says("crash", if subject.reports_exit { "exited with status 3" } else { "exited with status 0" });
    if subject.has_limits {
        require::root();
        node.says("hog", &format!("out of memory (limit {memory}MiB)"));
    }
    node.says("deaf", "liveness check did not pass within 1s");
    let later = node.until("crash", "it waits for its next start", |replica| replica["state"] == "failed");
    assert!(later["restarts"].as_u64() <= Some(2), "{crashed:#} {later:#}");
    node.apply(&["-D", "run=no"]);
    node.wait_for_cleanup();
}

fn exec_runs_in_the_replica(node: &Node) {
    assert_eq!(node.shell("web", "printf %s \"$KEY\""), SECRET);
    let piped = node.run_with(&["exec", "-i", "web/0", "--", "sh", "-c", "cat; echo oh >&2; exit 7"], "input");
    assert_eq!((piped.code, piped.stdout.as_str(), piped.stderr.as_str()), (Some(7), "input", "oh\n"));

    let environment = &node.cluster.environment;
    let own = environment.command();
    let line =
        format!("stty rows 31 cols 99; {:?} exec -it web/0 -- sh -c 'sleep 1; stty size'; echo $?", own.get_program());
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
    // EOF on stdin would close the terminal.
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let _input = script.stdin.take();
    let shown = String::from_utf8_lossy(&script.wait_with_output().unwrap().stdout).replace('\r', "");
    assert!(shown.ends_with("31 99\n0\n"), "{shown:?}");

    let volume = node.shell("web", "printf %s $VOLUME_DATA");
    environment.write("sent/text", "there and back");
    node.ok(&["cp", "sent", &format!("web/0:{volume}")]);
    assert_eq!(node.shell("web", "cat $VOLUME_DATA/sent/text"), "there and back");
    node.ok(&["cp", &format!("web/0:{volume}/sent"), "received"]);
    assert_eq!(fs::read_to_string(environment.path("received/text")).unwrap(), "there and back");
}

fn replica_survives_its_agent_and_is_restarted(node: &mut Node, web: &Value) {
    node.kill_agent();
    assert!(node.page(web, "").is_some(), "it needs no agent");
    node.start_agent();
    wait_for("the next agent", || node.cluster.environment.run(["exec", "web/0", "--", "true"]).code == Some(0));
    assert_eq!((&node.healthy("web")["pid"], node.page(web, "starts").as_deref()), (&web["pid"], Some("started\n")));

    let other = |before: &Value, replica: &Value| replica["state"] == "healthy" && replica["pid"] != before["pid"];
    node.kill(&web["pid"]);
    let second = node.until("web", "healed", |replica| other(web, replica));
    assert_eq!(node.page(&second, "starts").as_deref(), Some("started\nstarted\n"), "its volume stays");
    // The supervisor enforces the fencing of a singleton, so no process may outlive it.
    node.kill_agent();
    let stat = node.output_of(&format!("cat /proc/{}/stat", second["pid"]));
    node.kill(&stat.rsplit_once(") ").unwrap().1.split(' ').nth(1).unwrap().parse::<u64>().unwrap().into());
    let is_gone = || node.output_of(&format!("cat /proc/{}/cmdline", second["pid"])).is_empty();
    wait_for("the end of the program", is_gone);
    node.start_agent();
    node.until("web", "healed again", |replica| other(&second, replica));
}
