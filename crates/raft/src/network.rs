use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, Either};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, OptionalSend, Snapshot};
use serde::Serialize;

use super::large_append::LargeAppend;
use super::log::Flushed;
use super::members::{Addresses, Member};
use super::peer_client::PeerClient;
use super::rpc::{Rpc, SnapshotHead};
use super::transport::Transport;
use super::types::{TypeConfig, Vote};

type RpcFailure = RPCError<u64, Member, RaftError<u64>>;

/// The network of the group: it creates a [`Peer`] for each of the other servers.
#[derive(Debug, Clone)]
pub(super) struct Network {
    transport: Arc<dyn Transport>,
    group: Arc<str>,
    addresses: Arc<Addresses>,
    flushed: Arc<Flushed>,
    heartbeat: Duration,
}

impl Network {
    /// Creates the network. `flushed` tells how much of this server's own log is on its disk.
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        group: Arc<str>,
        addresses: Arc<Addresses>,
        flushed: Arc<Flushed>,
        heartbeat: Duration,
    ) -> Self {
        Self { transport, group, addresses, flushed, heartbeat }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, member: &Member) -> Peer {
        let to = self.addresses.of(member);
        let client = PeerClient::new(Arc::clone(&self.transport), Arc::clone(&self.group), to);
        Peer { client, flushed: Arc::clone(&self.flushed), heartbeat: self.heartbeat, large: None }
    }
}

/// The way in which Raft reaches one other server.
#[derive(Debug)]
pub(super) struct Peer {
    client: PeerClient,
    /// Tells how much of this server's own log is on its disk.
    flushed: Arc<Flushed>,
    heartbeat: Duration,
    /// A large message that is still on its way.
    large: Option<LargeAppend>,
}

impl Peer {
    /// The timeout for sending a snapshot.
    const SNAPSHOT: Duration = Duration::from_secs(60);
}

/// The first pauses between attempts to reach a server, in milliseconds.
const PAUSES: [u64; 4] = [25, 50, 100, 200];

impl Peer {
    async fn append(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcFailure> {
        if let Some(large) = &mut self.large {
            // Raft gives up on a message after one heartbeat interval and sends it again. A large message that is still
            // on its way continues, and `request` is its repetition.
            let outcome = large.finish().await;
            let taken =
                outcome.is_ok_and(|response| response.is_success()).then(|| large.answer_to(&request)).flatten();
            self.large = None;
            if let Some(response) = taken {
                return Ok(response);
            }
        }
        let body = encode(&request).map_err(unreachable)?;
        if body.len() < LargeAppend::MIN_SIZE {
            return self.client.send(Rpc::Append, vec![body], option.hard_ttl()).await.map_err(unreachable);
        }
        let AppendEntriesRequest { vote, prev_log_id, leader_commit, .. } = request;
        let heartbeat = AppendEntriesRequest::<TypeConfig> { vote, prev_log_id, entries: Vec::new(), leader_commit };
        let heartbeat = encode(&heartbeat).map_err(unreachable)?;
        let flushed = Arc::clone(&self.flushed);
        let large = LargeAppend::send(self.client.clone(), &request, body, heartbeat, flushed, self.heartbeat);
        let large = self.large.insert(large);
        let outcome = large.finish().await;
        self.large = None;
        outcome.map_err(unreachable)
    }
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcFailure> {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let answer = self.append(request, option).await?;
        if matches!(answer, AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_))
            && let Some(last) = last
        {
            // Raft now counts two servers that have the entry: the other one and this one. So this server's disk must
            // have it too, see `EarlyReplication`.
            self.flushed.reach(last.index).await;
        }
        Ok(answer)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, RpcFailure> {
        self.client
            .send(Rpc::Vote, vec![encode(&request).map_err(unreachable)?], option.hard_ttl())
            .await
            .map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let failed = |error: AnyError| StreamingError::Unreachable(Unreachable::from(error));
        let head = serde_json::to_vec(&SnapshotHead { vote, meta: snapshot.meta });
        let mut head = head.map_err(|error| failed(AnyError::new(&error)))?;
        head.push(b'\n');
        let body = vec![head.into(), *snapshot.snapshot];
        let send = std::pin::pin!(self.client.send(Rpc::Snapshot, body, Self::SNAPSHOT));
        match future::select(send, std::pin::pin!(cancel)).await {
            Either::Left((answer, _)) => answer.map_err(failed),
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    fn backoff(&self) -> Backoff {
        let pauses = PAUSES.into_iter().chain(std::iter::repeat(400));
        Backoff::new(pauses.map(Duration::from_millis))
    }
}

fn encode(request: &impl Serialize) -> Result<Bytes, AnyError> {
    serde_json::to_vec(request).map(Bytes::from).map_err(|error| AnyError::new(&error))
}

/// Reports any error as an unreachable server, so that Raft tries again after a pause.
fn unreachable(error: AnyError) -> RpcFailure {
    RPCError::Unreachable(Unreachable::from(error))
}
