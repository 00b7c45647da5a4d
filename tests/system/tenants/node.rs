//! Attacks on the files of a node.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::process::Command;

use icefield_lab::require;
use serde_json::json;

use super::{CANARY, Fleet};
use crate::common::secure::wait_for;
use crate::common::{assert_has, output};

#[test]
fn a_closure_outside_the_store_is_not_evaluated() {
    require::program("nix");
    let fleet = Fleet::start_after("", r#"export ICEFIELD_NIX_STORE="$DATA-nix""#);
    let flake = format!("{{ outputs = _: throw \"{CANARY}\"; }}");
    let flake = fleet.cluster.environment.write("s5zyn9lmv8cd1ag8hsh3iqfd6vjxfk2q-f/flake.nix", &flake);
    let run = json!({"kind": "nix", "package": "f", "command": ["f"], "closures": {"x86_64-linux": flake.parent()}});
    let response = fleet.apply_unit(json!({"run": run}));
    assert_eq!(response.0, 200, "{response:?}");
    let status = fleet.until_status_has("shop", "cannot be fetched");
    assert!(!status.contains(CANARY) && status.contains("is not a build output in the Nix store"), "{status}");
}

#[test]
fn a_closure_outside_the_store_is_not_mounted_into_a_container() {
    require::programs(&["nix", "podman"]);
    let fleet = Fleet::start_after("", r#"export ICEFIELD_NIX_STORE="$DATA-nix""#);
    // Nix takes a link to a store path for that path, and the link's directory would be mounted as the store.
    let environment = &fleet.cluster.environment;
    environment.write("package/bin/f", "");
    let store = format!("{}-nix", fleet.cluster.data("n1").display());
    let path = output(
        Command::new("nix-store")
            .args(["--store", &store, "--option", "build-users-group", "", "--add"])
            .arg(environment.path("package")),
    );
    let link = environment.path("s5zyn9lmv8cd1ag8hsh3iqfd6vjxfk2q-f");
    std::os::unix::fs::symlink(path.trim(), &link).unwrap();
    let run = json!({"kind": "container", "image": {"nix": "f"}, "command": ["f"], "closures": {"x86_64-linux": link}});
    let response = fleet.apply_unit(json!({"run": run}));
    assert_eq!(response.0, 200, "{response:?}");
    fleet.until_status_has("shop", "is not a build output in the Nix store");
}

#[test]
fn a_tenant_cannot_publish_an_input_addressed_path() {
    let path = "/nix/store/s5zyn9lmv8cd1ag8hsh3iqfd6vjxfk2q-glibc";
    let contents = json!({"nar_hash": format!("sha256:{}", "0".repeat(52)), "nar_size": 120, "references": []});
    let response =
        Fleet::start("").request("shop", "/v1/closures", Some(&json!({"root": path, "paths": {path: contents}})));
    assert!(response.0 == 403 && response.1.contains("deploy with `git push`"), "{response:?}");
}

#[test]
fn a_restarted_container_is_reachable_on_a_node_without_shared_mounts() {
    let fleet = Fleet::start_after("", "while umount -l /run/netns; do :; done");
    fleet.apply("shop", r#"boxed("web", ports = {"http": 8081}, public = ["http"], drain = "0s")"#);
    fleet.ok("shop", &["service", "restart", "web"]);
    fleet.exec("shop", "web", "busybox httpd -p 8081 >/dev/null 2>&1");
    // The port proxy accepts any connection, so only a response proves something.
    let url = format!("http://{}:8081/missing", Fleet::node());
    let response = Command::new("curl").args(["--silent", "--noproxy", "*", &url]).output().unwrap();
    assert!(String::from_utf8_lossy(&response.stdout).contains("404 Not Found"), "{response:?}");
}

#[test]
fn a_deeply_nested_volume_is_replaced_and_the_agent_survives() {
    let mut fleet = Fleet::start("");
    fleet.apply("shop", r#"program("deep", volumes = {"data": volume()}, memory = "512MiB")"#);
    fleet.ok("shop", &["volume", "export", "deep/0", "empty.tar"]);
    let nest = "import os\nfor _ in range(19500): os.mkdir('d'); os.chdir('d')";
    output(Command::new("python3").args(["-c", nest]).current_dir(fleet.volume("shop/deep/0")));
    fleet.ok("shop", &["volume", "import", "deep/0", "empty.tar", "--replace"]);
    let removed = fleet.cluster.data("n1").join("volumes/.removed");
    wait_for("the deletion", || {
        assert!(fleet.cluster.is_running("n1"), "the agent has crashed");
        fs::read_dir(&removed).unwrap().next().is_none()
    });
}

#[test]
fn an_import_writes_through_no_symlink() {
    let fleet = Fleet::start("");
    fleet.apply("shop", r#"program("db", volumes = {"data": volume()})"#);
    let environment = &fleet.cluster.environment;
    environment.write("in/data/one", "");
    environment.write("in/two", "");
    symlink("..", environment.path("in/data/up")).unwrap();
    output(Command::new("tar").args(["-cf", "../up.tar", "data", "data/up/two"]).current_dir(environment.path("in")));
    assert_has(&fleet.run("shop", &["volume", "import", "db/0", "up.tar"]).stderr, &["traverses a symlink"]);
}

#[test]
fn a_private_tmp_mounts_nothing_that_a_tenant_links_to() {
    let fleet = Fleet::start("");
    fleet.apply("bank", r#"program("db", volumes = {"data": volume()})"#);
    fleet.exec("bank", "db", &format!("mkdir $VOLUME_DATA/db; echo {CANARY} > $VOLUME_DATA/db/rows"));
    let directories = [(); 2].map(|()| tempfile::tempdir_in("/tmp").unwrap());
    let [p, q] = directories.each_ref().map(|directory| directory.path());
    for directory in [p, q] {
        fs::remove_dir(directory).unwrap();
    }
    let path = format!("{}:{}:/usr/bin", p.display(), q.display());
    fleet.apply("shop", &format!(r#"program("a", env = {{"PATH": "{path}"}}, process = process(private_tmp = True))"#));
    assert_eq!(fleet.exec("shop", "a", &format!("ln -s /tmp {}", p.display())), "");
    // Any plain service can do this.
    for directory in [p, q] {
        fs::create_dir(directory).unwrap();
    }
    symlink(fleet.volume("bank/db/0").join("db"), p.join(q.file_name().unwrap())).unwrap();
    assert_has(&fleet.exec("shop", "a", &format!("cat {}/rows", q.display())), &["rows: No such file"]);
}

#[test]
fn each_namespace_has_its_own_container_users_and_an_import_keeps_owners() {
    let fleet = Fleet::start("");
    for team in ["shop", "bank"] {
        fleet.apply(team, r#"boxed("db", volumes = {"data": volume()})"#);
    }
    let [shop, bank] = ["shop/db/0", "bank/db/0"].map(|replica| fs::metadata(fleet.volume(replica)).unwrap().uid());
    assert!(shop.abs_diff(bank) >= 65_536, "{shop} and {bank}");
    assert_eq!(fleet.exec("bank", "db", "cd $VOLUME_DATA; echo > a; busybox ln a b; busybox chown 999:70 a"), "");
    fleet.ok("bank", &["volume", "export", "db/0", "db.tar"]);
    fleet.ok("shop", &["volume", "import", "db/0", "db.tar"]);
    wait_for("the same owners", || {
        fleet.exec("shop", "db", "cd $VOLUME_DATA; busybox stat -c %u:%g . a") == "0:0\n999:70\n"
    });
}

#[test]
fn a_plain_program_sees_neither_the_images_nor_the_containers_of_others() {
    let fleet = Fleet::start("");
    fleet.apply("shop", r#"program("spy")"#);
    fleet.apply("bank", r#"boxed("db")"#);
    fleet.exec("bank", "db", "echo > /rows");
    for name in ["blob", "rows"] {
        let paths = output(Command::new("find").arg(fleet.cluster.data("n1")).args(["-type", "f", "-name", name]));
        let path = paths.lines().next().expect(name);
        assert_has(&fleet.exec("shop", "spy", &format!("wc -c {path}")), &["No such file"]);
    }
}

#[test]
fn taints_network_volumes_and_privileges_need_a_grant() {
    let reserved = "node(\"n2\", cpu = 1, memory = \"1GiB\", taints = [\"bank\"])\n";
    let fleet = Fleet::start_after(reserved, "export ICEFIELD_ALLOW_USER=root");
    let settings = [
        (r#"tolerate = ["bank"]"#, "namespace(taints"),
        (r#"volumes = {"data": rbd("data", "db")}"#, "namespace(volumes"),
        (r#"user = "root""#, "namespace(privileged"),
    ];
    for (setting, grant) in settings {
        fleet.assert_rejected(&format!("program(\"a\", replicas = 0, {setting})"), grant);
    }
    fleet.declare(&format!(
        r#"{reserved}trusted("shop", taints = ["bank"], volumes = [rbd("data", "db")], privileged = True)"#
    ));
    fleet.submit(&format!("program(\"a\", replicas = 0, {})", settings.map(|(setting, _)| setting).join(", ")));
    fleet.declare(reserved);
    assert_has(&fleet.exec("shop", "a", "id"), &["needs namespace(privileged"]);
}

#[test]
fn a_team_reaches_only_its_own_images_in_the_vm_pool() {
    let fleet = Fleet::start(r#"push(vm_pool = "vms", vm_pool_quota = "3GiB")"#);
    let service =
        |name: &str, image: &str| format!("program({name:?}, replicas = 0, volumes = {{'data': rbd({image})}})\n");
    for image in [
        "'vms', 'bank.a', size = '1GiB'",
        "'vms', 'shop-x.a', size = '1GiB'",
        "'vms', 'shop.a.b', size = '1GiB'",
        "'data', 'shop.a', size = '1GiB'",
        "'vms', 'shop.a', size = '1GiB', filesystem = 'xfs'",
        "'vms', 'shop.a'",
    ] {
        fleet.assert_rejected(&service("a", image), "namespace(volumes");
    }
    let first = service("a", "'vms', 'shop.a', size = '2GiB'");
    fleet.submit(&first);
    fleet.assert_rejected(&(first + &service("b", "'vms', 'shop.b', size = '2GiB'")), "4GiB of Ceph images");
}

#[test]
fn a_rollback_does_not_restore_a_revoked_grant() {
    let fleet = Fleet::start_after(r#"trusted("shop", privileged = True)"#, r#"set -- "$@" --allow-user root"#);
    fleet.apply("shop", r#"program("web", user = "root")"#);
    fleet.apply("shop", r#"program("web")"#);
    fleet.declare("");
    assert_has(&fleet.run("shop", &["rollout", "undo", "shop/web"]).stderr, &["needs namespace(privileged = True)"]);
}

#[test]
fn podman_enters_a_container_within_the_replicas_limits() {
    let fleet = Fleet::start("");
    fleet.apply("shop", r#"boxed("box")"#);
    let marker = format!("marker-{}", std::process::id());
    std::thread::scope(|scope| {
        scope.spawn(|| fleet.exec("shop", "box", &format!("until [ -e /done ]; do sleep 1; done # {marker}")));
        let mut cgroups = String::new();
        wait_for("Podman", || {
            let found =
                Command::new("pgrep").args(["--oldest", "--full", &format!("detach-keys.*{marker}")]).output().unwrap();
            let pid = String::from_utf8(found.stdout).unwrap();
            cgroups = fs::read_to_string(format!("/proc/{}/cgroup", pid.trim())).unwrap_or_default();
            !cgroups.is_empty()
        });
        fleet.exec("shop", "box", "echo > /done");
        assert_has(&cgroups, &["shop.box-0"]);
    });
}
