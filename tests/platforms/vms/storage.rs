//! Network volumes with Debian's Ceph, the kernel's NFS server, and the kernel's clients for both.

use std::process::Command;

use icefield_lab::{Ceph, Hosts};

use super::cluster::Cluster;
use super::guest::Guest;
use super::image::Image;
use super::run;
use crate::common::assert_has;

const PACKAGES: &str = "kmod,systemd-sysv,udev,nftables,conntrack,wireguard-tools,iproute2,ceph-common,nfs-kernel-server,e2fsprogs,xfsprogs,qemu-system-x86";

const FLEET: &str = r#"
cluster("shop", lease = "30s")
node("one", cpu = 2, memory = "512MiB")
node("two", cpu = 2, memory = "512MiB")
def program(name, volume):
    service(name, cpu = "10m", memory = "32MiB", volumes = {"data": volume}, update = rolling(deadline = "1h"),
        run = exec(["sh", "-ec", "cd $$VOLUME_DATA; uname -n >> starts; sync . starts; exec sleep 1d"]))
"#;

const MOUNTS: &str = "/var/lib/icefield/agent/mounts";

/// Two nodes with Ceph's credentials. Replicas start on `one`, because `two` is cordoned.
struct StorageFleet {
    one: Guest,
    two: Guest,
    ceph: Ceph,
    cluster: Cluster,
    _directory: tempfile::TempDir,
}

impl StorageFleet {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let image = Image::with_packages(directory.path(), PACKAGES);
        let mut cluster = Cluster::start();
        let ceph = Ceph::start(Hosts::address(1));
        ceph.shell("rados -p data create icefield.allow-create");
        let [config, keyring] = ceph.client_files();
        let [one, two] = ["one", "two"].map(|name| {
            let guest = Guest::start(&mut cluster.hosts, &image, name);
            guest.shell(&format!(
                "echo '{config}' > /etc/ceph/ceph.conf
                 (umask 077; echo '{keyring}' > /etc/ceph/ceph.client.icefield.keyring)
                 mkdir -p /etc/systemd/system/icefield-agent.service.d
                 printf '[Service]\\nEnvironment=CEPH_ARGS=--id=icefield ICEFIELD_NO_KVM=1\\n' \
                     > /etc/systemd/system/icefield-agent.service.d/ceph.conf"
            ));
            cluster.join(&guest, name);
            guest
        });
        let fleet = Self { one, two, ceph, cluster, _directory: directory };
        fleet.apply("");
        fleet.cluster.environment.ok(["node", "cordon", "two"]);
        fleet
    }

    fn apply(&self, services: &str) {
        self.cluster.environment.write("icefield.star", &format!("{FLEET}{services}\n"));
        self.cluster.environment.ok(["apply", "--yes", "--no-wait"]);
    }
}

/// Waits until a service's volume is mounted on `guest`, and lists these nodes of its starts.
fn await_starts(guest: &Guest, service: &str, nodes: &[&str]) {
    let read = format!("sleep 2; cat {MOUNTS}/{service}-0/data/starts");
    guest.until(&format!("{service} has started on {nodes:?}"), |guest| {
        guest.try_shell(&read).is_ok_and(|starts| starts.lines().eq(nodes.iter().copied()))
    });
}

#[test]
fn network_volumes_follow_their_replicas_and_a_stale_node_cannot_write() {
    let fleet = StorageFleet::start();
    let StorageFleet { one, two, ceph, cluster, .. } = &fleet;
    two.shell(
        "mkdir -m 777 /export; echo '/export *(rw,no_subtree_check)' > /etc/exports
         printf '[nfsd]\\ngrace-time=10\\nlease-time=10\\n' >> /etc/nfs.conf; systemctl restart nfs-server",
    );
    let ledger = format!("program('ledger', nfs('{}', '/export', options = 'vers=4.2,hard,suid'))", two.address());

    // An earlier attempt to create the image was interrupted.
    ceph.shell("rbd create --size 8M data/db.icefield_draft.one");
    fleet.apply(&format!("{ledger}\nprogram('db', rbd('data', 'db', size = '64MiB'))"));
    await_starts(one, "db", &["one"]);
    await_starts(one, "ledger", &["one"]);
    assert_eq!(ceph.shell("rbd list data"), "db");
    assert_eq!(one.shell(&format!("ls -A {MOUNTS}/db-0/data")), "starts\n");
    assert_has(&one.shell(&format!("grep {MOUNTS} /proc/mounts")), &["ext4 rw,nosuid,nodev", "nfs4 rw,nosuid,nodev"]);

    // The agent hangs. Its kernel keeps the image mounted, and keeps Ceph's lock alive.
    cluster.environment.ok(["node", "uncordon", "two"]);
    one.shell("systemctl kill --kill-who=main --signal=STOP icefield-agent");
    await_starts(two, "db", &["one", "two"]);
    await_starts(two, "ledger", &["one", "two"]);
    let blocklist = ceph.shell("ceph osd blocklist ls");
    assert!(blocklist.lines().count() == 1 && blocklist.contains(&format!("{}:", one.address())), "{blocklist}");
    let stale_write = format!("echo bad | dd of={MOUNTS}/db-0/data/starts conv=notrunc,fsync");
    let error = one.try_shell(&stale_write).unwrap_err().to_string();
    assert!(error.contains("Input/output error") || error.contains("Read-only file system"), "{error}");

    // The fenced node cleans up, and can have the image again without a reboot. An orderly handover blocklists nobody.
    one.shell("systemctl kill --kill-who=main --signal=CONT icefield-agent");
    let is_clean = format!("sleep 2; ! ls /dev/rbd[0-9]* && ! grep {MOUNTS} /proc/mounts");
    one.until("it has released its volumes", |guest| guest.try_shell(&is_clean).is_ok());
    one.until("it is ready", |_| cluster.node("one")["state"] == "ready");
    cluster.environment.ok(["node", "cordon", "two"]);
    fleet.apply("program('renamed', rbd('data', 'db', size = '256MiB'))");
    await_starts(one, "renamed", &["one", "two", "one"]);
    assert_eq!(ceph.shell("ceph osd blocklist ls"), blocklist);
    let size = one.shell(&format!("df -m --output=size {MOUNTS}/renamed-0/data | tail -1"));
    assert!(size.trim().parse::<u32>().unwrap() > 200, "{size}");

    // An image without a recognizable file system may still have data.
    ceph.shell("head -c 16M /dev/urandom > raw; rbd import raw data/raw");
    fleet.apply("program('raw', rbd('data', 'raw', size = '16MiB'))");
    one.until("the mount fails", |_| cluster.replica("raw")["message"].to_string().contains("wrong fs type"));
    ceph.shell("rbd export data/raw - | cmp - raw");
}

#[test]
fn a_virtual_machine_on_ceph_survives_its_host() {
    let mut fleet = StorageFleet::start();
    let environment = &fleet.cluster.environment;
    let source = environment.write("boot_counter.c", include_str!("boot_counter.c"));
    let flags = "-m32 -ffreestanding -nostdlib -static -fno-pie -fno-stack-protector -Wl,-Ttext-segment=0x100000";
    run(Command::new("cc").args(flags.split(' ')).arg(source).arg("-o").arg(environment.path("kernel")));
    environment.write("root/unused", "");
    fleet.apply(
        "service('vm', cpu = 1, memory = '128MiB', update = rolling(deadline = '1h'),
            volumes = {'data': rbd('data', 'vm', size = '1GiB', filesystem = 'xfs')},
            run = microvm(kernel = 'kernel', root = directory('root'), boot_timeout = '10m'))",
    );
    let await_boot = |host: &Guest, number: u8| {
        let has = |test: &str| host.try_shell(&format!("sleep 5; {test}")).is_ok();
        host.until("the image is mounted", |_| has(&format!("test -f {MOUNTS}/vm-0/data/disk.ext4")));
        host.until("the guest has booted", |_| {
            has("true") && environment.run(["logs", "vm"]).stdout.contains(&format!("boot {number}"))
        });
    };
    await_boot(&fleet.one, 1);
    environment.ok(["node", "uncordon", "two"]);
    fleet.one.cut_power();
    await_boot(&fleet.two, 2);
}
