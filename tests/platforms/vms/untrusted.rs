//! A team with `isolation = "vm"`, which has only an SSH key, on a server `s1` with a node of that name and a node `n1`.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;

use icefield_lab::{Hosts, TestKernel, require};

use super::microvms::cache;
use crate::common::git::{NIX_IN_SANDBOX, Pusher, example_flake, nixpkgs};
use crate::common::secure::{LocalCluster, wait_for};
use crate::common::{assert_has, service};

/// Its build prints which of the server's ports it can connect to.
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
COPY server /
RUN if nc -w 2 $(cat /server) -e true; then echo server-$((1)); else echo server-$((0)); fi
CMD ["sh", "-c", "echo kernel $(uname -r); exec sleep 9999"]
"#;

const STACK: &str = r#"service("web", run = container(dockerfile("."), init = True), volumes = {"data": volume(shared = "data")},
    update = rolling(healthy_for = "0s"))"#;

#[test]
fn untrusted_code_runs_in_vms_builds_on_its_own_node_and_stays_off_the_server() {
    require::programs(&["qemu-system-x86_64", "mke2fs", "podman", "nix", "/bin/busybox"]);
    let TestKernel { kernel, initrd } = TestKernel::cloud(cache());
    let of_nixos = TestKernel::generic(cache());
    let hosts = Hosts::new(2).unwrap();
    Hosts::enter(&hosts.namespace(1)).unwrap();
    let mut cluster = LocalCluster::start_at(Hosts::address(1));
    let environment = &mut cluster.environment;
    environment.use_own_store();
    environment.set("NIX_CONFIG", NIX_IN_SANDBOX);
    environment.set("ICEFIELD_GUEST_KERNEL", kernel.to_str().unwrap());
    environment.set("ICEFIELD_GUEST_INITRD", initrd.to_str().unwrap());
    environment.set("ICEFIELD_NO_KVM", "1");
    let nixpkgs = nixpkgs(environment, &fs::read(of_nixos.kernel).unwrap(), &fs::read(of_nixos.initrd).unwrap());
    for (host, node) in [(1, "s1"), (2, "n1")] {
        let mut agent = hosts.agent_command(host);
        let own = cluster.environment.command();
        agent.envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let open_tun = r#"mount -t tmpfs -o mode=755 tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200; exec "$@""#;
        agent.args(["sh", "-ec", open_tun, "sh"]).arg(own.get_program()).args(["agent", "--node", node]);
        agent.args(["--address", &Hosts::address(host).to_string(), "--server", &cluster.url("s1"), "--join"]);
        agent.arg(cluster.token(&["auth", "join-token", "create"]));
        agent.arg("--data").arg(cluster.data(&format!("agent-{node}")));
        cluster.start_process(&format!("agent-{node}"), &mut agent, &BTreeMap::new());
    }
    let mut mallory = Pusher::new(&cluster.environment, "mallory");
    let ssh = "127.0.0.1:7722";
    mallory.port = 7722;
    let (url, data) = (cluster.url("s1"), cluster.data("s1").display().to_string());
    let serve = ["git", "serve", "--server", &url, "--ssh", ssh, "--data", &data, "--nixpkgs", &nixpkgs];
    cluster.spawn("git", serve.map(Into::into).into());
    wait_for("the endpoint", || TcpStream::connect(ssh).is_ok());
    let rights = ["--role", "deployer", "--namespace", "guest", "--ssh-key", &mallory.public_key()];
    cluster.token(&[&["auth", "token", "create", "mallory"][..], &rights].concat());
    let environment = &cluster.environment;
    let declare = |taints: &str| {
        let fleet = format!(
            "cluster('c')\nnode('s1', cpu = 32, memory = '64GiB')\nnode('n1', cpu = 4, memory = '4GiB', taints = {taints})\n\
             namespace('guest', isolation = 'vm', taints = {taints}, resources = {{'disk': '20GiB'}})\npush(vm_memory = '256MiB')\n"
        );
        environment.write("icefield.star", &fleet);
        environment.ok(["apply", "--yes"]);
    };
    let commit = |stack: &str, dockerfile: &str| {
        let server = url.trim_start_matches("https://").replace(':', " ");
        mallory.commit(&[("icefield.star", stack), ("Dockerfile", dockerfile), ("server", &server)]);
        fs::copy("/bin/busybox", mallory.directory.join("busybox")).unwrap();
        mallory.ok(&["add", "busybox"]);
        mallory.ok(&["commit", "-qm", "busybox"]);
    };

    declare("[]");
    commit(STACK, DOCKERFILE);
    mallory.refused("guest", "main", "run only on a node that is reserved for it");

    declare("['guest']");
    cluster.wait_for_heartbeat(&["s1", "n1"]);
    assert_has(&mallory.push("guest", "main"), &["server-0", "run as VMs", "✓ guest/web/0 is healthy"]);
    wait_for("the guest's kernel", || mallory.ssh(&[], "logs guest/web").stdout.contains("-cloud-"));
    assert_eq!(service(&environment.json(["status", "--json"]), "guest/web")["replicas"][0]["node"], "n1");

    commit(STACK, &format!("{DOCKERFILE}RUN echo broken-$((2)); false\n"));
    assert_has(&mallory.refused("guest", "main", "the build failed"), &["broken-2"]);
    commit("service('web', run = exec(['sleep', '9']), volumes = {'data': volume()})", "");
    mallory.refused("guest", "main", "guest/web is not a VM");

    mallory.commit(&[("flake.nix", &example_flake(&nixpkgs))]);
    mallory.push("guest/machines", "HEAD:refs/heads/skytest1");
    assert_has(&mallory.ssh(&[], "logs guest/skytest1").stdout, &["skytest1"]);

    let canary = environment.write("canary", "of the node");
    fs::create_dir_all(environment.path("import/data")).unwrap();
    std::os::unix::fs::symlink(&canary, environment.path("import/data/disk.ext4")).unwrap();
    super::run(
        std::process::Command::new("tar")
            .args(["-cf", "../import.tar", "data"])
            .current_dir(environment.path("import")),
    );
    environment.ok(["volume", "import", "guest/web/0", "import.tar", "--replace", "--force"]);
    wait_for("the refusal", || {
        environment.run(["status", "--json"]).stdout.contains("disk.ext4 is not a regular file")
    });

    let has_built = |directory: &str| cluster.data(directory).join("caches/builds.guest").exists();
    assert!(has_built("agent-n1/builds") && !has_built("s1-git"));
    assert_has(&environment.ok(["cluster", "audit", "-n", "200"]), &["guest on n1", "rejected: no node"]);
}
