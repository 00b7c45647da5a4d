//! Simulated agents in processes of their own, because one process may not open enough files for all.

use std::ops::RangeInclusive;
use std::process::Stdio;
use std::sync::Arc;

use icefield_api::{EnrollRequest, JoinRole, JoinTokenRequest, PoolLimit};
use icefield_client::{Client, Http, HttpOptions};
use icefield_pki::{Bundle, Credential, Identity, JoinToken, KeyPair, joining_config};
use icefield_spec::{Millis, Name};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinSet;

use super::agent::Agent;
use super::fleet::{FleetCounts, SimulatedFleet};
use super::servers::SecureGroup;
use crate::Failure;

/// The maximum number of agents per process.
const PER_PROCESS: u32 = 17_000;

/// The agents' processes, which exit when this value is dropped.
pub(super) struct AgentProcesses(Vec<(Child, ChildStdin, Lines<BufReader<ChildStdout>>)>);

/// A command for an agent process, which responds with its counters.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(super) enum AgentCommand {
    /// Gets the certificates of these nodes.
    Join {
        addresses: Vec<String>,
        token: String,
        nodes: RangeInclusive<u32>,
    },
    /// Starts all agents at once.
    Start,
    /// Drops all connections at once.
    Cut,
    Count,
}

impl AgentProcesses {
    /// Starts the processes, and lets `nodes` machines join the pool `n`.
    pub(super) async fn join(servers: &SecureGroup, nodes: u32) -> Result<Self, Failure> {
        let token = JoinToken::generate(servers.cluster.token.authority())?;
        let pool = Some(PoolLimit { name: Name::new("n")?, limit: nodes });
        let ttl = Millis::new(3_600_000);
        let request =
            JoinTokenRequest { id: token.id(), hash: token.hash(), role: JoinRole::Node, name: None, pool, ttl };
        servers.client.create_join_token(&request).await?;
        let mut agent_processes = Self(Vec::new());
        for first in (1..=nodes).step_by(PER_PROCESS as usize) {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["scale", "--as-agents"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command.kill_on_drop(true).spawn()?;
            let (mut input, output) = child.stdin.take().zip(child.stdout.take()).ok_or("a process without pipes")?;
            let nodes = first..=nodes.min(first + PER_PROCESS - 1);
            send(
                &mut input,
                &AgentCommand::Join { addresses: servers.addresses.clone(), token: token.reveal().to_string(), nodes },
            )
            .await?;
            agent_processes.0.push((child, input, BufReader::new(output).lines()));
        }
        agent_processes.answers().await?;
        Ok(agent_processes)
    }

    /// Sends a command to all processes, and returns the sum of their counters.
    pub(super) async fn order(&mut self, order: AgentCommand) -> Result<FleetCounts, Failure> {
        for (_, input, _) in &mut self.0 {
            send(input, &order).await?;
        }
        self.answers().await
    }

    async fn answers(&mut self) -> Result<FleetCounts, Failure> {
        let mut sum = FleetCounts::default();
        for (_, _, output) in &mut self.0 {
            sum = sum.with(serde_json::from_str(
                &output.next_line().await?.ok_or("a process with simulated agents exited")?,
            )?);
        }
        Ok(sum)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.0.iter().filter_map(|(child, ..)| child.id()).collect()
    }
}

async fn send(input: &mut ChildStdin, order: &AgentCommand) -> Result<(), Failure> {
    Ok(input.write_all(format!("{}\n", serde_json::to_string(order)?).as_bytes()).await?)
}

/// Runs agents according to the commands on stdin, until EOF.
pub(super) async fn serve() -> Result<(), Failure> {
    use std::io::Write as _;
    let (sender, mut orders) = tokio::sync::mpsc::unbounded_channel();
    std::thread::spawn(move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let mut fleet = Arc::new(SimulatedFleet::new(Vec::new(), None));
    let mut credentials = Vec::new();
    let mut agents = JoinSet::new();
    while let Some(order) = orders.recv().await {
        match serde_json::from_str(&order)? {
            AgentCommand::Join { addresses, token, nodes } => {
                let bundle;
                (bundle, credentials) = enroll(&addresses, &token.parse()?, nodes).await?;
                fleet = Arc::new(SimulatedFleet::new(addresses, bundle));
            }
            AgentCommand::Start => {
                for (number, credential) in credentials.drain(..) {
                    agents.spawn(Agent::new(number, Some(credential), Arc::clone(&fleet)).run());
                }
            }
            AgentCommand::Cut => fleet.cut.send_replace(()),
            AgentCommand::Count => {}
        }
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&*fleet.counts())?)?;
    }
    Ok(())
}

/// Gets a certificate for each node, over one connection.
async fn enroll(
    addresses: &[String],
    token: &JoinToken,
    mut nodes: RangeInclusive<u32>,
) -> Result<(Option<Bundle>, Vec<(u32, Credential)>), Failure> {
    /// The requests in progress. A server limits those of one address without a certificate.
    const CONCURRENCY: usize = 64;
    let http = Http::new(HttpOptions::default(), Some(joining_config(token.authority())));
    let client = Client::over(http, addresses.iter().map(|address| format!("https://{address}")));
    let mut bundle = None;
    let mut credentials = Vec::new();
    let mut requests = JoinSet::new();
    loop {
        for number in nodes.by_ref().take(CONCURRENCY - requests.len()) {
            let key = KeyPair::generate()?;
            let client = client.clone();
            let identity = Some(Identity::Node(Name::new(&format!("n-{number}"))?));
            let request = EnrollRequest { token: token.reveal(), request: key.request()?, identity, facts: None };
            requests.spawn(async move { (number, key, client.enroll(&request).await) });
        }
        let Some(joined) = requests.join_next().await else { return Ok((bundle, credentials)) };
        let (number, key, answer) = joined?;
        let answer = answer?;
        credentials.push((number, Credential::new(answer.chain, key)?));
        bundle = Some(answer.bundle);
    }
}
