use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use icefield_api::{
    AgentUrl, Alive, Capacity, EndpointWatch, Heartbeat, HeartbeatReply, NodeSample, RenewRequest, ReplicaReport,
    ReplicaState, RoundTrips, SampleResponse, TypedOperation as _,
};
use icefield_backoff::jitter;
use icefield_client::HeartbeatBackoff;
use icefield_pki::{Credential, ExpectedPeer, client_config};
use icefield_placement::ReplicaId;
use icefield_plan::{Generation, GenerationNumber};
use icefield_spec::{Bytes, Cpu, Host, Revision, Timestamp};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::{AgentConnection, address_of};
use super::fleet::SimulatedFleet;
use crate::random::Random;

/// A simulated agent. On one connection it sends heartbeats at the real agent's interval, reports its certificate, long-polls for node
/// configs and endpoints, and sends samples. One in ten watches the endpoints of one of twenty services. It reports each replica as healthy
/// as soon as it learns of it, starts no process, and monitors no other node.
pub(super) struct Agent {
    number: u32,
    credential: Option<Credential>,
    fleet: Arc<SimulatedFleet>,
    memory: Mutex<AgentMemory>,
    /// The number of the current report. It rises with each change.
    changed: watch::Sender<u64>,
}

/// The state that persists across reconnects.
#[derive(Debug, Default)]
struct AgentMemory {
    generation: GenerationNumber,
    known_units: String,
    /// The replicas, with the time since which each has been healthy.
    replicas: BTreeMap<ReplicaId, (Instant, Revision)>,
    /// The number of the report that the leader has.
    reported: Option<u64>,
    is_served: bool,
    /// True if the last heartbeat that was sent got its response. A connection that breaks between two heartbeats leaves it true.
    got_response: bool,
    has_presented_certificate: bool,
    endpoints: EndpointWatch,
    sample_due: Option<Instant>,
    certificate_due: Option<Instant>,
    /// The time between heartbeats.
    every: Duration,
    pace: HeartbeatBackoff,
}

/// The parts of a response about endpoints that the next request needs. Thousands of agents share a CPU here, so they skip the rest.
#[derive(serde::Deserialize)]
struct UpdateOutline {
    on_demand: bool,
    directory: Revision,
    services: BTreeMap<icefield_spec::ServiceName, DeltaOutline>,
}

#[derive(serde::Deserialize)]
struct DeltaOutline {
    to: Revision,
}

/// The same for a generation.
#[derive(serde::Deserialize)]
struct GenerationOutline {
    number: GenerationNumber,
    config: NodeConfigOutline,
}

#[derive(serde::Deserialize)]
struct NodeConfigOutline {
    #[serde(default)]
    replicas: BTreeMap<ReplicaId, ReplicaOutline>,
}

#[derive(serde::Deserialize)]
struct ReplicaOutline {
    revision: Revision,
}

impl Agent {
    /// The minimum heartbeat interval, the connect timeout, and the backoff after any other failed request.
    const APART: Duration = Duration::from_millis(20);
    const CONNECT: Duration = Duration::from_secs(2);
    const RETRY: Duration = Duration::from_secs(2);
    /// The minimum duration of a long poll for the node config.
    const WAIT: Duration = Duration::from_secs(60);
    /// The value that the agent reports as the start of its process. Any constant works.
    const STARTED: Timestamp = Timestamp::from_millis(1);

    pub(super) fn new(number: u32, credential: Option<Credential>, fleet: Arc<SimulatedFleet>) -> Self {
        Self { number, credential, fleet, memory: Mutex::default(), changed: watch::Sender::new(1) }
    }

    /// Runs until it is aborted.
    pub(super) async fn run(self) {
        let mut cut = self.fleet.cut.subscribe();
        let mut server = self.number as usize;
        let mut lines: Vec<Option<AgentConnection>> = self.fleet.addresses.iter().map(|_| None).collect();
        loop {
            server %= lines.len();
            let error = tokio::select! {
                Err(error) = Box::pin(self.connection(server, &mut lines)) => error,
                _ = cut.changed() => {
                    lines.fill_with(|| None);
                    self.set_served(false);
                    continue;
                }
            };
            self.fleet.failed(&format_args!("n-{}: {error}", self.number));
            self.set_served(false);
            // The real agent keeps the connection to a server that was only slow, too.
            lines[server].take_if(|_| error.kind() != io::ErrorKind::TimedOut);
            server += 1;
            let pause = self.memory.lock().pace.failed(error.kind() != io::ErrorKind::ConnectionRefused);
            // After a timeout, part of the backoff has already elapsed.
            sleep(if error.kind() == io::ErrorKind::TimedOut { pause.saturating_sub(Self::CONNECT) } else { pause })
                .await;
        }
    }

    fn every(&self) -> Duration {
        self.memory.lock().every
    }

    fn set_served(&self, is_served: bool) {
        let was_served = std::mem::replace(&mut self.memory.lock().is_served, is_served);
        let mut counts = self.fleet.counts();
        counts.served = counts.served + usize::from(is_served) - usize::from(was_served);
    }

    async fn connection(&self, server: usize, lines: &mut [Option<AgentConnection>]) -> io::Result<Infallible> {
        let (before, rest) = lines.split_at_mut(server);
        let (own, after) = rest.split_first_mut().ok_or(io::ErrorKind::NotFound)?;
        let line: &AgentConnection = match own {
            Some(line) => line,
            none => {
                let tls = self
                    .fleet
                    .bundle
                    .as_ref()
                    .map(|bundle| client_config(bundle, self.credential.as_ref(), ExpectedPeer::Server));
                // Real agents have a CPU each. Here thousands of handshakes would wait for one, and time out together.
                let _turn = self.fleet.dialling.acquire().await;
                let open = AgentConnection::open(&self.fleet.addresses[server], self.number, tls.map(Arc::new));
                none.insert(timeout(Self::CONNECT, Box::pin(open)).await??)
            }
        };
        let has_response = watch::Sender::new(false);
        let others = async {
            let _ = has_response.subscribe().wait_for(|has_response| *has_response).await;
            before.iter_mut().chain(after).for_each(|idle| *idle = None);
            tokio::try_join!(self.present_certificate(line), self.plans(line), self.endpoints(line), self.samples(line))
        };
        tokio::select! {
            Err(error) = self.heartbeats(line, &has_response) => Err(error),
            Err(error) = others => Err(error),
        }
    }

    /// Sends a request of this node. Returns `None` if the server refuses it.
    async fn post<T: DeserializeOwned>(
        &self,
        line: &AgentConnection,
        path: &str,
        body: &impl Serialize,
    ) -> io::Result<Option<(T, usize)>> {
        let path = if path.starts_with('/') { path.into() } else { format!("/v1/nodes/n-{}/{path}", self.number) };
        match Box::pin(line.ask(&path, None, Some(serde_json::to_vec(body)?))).await? {
            (200, answer) => Ok(Some((serde_json::from_slice(&answer)?, answer.len()))),
            (_, refusal) => {
                self.fleet.failed(&format_args!("{path}: {}", String::from_utf8_lossy(&refusal)));
                Ok(None)
            }
        }
    }

    async fn heartbeats(&self, line: &AgentConnection, has_response: &watch::Sender<bool>) -> io::Result<Infallible> {
        let mut changed = self.changed.subscribe();
        loop {
            let number = *changed.borrow_and_update();
            let sent = Instant::now();
            let (is_known, quiet, patience) = {
                let mut memory = self.memory.lock();
                (memory.reported == Some(number), std::mem::take(&mut memory.got_response), memory.pace.timeout())
            };
            let send = async {
                match is_known {
                    true => self.post(line, "alive", &Alive { started: Self::STARTED, number, quiet }).await,
                    false => self.post::<HeartbeatReply>(line, "heartbeat", &self.heartbeat(number)).await,
                }
            };
            let answer = match timeout(patience, Box::pin(send)).await {
                Err(_) if !self.memory.lock().pace.should_fail_over() => {
                    self.fleet.failed(&format_args!("n-{}: its server is slow", self.number));
                    None
                }
                answer => answer??,
            };
            let Some((reply, _)) = answer else {
                self.set_served(false);
                let pause = self.memory.lock().pace.failed(true);
                sleep_until(sent + pause).await;
                continue;
            };
            {
                let mut memory = self.memory.lock();
                memory.pace.record_success(&reply);
                memory.got_response = true;
                memory.every = reply.interval.duration();
                memory.reported = (!reply.unknown).then_some(number);
            }
            self.set_served(!reply.unknown);
            has_response.send_replace(true);
            tokio::select! {
                _ = changed.changed() => sleep_until(sent + Self::APART).await,
                () = sleep_until(sent + if reply.unknown { Self::APART } else { reply.interval.duration() }) => {}
            }
        }
    }

    async fn present_certificate(&self, line: &AgentConnection) -> io::Result<()> {
        let Some(bundle) = &self.fleet.bundle else { return Ok(()) };
        let request = RenewRequest { bundle: bundle.revision(), request: None };
        let delay = HeartbeatBackoff::certificate_delay(self.every());
        let due = *self.memory.lock().certificate_due.get_or_insert(Instant::now() + delay);
        sleep_until(due).await;
        while !self.memory.lock().has_presented_certificate {
            match self
                .post::<IgnoredAny>(line, icefield_api::operations::RenewCertificate::OPERATION.path, &request)
                .await?
            {
                Some(_) => self.memory.lock().has_presented_certificate = true,
                None => sleep(jitter(Self::RETRY * 4)).await,
            }
        }
        Ok(())
    }

    async fn endpoints(&self, line: &AgentConnection) -> io::Result<()> {
        let own = self.number.is_multiple_of(10).then(|| format!("s-{}", self.number / 10 % 20));
        if let Some(own) = &own {
            self.memory.lock().endpoints.services.entry(own.parse().map_err(io::Error::other)?).or_default();
        }
        // Without TLS, each extra long poll would need its own connection.
        while self.credential.is_some() {
            let wait = jitter(Self::WAIT).max(HeartbeatBackoff::long_poll(self.every())).into();
            let watch = EndpointWatch { wait, ..self.memory.lock().endpoints.clone() };
            let Some((news, bytes)) = self.post::<UpdateOutline>(line, "/v1/endpoints/watch", &watch).await? else {
                sleep(jitter(Self::RETRY)).await;
                continue;
            };
            self.fleet.counts().bytes += bytes;
            let known = &mut self.memory.lock().endpoints;
            known.directory = Some(news.directory);
            known
                .services
                .extend(news.services.into_iter().map(|(service, difference)| (service, Some(difference.to))));
            if news.on_demand {
                known.services.retain(|service, _| Some(service.as_str()) == own.as_deref());
            }
        }
        Ok(())
    }

    /// Sends random measurements.
    async fn samples(&self, line: &AgentConnection) -> io::Result<()> {
        let _ = self.fleet.is_sampling.subscribe().wait_for(|is_sampling| *is_sampling).await;
        let mut random = Random::new(self.number.into());
        loop {
            let delay = Self::RETRY + HeartbeatBackoff::sample_delay(self.every());
            let due = *self.memory.lock().sample_due.get_or_insert(Instant::now() + delay);
            sleep_until(due).await;
            let mut share = || random.below(1_000) as f32 / 1e3;
            let load = share();
            let used = |replica: &ReplicaId| (replica.clone(), Some(load * share() * 2.0), (share() * 1e8) as u64);
            let replicas = self.memory.lock().replicas.keys().map(used).collect();
            let path = Some(RoundTrips { time: share() / 1e3, jitter: share() / 1e4 });
            let sample = Box::new(NodeSample { replicas, disk: Some(share() / 2.0), path, ..NodeSample::default() });
            let order = self.post::<SampleResponse>(line, "sample", &sample).await?;
            self.fleet.counts().samples += usize::from(order.is_some());
            let pause = order.map_or_else(|| jitter(Self::RETRY * 30), |(order, _)| order.next.duration());
            self.memory.lock().sample_due = Some(Instant::now() + pause);
        }
    }

    fn heartbeat(&self, number: u64) -> Heartbeat {
        let memory = self.memory.lock();
        let replicas = memory.replicas.iter().map(|(replica, (since, revision))| ReplicaReport {
            replica: replica.clone(),
            revision: *revision,
            restart: 0,
            state: ReplicaState::Healthy,
            pid: Some(1),
            since: since.elapsed().into(),
            restarts: 0,
            message: None,
            oom_kills: 0,
            crash_loop: false,
            cannot_start: false,
            active: None,
            oversized_volume: None,
            needs_reload: false,
            secret_versions: None,
            unit_failures: None,
            load_error: None,
            exit: None,
        });
        let capacity = Capacity { cpu: Cpu::from_millis(16_000), memory: Bytes::new(64 << 30), ports: None };
        let address = Host::from(std::net::IpAddr::from(address_of(self.number)));
        Heartbeat {
            number,
            api: Some(AgentUrl::new(self.credential.is_some(), address.clone(), 1)),
            drivers: vec!["exec".parse().expect("a name")],
            generation: memory.generation,
            replicas: replicas.collect(),
            ..Heartbeat::new(Self::STARTED, address, capacity)
        }
    }

    /// Applies each new generation.
    async fn plans(&self, line: &AgentConnection) -> io::Result<()> {
        loop {
            let (own, known) = {
                let memory = self.memory.lock();
                (memory.generation, memory.known_units.clone())
            };
            let wait = Self::WAIT.max(HeartbeatBackoff::long_poll(self.every())).as_millis();
            let path = format!("/v1/nodes/n-{}/config?after={own}&wait={wait}", self.number);
            match Box::pin(line.ask(&path, Some((Generation::KNOWN_UNITS_HEADER, &known)), None)).await? {
                (200, body) => {
                    self.fleet.counts().bytes += body.len();
                    self.take(serde_json::from_slice(&body)?);
                }
                (204, _) => {}
                (_, refusal) => {
                    self.fleet.failed(&format_args!("{path}: {}", String::from_utf8_lossy(&refusal)));
                    sleep(jitter(Self::RETRY)).await;
                }
            }
        }
    }

    fn take(&self, generation: GenerationOutline) {
        let now = Instant::now();
        let mut memory = self.memory.lock();
        let mut counts = self.fleet.counts();
        if generation.number <= memory.generation {
            return;
        }
        let mut old = std::mem::take(&mut memory.replicas);
        let replicas = &generation.config.replicas;
        counts.replicas = counts.replicas + replicas.len() - old.len();
        let since = replicas.iter().map(|(replica, planned)| {
            let same = old.remove(replica).filter(|(_, revision)| *revision == planned.revision);
            (replica.clone(), same.unwrap_or((now, planned.revision)))
        });
        memory.replicas = since.collect();
        memory.generation = generation.number;
        let units: std::collections::BTreeSet<String> =
            replicas.values().map(|planned| planned.revision.short()).collect();
        memory.known_units = Vec::from_iter(units).join(",");
        self.changed.send_modify(|number| *number += 1);
    }
}
