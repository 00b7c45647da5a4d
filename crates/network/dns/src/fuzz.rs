//! Invariants of the private query handler, for the target in `fuzz/`.

use domain::base::Message;

use crate::Zone;
use crate::answer::{QueryContext, Transport, Verdict, answer, max_udp_length};
use crate::client::Client;

/// Panics unless every response to `query` is well-formed, echoes its ID, and stays within the amplification limit.
pub fn query(zone: &Zone, query: &[u8]) {
    for transport in [Transport::Udp, Transport::Tcp] {
        for client in [Client::Local, Client::Remote] {
            let context = QueryContext { transport, client, rotation: 1, recursive: false, not_public: true };
            let mut response = Vec::new();
            if matches!(answer(zone, query, context, &mut response), Verdict::Drop | Verdict::Outside) {
                continue;
            }
            assert_eq!(response[..2], query[..2]);
            assert!(transport == Transport::Tcp || response.len() <= max_udp_length(query, client));
            let message = Message::from_slice(&response).unwrap();
            assert!(message.header().qr());
            assert!(message.additional().unwrap().all(|record| record.is_ok()));
        }
    }
}
