//! Invariants of the private message types, for the target in `fuzz/`.

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};

use crate::rpc::SnapshotHead;
use crate::snapshot;
use crate::types::{Entry, TypeConfig};

/// Decodes `data` as each kind of message. Panics if an accepted log entry changes when it is stored and read back.
pub fn message(data: &[u8]) {
    let _ = serde_json::from_slice::<VoteRequest<TypeConfig>>(data);
    let _ = serde_json::from_slice::<SnapshotHead>(data);
    let _ = snapshot::decode(data);
    let Ok(request) = serde_json::from_slice::<AppendEntriesRequest<TypeConfig>>(data) else { return };
    for entry in request.entries {
        let stored = serde_json::to_string(&entry).unwrap();
        let loaded: Entry = serde_json::from_str(&stored).unwrap();
        assert_eq!(serde_json::to_string(&loaded).unwrap(), stored);
        if let EntryPayload::Normal(batch) = entry.payload {
            let _ = batch.commands();
        }
    }
}
