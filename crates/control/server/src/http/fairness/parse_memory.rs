use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use icefield_api::{ErrorCode, RequestKind};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::blocking::blocking;
use crate::error::ApiError;

/// Limits the memory that request bodies take once they are parsed, which is up to a hundred times the size of their
/// text.
///
/// The memory for a body is computed before it is parsed. All bodies that are being processed may take at most
/// [`MAX_KIB`] together.
#[derive(Debug)]
pub(crate) struct ParseMemory {
    /// The memory for agent reports. It is separate, so that large specs cannot starve heartbeats.
    reports: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

/// The reserved memory for a parsed body; `None` if the body is small.
pub(crate) type ParsePermit = Option<OwnedSemaphorePermit>;

/// The maximum memory for all parsed bodies, in KiB. Reports and other bodies have this much each.
const MAX_KIB: usize = 768 << 10;

/// The size up to which the memory for a body is not computed, in bytes. The number of requests in progress limits
/// these bodies.
const SMALL_BODY_BYTES: usize = 64 << 10;

impl ParseMemory {
    pub(crate) fn new() -> Self {
        let room = || Arc::new(Semaphore::new(MAX_KIB));
        Self { reports: room(), others: room() }
    }

    /// Reserves the memory for parsing `body` until the permit is dropped, or rejects the body.
    pub(crate) async fn reserve(&self, kind: RequestKind, body: &Bytes) -> Result<ParsePermit, ApiError> {
        if body.len() <= SMALL_BODY_BYTES {
            return Ok(None);
        }
        let text = body.clone();
        let bytes = blocking(move || parsed_size(&text)).await?;
        let size = bytes.div_ceil(1 << 10);
        if size > MAX_KIB as u64 {
            let message = format!(
                "the request body has too many values: parsing it would take {} MiB of memory, and the limit is {} MiB",
                size >> 10,
                MAX_KIB >> 10
            );
            return Err(ApiError::new(ErrorCode::TooLarge, message));
        }
        let room = if kind == RequestKind::Heartbeat { &self.reports } else { &self.others };
        let permits = u32::try_from(size).unwrap_or(u32::MAX);
        let message = "this server is busy with other large requests; try again in a moment";
        let permit = Arc::clone(room).try_acquire_many_owned(permits);
        permit.map(Some).map_err(|_| ApiError::new(ErrorCode::Overloaded, message))
    }
}

/// Returns the maximum memory that a JSON text takes once it is parsed, in bytes, without keeping any of it.
///
/// Invalid JSON counts up to the error, since the handler's parser gets that far, too.
fn parsed_size(text: &[u8]) -> u64 {
    let total = Cell::new(0);
    let _ = SizeVisitor(&total).deserialize(&mut serde_json::Deserializer::from_slice(text));
    total.get()
}

#[derive(Clone, Copy)]
struct SizeVisitor<'a>(&'a Cell<u64>);

impl SizeVisitor<'_> {
    /// The memory for a value, in bytes. A value is parsed in two steps, each into a list that grows by doubling.
    const VALUE_BYTES: u64 = 96;
    /// The memory for an object, in bytes. A map with one entry takes up the space for eleven.
    const OBJECT_BYTES: u64 = 768;

    fn add<E>(self, bytes: u64) -> Result<(), E> {
        self.0.update(|total| total + bytes);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for SizeVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for SizeVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.add(Self::VALUE_BYTES)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        self.add(Self::VALUE_BYTES)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        self.add(Self::VALUE_BYTES)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        self.add(Self::VALUE_BYTES)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        self.add(Self::VALUE_BYTES)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.add(Self::VALUE_BYTES + text.len() as u64)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(self)?.is_some() {}
        self.add(Self::VALUE_BYTES)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        while object.next_entry_seed(self, self)?.is_some() {}
        self.add(Self::OBJECT_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn weight(text: &str) -> u64 {
        parsed_size(text.as_bytes())
    }

    #[test]
    fn every_value_weighs_something() {
        assert_eq!(weight("null"), 96);
        assert_eq!(weight(r#"["ab", 1, -15, [], true]"#), 96 * 6 + 2);
        // With some features of serde_json, a fraction is read as an object that has its text.
        assert!(weight("-1.5") >= 96);
        assert_eq!(weight(r#"{"a": {"b": "\n"}}"#), 768 * 2 + 96 * 3 + 3);
        assert_eq!(weight(&"[".repeat(100_000)), 0, "it is not read to any depth");
        assert_eq!([weight("[1, 2] x"), weight("[1, 2, 3, x")], [96 * 3; 2]);
    }

    #[tokio::test]
    async fn large_bodies_wait_for_each_other_and_small_ones_for_none() {
        let memory = ParseMemory::new();
        let body = |values: usize| Bytes::from(format!("[{}0]", "0,".repeat(values)));
        let rejection = memory.reserve(RequestKind::Compute, &body(20_000_000)).await.unwrap_err();
        assert!(format!("{rejection:?}").contains("TooLarge"), "{rejection:?}");
        let half = body(5_000_000);
        let held = memory.reserve(RequestKind::Compute, &half).await.unwrap();
        assert!(held.is_some());
        let rejection = memory.reserve(RequestKind::Compute, &half).await.unwrap_err();
        assert!(format!("{rejection:?}").contains("Overloaded"), "{rejection:?}");
        assert!(
            memory.reserve(RequestKind::Heartbeat, &half).await.unwrap().is_some(),
            "agents have room of their own"
        );
        assert!(memory.reserve(RequestKind::Compute, &body(1_000)).await.unwrap().is_none());
        drop(held);
        assert!(memory.reserve(RequestKind::Compute, &half).await.unwrap().is_some());
    }
}
