use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{self, Either};
use futures_util::stream::FuturesUnordered;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::sleep;

use super::leader_contact::LeaderContact;
use super::members::{Addresses, Member};
use super::peer_client::{PeerClient, encode};
use super::rpc::{Rpc, SnapshotHead};
use super::transport::Transport;
use super::types::{Snapshot, TypeConfig, Vote};

type RpcFailure = RPCError<TypeConfig>;

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a message with entries, before the time for its transfer is added.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// The slowest transfer that the timeout allows for, in bytes per second.
const MIN_RATE: usize = 4 << 20;
/// The size in bytes from which a message is too large to be hedged.
const MAX_HEDGED_BYTES: usize = 64 << 10;
/// The timeout of a hedged message, in heartbeat intervals.
const HEDGED_INTERVALS: u32 = 8;

/// The network of the group: it creates a [`Peer`] for each of the other servers.
#[derive(Debug, Clone)]
pub(super) struct Network {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) group: Arc<str>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) contact: Arc<LeaderContact>,
    /// True while this server sends no entries or heartbeats, so that the others replace it.
    pub(super) stepping_down: watch::Receiver<bool>,
    pub(super) heartbeat: Duration,
}

impl Network {
    /// Returns a client for another server.
    pub(super) fn client(&self, member: &Member) -> PeerClient {
        PeerClient::new(Arc::clone(&self.transport), Arc::clone(&self.group), self.addresses.of(member))
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, member: &Member) -> Peer {
        Peer { client: self.client(member), network: self.clone() }
    }
}

/// Raft's connection to one other server.
#[derive(Debug)]
pub(super) struct Peer {
    client: PeerClient,
    network: Network,
}

impl Peer {
    async fn call<T: DeserializeOwned>(
        &self,
        rpc: Rpc,
        request: &(impl Serialize + Sync),
        option: RPCOption,
    ) -> Result<T, RpcFailure> {
        let body = encode(request).map_err(unreachable)?;
        self.client.send(rpc, vec![body], option.hard_ttl()).await.map_err(unreachable)
    }

    /// Resends a message once per heartbeat interval, and returns the first response. Raft sends no heartbeat while one is in flight, so
    /// one lost message or slow response would otherwise cost a leader its followers.
    async fn send_hedged(&self, body: Bytes) -> Result<StreamAppendResult<TypeConfig>, AnyError> {
        let interval = self.network.heartbeat;
        let mut sent = FuturesUnordered::new();
        loop {
            sent.push(self.client.send(Rpc::Append, vec![body.clone()], interval * HEDGED_INTERVALS));
            tokio::select! {
                biased;
                Some(response) = sent.next() => return response,
                () = sleep(interval) => {}
            }
        }
    }

    fn check_not_stepping_down(&self) -> Result<(), RpcFailure> {
        if *self.network.stepping_down.borrow() {
            return Err(unreachable(AnyError::error("this server is stepping down")));
        }
        Ok(())
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcFailure> {
        self.check_not_stepping_down()?;
        let body = encode(&request).map_err(unreachable)?;
        let response = if body.len() < MAX_HEDGED_BYTES {
            self.send_hedged(body).await
        } else {
            let timeout = APPEND_TIMEOUT + Duration::from_secs((body.len() / MIN_RATE) as u64);
            self.client.send(Rpc::Append, vec![body], timeout).await
        };
        Ok(response.map_err(unreachable)?.map_err(Into::into))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcFailure> {
        self.call(Rpc::Vote, &request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcFailure> {
        // Raft repeats the round after an election timeout.
        self.check_not_stepping_down()?;
        if !self.network.contact.is_missing() {
            return Err(unreachable(AnyError::error("this server was too busy to process the leader's heartbeats")));
        }
        self.call(Rpc::PreVote, &request, option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcFailure> {
        self.call(Rpc::TransferLeader, &request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let failed = |error: AnyError| StreamingError::Unreachable(Unreachable::new(&error));
        let head = serde_json::to_vec(&SnapshotHead { vote, meta: snapshot.meta });
        let mut head = head.map_err(|error| failed(AnyError::new(&error)))?;
        head.push(b'\n');
        let body = vec![head.into(), snapshot.snapshot];
        let send = std::pin::pin!(self.client.send(Rpc::Snapshot, body, SNAPSHOT_TIMEOUT));
        match future::select(send, std::pin::pin!(cancel)).await {
            Either::Left((response, _)) => response.map_err(failed),
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Reports any error as an unreachable server, so that Raft retries after a backoff.
fn unreachable(error: AnyError) -> RpcFailure {
    RPCError::Unreachable(Unreachable::new(&error))
}
