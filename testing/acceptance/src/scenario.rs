use std::sync::Arc;
use std::time::{Instant, SystemTime};

use crate::app::App;
use crate::client::Client;
use crate::fleet::Fleet;
use crate::operation::{Disruption, ExpectedEvent};
use crate::status::{Event, Events, JobHistory};
use crate::wait::Periodic;
use crate::watchdog::Watchdog;
use crate::{Operation, wait_for};

/// So many writes in a row show that the application works through every gateway.
const RECOVERED_AFTER: usize = 6;

/// An installed cluster with the application and its client. Dropping it removes everything.
pub struct Scenario {
    // Fields are dropped in this order: the threads stop before their machines.
    pub(crate) watchdog: Watchdog,
    _load: Periodic,
    pub(crate) client: Arc<Client>,
    pub(crate) app: App,
    pub(crate) fleet: Fleet,
    /// The first minute since 1970 in which the cron job must run, and is not known to have.
    next_tick: u64,
}

impl Scenario {
    /// Installs the cluster, pushes the application, and starts the client.
    pub fn start() -> Self {
        let start = Instant::now();
        let fleet = Fleet::install();
        let client = Client::new(fleet.laptop.network_namespace(), fleet.addresses());
        let watchdog = Watchdog::start(fleet.operator(), Arc::clone(&client));
        let app = App::deploy(&fleet);
        let scenario = Self { watchdog, _load: client.start(), client, app, fleet, next_tick: current_minute() + 1 };
        scenario.settle();
        scenario.client.take_requests();
        eprintln!("installed and deployed in {:.0?}", start.elapsed());
        scenario
    }

    /// Performs an operation, and waits until the cluster is as declared again.
    ///
    /// # Panics
    /// One of the [crate]'s checks fails.
    pub fn perform(&mut self, operation: Operation) {
        eprintln!("{operation:?}");
        let start = Instant::now();
        let last_event = self.events().last().map_or(0, |event| event.number);
        let expected = operation.perform(self);
        self.settle();

        let lost = wait_for("the list of orders", || self.client.lost_writes());
        assert!(lost.is_empty(), "acknowledged writes are missing: {lost:?}");
        for outage in self.watchdog.take_outages() {
            assert!(outage.was_reported(), "an outage was not reported: {outage:#?}");
        }
        let requests = self.client.take_requests();
        eprintln!("  took {:.0?}: {requests:?}", start.elapsed());
        assert!(requests.writes.failed.is_empty() || expected.disruption >= Disruption::Writes, "writes failed");
        assert!(requests.reads.failed.is_empty() || expected.disruption >= Disruption::AllRequests, "reads failed");
        if let Some(event) = expected.event {
            self.check_event(last_event, &event);
        }
        self.check_cron_job();
    }

    /// Waits until the cluster is as declared, and the client agrees.
    pub(crate) fn settle(&self) {
        self.client.set_gateways(self.fleet.addresses());
        self.fleet.wait_for_status("the cluster to be as declared", |status| {
            self.app.check_settled(&self.fleet, status)?;
            self.fleet.check_settled(status)?;
            self.check_version()
        });
        wait_for("the node behind NAT", || self.check_node_behind_nat());
        wait_for("the containers", || self.client.request("GET", "/assets/logo"));
        let before = self.client.acknowledged().last().copied().unwrap_or(0);
        wait_for("writes to succeed", || {
            let since: Vec<u64> = self.client.acknowledged().range(before + 1..).copied().collect();
            match since.last_chunk::<RECOVERED_AFTER>() {
                Some(last) if last.windows(2).all(|pair| pair[0] + 1 == pair[1]) => Ok(()),
                _ => Err(format!("of the orders after {before}, only {since:?} were acknowledged")),
            }
        });
    }

    /// Fails unless the site serves the expected release with the expected secret.
    pub(crate) fn check_version(&self) -> Result<(), String> {
        let expected = self.app.version();
        for _ in 0..self.app.replicas {
            let served = self.client.request("GET", "/version")?;
            if served != expected {
                return Err(format!("the site serves {served:?} instead of {expected:?}"));
            }
        }
        Ok(())
    }

    /// Fails unless every gateway, `logs` and `exec` reach a replica behind NAT, and that reaches the database.
    fn check_node_behind_nat(&self) -> Result<(), String> {
        let operator = self.fleet.operator();
        for gateway in self.fleet.addresses() {
            operator.try_run(&format!("curl -sS --fail --max-time 5 -H 'Host: shop.test' {gateway}/reports"))?;
        }
        operator.try_run("icefield logs shop/reports | grep -w ready")?;
        operator.try_run("icefield exec shop/reports -- /opt/run psql connect_timeout=5 --command 'SELECT 1'").map(drop)
    }

    fn events(&self) -> Vec<Event> {
        wait_for("the events", || self.fleet.operator().query::<Events>("events")).events
    }

    fn check_event(&self, after: u64, expected: &ExpectedEvent) {
        let matches = |event: &Event| event.kind == expected.kind && event.subject.starts_with(&expected.subject);
        assert!(self.events().iter().any(|event| event.number > after && matches(event)), "missing: {expected:?}");
    }

    /// Accepts that the cron job has missed runs until now, because there was no leader.
    pub(crate) fn excuse_cron_job(&mut self) {
        self.next_tick = current_minute() + 1;
    }

    fn check_cron_job(&mut self) {
        // The run of the present minute may be under way.
        while self.next_tick < current_minute() {
            wait_for(&format!("the cron job's run of minute {}", self.next_tick), || {
                let JobHistory { runs } = self.fleet.operator().query("describe job shop/tick")?;
                let mut succeeded = runs.iter().filter(|run| run.outcome.as_deref() == Some("succeeded"));
                if succeeded.any(|run| run.requested / 60_000 == self.next_tick) {
                    Ok(())
                } else {
                    Err(format!("{runs:?}"))
                }
            });
            self.next_tick += 1;
        }
    }
}

/// Returns the minutes since 1970.
fn current_minute() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 60
}
