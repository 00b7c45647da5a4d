use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use icefield_agent::{Activation, ActivationInput, Sources, SystemConfig, Uptime};
use icefield_api::SystemReport;
use icefield_plan::{GenerationNumber, PlannedSystem};
use icefield_spec::{Millis, StorePath, Timestamp};
use tokio::sync::watch;

use crate::Failure;

/// The part of an agent that activates systems, in a process of its own that can be killed.
#[derive(Debug, Args)]
pub(crate) struct Worker {
    /// Directory of the simulated host
    #[arg(long)]
    root: PathBuf,
    /// System to activate
    #[arg(long)]
    system: StorePath,
    /// Number of the request for this system
    #[arg(long)]
    requested_at: u64,
    /// Let servers confirm the system
    #[arg(long)]
    well: bool,
}

/// Activates the system or rolls back to the old one, and prints the final state.
pub(crate) async fn work(worker: &Worker) -> Result<(), Failure> {
    let path = |name: &str| worker.root.join(name);
    let environment: BTreeMap<String, String> = std::env::vars().collect();
    let config = SystemConfig {
        profile: path("profiles/system"),
        run: path("run"),
        environment,
        sources: Sources::default(),
        switch: Vec::new(),
        reboot: vec![path("bin/reboot").display().to_string()],
        boot_id: path("boot-id"),
    };
    let activation = Activation::open(config, &path("data"))?;
    let wanted = PlannedSystem {
        path: worker.system.clone(),
        requested_at: Timestamp::from_millis(worker.requested_at),
        reboot: Default::default(),
        drained: true,
        healthy_for: Millis::new(100),
        confirm: Millis::new(if worker.well { 20_000 } else { 700 }),
        health: None,
    };
    let input = ActivationInput {
        generation: GenerationNumber::new(worker.requested_at),
        desired: Some(wanted),
        ..ActivationInput::default()
    };
    let (_input, inputs) = watch::channel(input);
    let (contact, contacts) = watch::channel(Uptime::START);
    let (sender, mut reports) = watch::channel(SystemReport::default());
    let task = tokio::spawn(activation.run(inputs, contacts, sender));
    loop {
        if worker.well {
            contact.send_replace(Uptime::now());
        }
        let _ = tokio::time::timeout(Duration::from_millis(20), reports.changed()).await;
        let report = reports.borrow().clone();
        if report.requested_at.millis() == worker.requested_at && report.state.is_final() {
            task.abort();
            let _ = task.await;
            writeln!(std::io::stdout(), "{}", report.state)?;
            return Ok(());
        }
    }
}
