//! Tests that a replica starts only on its planned volumes, and that only one uses them at a time.

use icefield_agent::Shutdown;
use icefield_api::ReplicaState;
use icefield_plan::{Generation, GenerationNumber, Preparation};
use icefield_spec::{Millis, Volume, VolumeSource};

use crate::fixture::{Fixture, exec, generation, name, until};
use crate::runner::tests;

tests![
    a_volume_that_is_in_use_is_not_used_twice,
    a_replica_starts_only_after_its_volume_is_recorded_and_never_on_a_replacement,
    a_failed_mount_reports_the_missing_tool,
];

async fn a_volume_that_is_in_use_is_not_used_twice() {
    let mut fixture = Fixture::running().await;
    let mut unit = exec(&["sleep", "1000"]);
    unit.volumes.insert(name("data"), Volume::default());
    fixture.want(1, &[("db/0", &unit)]);
    fixture.healthy("db/0").await;
    // This has the effect of a copied data directory, or of two agents for one node: another supervisor wants the same volume.
    let replicas = fixture.data().join("replicas");
    std::fs::rename(&replicas, fixture.path("elsewhere")).unwrap();
    fixture.shut_down(Shutdown::Leave).await;
    fixture.start().await;
    let report = fixture.report("db/0", |report| report.state == ReplicaState::Failed).await;
    let message = report.message.unwrap();
    assert!(message.contains("the replica's volumes are in use"), "{message}");
    std::fs::remove_dir_all(&replicas).unwrap();
    std::fs::rename(fixture.path("elsewhere"), &replicas).unwrap();
    until("its directory is there again", || replicas.join("db-0").exists()).await;
}

async fn a_replica_starts_only_after_its_volume_is_recorded_and_never_on_a_replacement() {
    let mut fixture = Fixture::running().await;
    let mut unit = exec(&["sleep", "1000"]);
    unit.volumes.insert(name("data"), Volume::default());
    let ready = generation(2, &[("db/0", &unit, &[])]);
    let mut creating = ready.config.clone();
    for volume in creating.replicas.values_mut().flat_map(|replica| replica.volumes.values_mut()) {
        volume.preparation = Some(Preparation::Create);
    }
    fixture.cluster.offer(Generation::new(GenerationNumber::new(1), creating));
    let beat =
        fixture.cluster.heartbeat(|beat| beat.inventory.as_ref().is_some_and(|disk| disk.volumes.len() == 1)).await;
    assert!(beat.replicas.iter().all(|report| report.pid.is_none()), "{beat:#?}");
    fixture.cluster.offer(ready);
    fixture.healthy("db/0").await;

    fixture.shut_down(Shutdown::Stop).await;
    std::fs::rename(fixture.volume("db/0"), fixture.path("away")).unwrap();
    fixture.start().await;
    let says_why = |message: &icefield_api::Line| message.contains("its directory is missing");
    let waiting = fixture.report("db/0", |report| report.message.as_ref().is_some_and(says_why)).await;
    assert!(waiting.pid.is_none() && !fixture.volume("db/0").exists(), "{waiting:#?}");
    std::fs::rename(fixture.path("away"), fixture.volume("db/0")).unwrap();
    fixture.healthy("db/0").await;
}

async fn a_failed_mount_reports_the_missing_tool() {
    let fixture = Fixture::running().await;
    fixture.cluster.grant_lease(Some(Millis::new(10_000)));
    let mut unit = exec(&["sleep", "1000"]);
    let source =
        VolumeSource::Rbd { pool: "data".into(), image: "db".into(), filesystem: VolumeSource::ext4(), size: None };
    unit.volumes.insert(name("data"), Volume { source, ..Volume::default() });
    fixture.want(1, &[("db/0", &unit)]);
    let report = fixture.report("db/0", |report| report.state == ReplicaState::Failed).await;
    let message = report.message.unwrap();
    // If Ceph's programs are installed, they find no cluster.
    let expected = ["rbd not found on this node; install the package ceph-common", "rbd info"];
    assert!(expected.iter().any(|part| message.contains(part)), "{message}");
}
