//! The short forms in a stream of heartbeats lose nothing.

#![cfg_attr(fuzzing, no_main)]

use icefield_api::HeartbeatLines;

fn check(data: &[u8]) {
    let mut input = HeartbeatLines::default();
    let mut writer = HeartbeatLines::default();
    let mut reader = HeartbeatLines::default();
    for line in data.split_inclusive(|byte| *byte == b'\n') {
        if let Ok(alive) = input.read_heartbeat(line) {
            assert_eq!(reader.read_heartbeat(&writer.write_heartbeat(alive).unwrap()).unwrap(), alive);
        }
        if let Ok(reply) = input.read_reply(line) {
            assert_eq!(reader.read_reply(&writer.write_reply(reply.clone()).unwrap()).unwrap(), reply);
        }
    }
}

icefield_fuzz::target!(check);
