//! A node that restarts, and one that loses its power.

use super::cluster::Cluster;
use super::guest::Guest;
use super::image::Image;

/// A database that takes five seconds to shut down, and logs its starts and stops.
const FILE: &str = r#"
cluster("shop", lease = "60s")
node("one", cpu = 1, memory = "256MiB")
service("db", cpu = "10m", memory = "16MiB", stop_grace = "20s", volumes = {"data": volume()}, run = exec(["sh", "-c", """
    note() { echo $$1 | tee -a $$VOLUME_DATA/life; sync; }
    trap 'note stopping; sleep 5; note stopped; exit' TERM
    note started
    while :; do sleep 1 & wait; done
"""]))
"#;

#[test]
fn a_machine_that_reboots_comes_back_with_its_services_and_their_data() {
    // Build the image first: it needs downloads, and the cluster moves this thread to an isolated network.
    let directory = tempfile::tempdir().unwrap();
    let image = Image::create(directory.path());
    let mut cluster = Cluster::start();
    let mut guest = Guest::start(&mut cluster.hosts, &image, "one");
    cluster.join(&guest, "one");
    let file = cluster.environment.write("icefield.star", FILE);
    cluster.environment.ok(["apply", file.to_str().unwrap(), "--yes"]);
    let life = |guest: &Guest| guest.try_shell("cat /var/lib/icefield/agent/volumes/*/data/life").unwrap_or_default();
    let boot_id = |guest: &Guest| guest.shell("cat /proc/sys/kernel/random/boot_id");
    let is_back =
        |cluster: &Cluster| cluster.node("one")["state"] == "ready" && cluster.replica("db")["state"] == "healthy";
    assert_eq!(life(&guest), "started\n");

    // The database gets its grace period, and the cluster learns immediately that the machine is down.
    let before = boot_id(&guest);
    let _ = guest.try_shell("systemctl reboot");
    guest.until("the database is stopping", |_| cluster.replica("db")["state"] == "stopping");
    guest.until("the node is lost", |_| cluster.node("one")["state"] == "lost");
    guest.until("the database runs again", |guest| life(guest) == "started\nstopping\nstopped\nstarted\n");
    guest.until("the cluster sees it", |_| is_back(&cluster));
    assert_ne!(boot_id(&guest), before);
    assert_eq!(cluster.replica("db")["restarts"], 0, "a reboot is no failure of the database");

    // A power cut allows no graceful shutdown.
    guest.cut_power();
    guest.power_on(&cluster.hosts);
    guest.until("the database runs again", |guest| life(guest) == "started\nstopping\nstopped\nstarted\nstarted\n");
    guest.until("the cluster sees it", |_| is_back(&cluster));
}
