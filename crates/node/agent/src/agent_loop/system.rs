use std::future::pending;
use std::sync::Arc;

use icefield_api::{SystemReport, SystemState};
use icefield_runtime::time::Uptime;
use icefield_spec::StorePath;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::server_link::set;
use crate::activation::{Activation, ActivationInput};
use crate::exchange::Exchange;

/// The main loop's handle to the optional NixOS activation controller.
pub(super) struct NodeSystem {
    /// The controller, until it is spawned.
    activation: Option<Activation>,
    input: watch::Sender<ActivationInput>,
    reports: Option<watch::Receiver<SystemReport>>,
    /// The state and the running system in the last report.
    last: (SystemState, Option<StorePath>),
    switches: Arc<Notify>,
}

impl NodeSystem {
    pub(super) fn new(activation: Option<Activation>) -> Self {
        Self {
            activation,
            input: watch::Sender::default(),
            reports: None,
            last: Default::default(),
            switches: Arc::default(),
        }
    }

    /// Returns what is notified after each switch of the system, also after one by hand.
    pub(super) fn switches(&self) -> Arc<Notify> {
        Arc::clone(&self.switches)
    }

    /// Starts the activation as one of `tasks`. `contact` is the time of the last contact with a server.
    pub(super) fn start(
        &mut self,
        input: ActivationInput,
        exchange: Option<Arc<Exchange>>,
        contact: watch::Receiver<Uptime>,
        tasks: &mut JoinSet<()>,
    ) {
        let Some(activation) = self.activation.take() else { return };
        set(&self.input, input);
        let (sender, reports) = watch::channel(SystemReport::default());
        self.reports = Some(reports);
        tasks.spawn(activation.with_exchange(exchange).run(self.input.subscribe(), contact, sender).in_current_span());
    }

    /// True if this agent activates systems.
    pub(super) const fn is_active(&self) -> bool {
        self.reports.is_some()
    }

    /// Sends the desired system and the replica health to the NixOS activation controller.
    pub(super) fn update(&self, input: ActivationInput) {
        set(&self.input, input);
    }

    /// Returns the latest status of the NixOS activation.
    pub(super) fn report(&self) -> Option<SystemReport> {
        self.reports.as_ref().map(|reports| reports.borrow().clone())
    }

    /// Waits until the NixOS activation status changes.
    pub(super) async fn changed(&mut self) {
        if let Some(reports) = &mut self.reports
            && reports.changed().await.is_ok()
        {
            let SystemReport { state, running, .. } = reports.borrow().clone();
            let (last_state, last_running) = std::mem::replace(&mut self.last, (state, running.clone()));
            let has_switched =
                state != last_state && matches!(state, SystemState::Confirming | SystemState::RolledBack);
            if has_switched || last_running.is_some() && last_running != running {
                self.switches.notify_one();
            }
            return;
        }
        pending().await
    }
}
