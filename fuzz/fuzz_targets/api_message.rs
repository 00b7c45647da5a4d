//! Messages between clients, agents and servers can be relayed once they are accepted.

#![cfg_attr(fuzzing, no_main)]

use icefield_api::{EnrollRequest, Heartbeat, LogEntry, NodeSample, RelayBatch, SessionRequest, TraceParent};
use icefield_fuzz::{json_round_trip, text_round_trip};
use icefield_plan::NodeConfig;

fn check(data: &[u8]) {
    json_round_trip::<EnrollRequest>(data);
    json_round_trip::<Heartbeat>(data);
    json_round_trip::<NodeConfig>(data);
    json_round_trip::<NodeSample>(data);
    json_round_trip::<RelayBatch>(data);
    json_round_trip::<SessionRequest>(data);
    text_round_trip::<TraceParent>(&String::from_utf8_lossy(data));

    let entry = LogEntry::parse(data);
    let mut line = Vec::new();
    entry.write(&mut line);
    assert_eq!(LogEntry::parse(line.strip_suffix(b"\n").unwrap()), entry);
}

icefield_fuzz::target!(check);
