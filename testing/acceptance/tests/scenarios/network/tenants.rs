//! The team `shop`, which has only a token and an SSH key, tries the same targets from every place where its code or its URLs get a socket.

mod platforms {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fs;

    use icefield_acceptance::{Machine, Shell, wait_for};
    use serde_json::Value;

    use super::super::Cluster;

    const VICTIMS: &str = r#"
box("db", "two", namespace = "bank", volumes = {"data": volume()}, env = {"RELEASE": "canary"})
plain("ledger", "two", 7000, namespace = "bank")
plain("clerk", "one", 7000, namespace = "bank")
"#;

    /// Each place prints `PLACE reached: TARGET…`. The check and the dump leave that in a file, because their output is not logged.
    const STACK: &str = r#"
def probe(place, then = "true"):
    return ["sh", "-c", "sh /probe.sh %s > /tmp/%s.new; mv /tmp/%s.new /tmp/%s; cat /tmp/%s; %s" % (place, place, place, place, place, then)]
image = dockerfile(".")
service("app", cpu = "10m", require = {"node": "one"}, update = rolling(healthy_for = "100ms", deadline = "4m"),
    run = container(image, probe("replica", "exec sleep 9999"), init = True, init_steps = [task("first", container(image, probe("init")))]),
    health = command(probe("check"), timeout = "60s"),
    volumes = {"data": volume(backup = backup(verify = False, dump = dump(probe("dump"), restore = ["cat"])))})
job("once", run = container(image, probe("job")), cpu = "10m", require = {"node": "two"})
"#;

    const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
COPY probe.sh /
RUN mkdir -p /tmp; sh /probe.sh build
"#;

    /// The files that a sandbox must not see: the node's `/tmp` and data, and the processes of others.
    const FILES: &str = "test -e /tmp/canary && echo host-tmp
        test -e /var/lib/icefield && echo host-data
        grep -qs 'TCP6-LISTE[N]' /proc/[0-9]*/cmdline && echo host-processes";

    /// Addresses with ports, by name.
    type Targets = BTreeMap<&'static str, String>;

    /// Installs two nodes with daemons and the services of `bank`, and a machine that stands for the LAN, the cloud and the internet.
    fn install() -> (Cluster, Machine, Targets) {
        let cluster = Cluster::install_with(&["two"], "touch /tmp/canary", "--git");
        let outside = cluster.outsider("one");
        let listen = "systemd-run socat -t 60 TCP4-LISTEN:5432,fork,reuseaddr 'SYSTEM:echo open'";
        outside
            .shell()
            .run(&format!("ip address add 169.254.169.254 dev lo; ip address add 198.51.100.9 dev lo; {listen}"));
        for machine in cluster.machines.values() {
            machine.shell().run(&format!("ip route add default via {}; {listen}", outside.address()));
        }
        cluster.apply(VICTIMS);
        let [one, two] = ["one", "two"].map(|node| cluster.machines[node].address());
        let db = cluster.replica("bank/db");
        let targets = [
            ("container", format!("{}:9000", db.address())),
            ("local-process", format!("{one}:7000")),
            ("remote-process", format!("{two}:7000")),
            ("local-daemon", format!("{one}:5432")),
            ("remote-daemon", format!("{two}:5432")),
            ("server", format!("{one}:7700")),
            ("agent", format!("{two}:7701")),
            ("git", format!("{one}:7722")),
            ("lan", format!("{}:5432", outside.address())),
            ("metadata", "169.254.169.254:5432".to_owned()),
            ("internet", "198.51.100.9:5432".to_owned()),
        ];
        (cluster, outside, targets.into())
    }

    fn probe_script(targets: &Targets) -> String {
        let connect = |(name, address): (&&str, &String)| {
            format!("busybox nc -w 2 {} -e true 2>/dev/null && echo {name} &\n", address.replace(':', " "))
        };
        let probes: String = targets.iter().map(connect).collect();
        format!("found=$({probes}{FILES}\nwait)\necho \"$1 reached:\" $found\n")
    }

    /// Returns the targets in the last line of `place`.
    fn reached<'a>(output: &'a str, place: &str) -> Result<BTreeSet<&'a str>, String> {
        let mut lines = output.lines().filter_map(|line| line.split_once(&format!("{place} reached:")));
        lines.next_back().map(|(_, names)| names.split_whitespace().collect()).ok_or_else(|| output.to_owned())
    }

    /// Commits the repository `shop` and pushes it as the team. Returns git's output.
    fn push(one: &Shell, git: &str) -> Result<String, String> {
        let commit =
            "git add .; git -c user.name=Sam -c user.email=sam@shop.test commit --quiet --allow-empty --message Next";
        one.try_run(&format!("cd shop; {commit}; git push {git} main 2>&1"))
    }

    /// Asserts that all places reach `expected`, and nothing else. No grant opens the nodes to builds.
    fn check_places(cluster: &Cluster, targets: &Targets, expected: &[&str]) {
        let expected = BTreeSet::from_iter(expected.iter().copied());
        let one = cluster.shell("one");
        let git = format!("ssh://git@{}/shop", targets["git"]);
        let write = |name: &str, text: &str| fs::write(one.host_path(&format!("/root/shop/{name}")), text).unwrap();
        let as_team = |command: &str| one.try_run(&format!("ICEFIELD_TOKEN=$(cat token) icefield {command} 2>&1"));
        let check = |output: &str, place| assert_eq!(reached(output, place).unwrap(), expected, "{place}");

        // A new script makes a new image, and so runs everything again.
        write("probe.sh", &format!("# {expected:?}\n{}", probe_script(targets)));
        write("icefield.star", STACK);
        let of_builds = &expected - &["local-daemon", "remote-daemon"].into();
        assert_eq!(reached(&push(&one, &git).unwrap(), "build").unwrap(), of_builds);
        as_team("backup create shop/app").unwrap();
        let files = as_team("exec shop/app -- cat /tmp/replica /tmp/check /tmp/dump").unwrap();
        ["replica", "check", "dump"].into_iter().for_each(|place| check(&files, place));
        check(&as_team("logs shop/app").unwrap(), "init");
        check(&wait_for("the job", || as_team("logs shop/once | grep reached")), "job");
        check(&as_team("run shop/app -- sh /probe.sh one-off").unwrap(), "one-off");

        for (name, address) in targets {
            write(".gitmodules", &format!("[submodule \"m\"]\npath = m\nurl = http://{address}/m\n"));
            one.run(&format!("cd shop; mkdir m; git update-index --add --cacheinfo 160000,{},m", "1".repeat(40)));
            let refusal = push(&one, &git).unwrap_err();
            assert_eq!(
                !refusal.contains("Failed to connect"),
                of_builds.contains(name),
                "fetch from {name}: {refusal}"
            );
            one.run("cd shop; git reset --quiet --hard HEAD~; rm -rf m");
        }

        for targets in Vec::from_iter(targets).chunks(6) {
            let sinks = targets.iter().map(|(name, address)| format!("log_sink('{name}', loki('http://{address}'))\n"));
            write("icefield.star", &format!("{STACK}{}", sinks.collect::<String>()));
            push(&one, &git).unwrap();
            as_team("service restart shop/app").unwrap();
            for (name, _) in targets {
                // No target is a Loki, so all sinks fail.
                let failure = wait_for(name, || {
                    let status: Value = serde_json::from_str(&as_team("status --json")?).unwrap();
                    let mut sinks = status["nodes"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .filter_map(|node| node["log_sinks"].as_array())
                        .flatten();
                    sinks
                        .find(|sink| sink["sink"] == format!("shop/{name}"))
                        .map(Value::to_string)
                        .ok_or_else(|| status.to_string())
                });
                assert_eq!(
                    !failure.contains("Connection refused"),
                    expected.contains(**name),
                    "log sink {name}: {failure}"
                );
            }
        }
    }

    #[test]
    fn every_place_of_a_team_reaches_only_what_its_policy_allows() {
        let (cluster, outside, targets) = install();
        let one = cluster.shell("one");
        one.run(&format!(
            "ssh-keygen -q -t ed25519 -N '' -f sam; git init --quiet -b main shop; printf %s '{DOCKERFILE}' > shop/Dockerfile
            git -C shop config core.sshCommand 'ssh -i /root/sam -o IdentitiesOnly=yes -o StrictHostKeyChecking=no'
            icefield auth token create sam --role deployer --namespace shop --ssh-key sam.pub > token"
        ));
        fs::copy("/bin/busybox", one.host_path("/root/shop/busybox")).unwrap();

        // The control: root on a node that runs a service of `bank` finds everything.
        fs::write(one.host_path("/root/probe.sh"), probe_script(&targets)).unwrap();
        let everything = targets.keys().copied().chain(["host-tmp", "host-data", "host-processes"]).collect();
        assert_eq!(reached(&one.run("PATH=$PWD/shop:$PATH sh probe.sh root"), "root").unwrap(), everything);

        check_places(&cluster, &targets, &["internet"]);
        let egress = format!("['{}/16', 'nodes:5432', 'nodes:7000', '10.64.0.0/12']", outside.address());
        cluster.apply(&format!("{VICTIMS}namespace('shop', egress = {egress})"));
        check_places(&cluster, &targets, &["lan", "local-daemon", "remote-daemon"]);
    }

    #[test]
    fn a_host_process_cannot_take_the_ports_of_daemons_that_restart() {
        let cluster = Cluster::install_with(&[], "true", "--git");
        let one = cluster.shell("one");
        let squat = "for port in 7700 7701 7702 7722 7723; do \
                     (while true; do socat TCP4-LISTEN:$$port,reuseaddr,reuseport,fork /dev/null; sleep 0.05; done) & done; wait";
        cluster.apply(&format!("place('squat', 'one', exec(['sh', '-c', '{squat}']), memory = '256MiB')"));
        for restart in ["restart", "kill --kill-whom=main --signal=KILL"] {
            one.run(&format!("systemctl {restart} icefield-server icefield-git icefield-agent"));
            wait_for("the daemons", || {
                one.try_run(
                    "test $(ss -Hltnp | grep -cE ':77(00|01|02|22|23) .*icefield') = 5; icefield exec squat -- true",
                )
            });
        }
        // The control: a unit that is stopped has no claim.
        one.run("systemctl stop icefield-git");
        wait_for("the squatter", || one.try_run("ss -Hltnp | grep ':7722 .*socat'"));
    }
}
