//! Invariants of the private parsers, for the targets in `fuzz/`. Each function panics if its input breaks one.

use std::io::{BufReader, sink};

use icefield_spec::Bytes;

use crate::wire::{FLUSH, RefStatus, UpdateRequest, copy_pack};

/// Checks that the report on any accepted request consists of well-formed packets.
pub fn request(mut data: &[u8]) {
    let Ok(request) = UpdateRequest::read(&mut data) else { return };
    let statuses = request.updates.iter().map(|update| match update.parse_name() {
        Ok(_) => RefStatus::DryRun,
        Err(error) => RefStatus::Rejected(error.to_string()),
    });
    let report = request.report(&statuses.collect::<Vec<_>>());
    let mut rest = report.as_slice();
    while rest != FLUSH {
        let length = usize::from_str_radix(str::from_utf8(&rest[..4]).unwrap(), 16).unwrap();
        assert!(rest[4..length].ends_with(b"\n"));
        rest = &rest[length..];
    }
}

/// Checks that git gets exactly the bytes that were measured, within the quota, however they arrive.
pub fn pack(data: &[u8]) {
    const QUOTA: Bytes = Bytes::new(2_048);
    let mut rest = data;
    let mut copy = Vec::new();
    let Ok(objects) = copy_pack(&mut rest, &mut copy, QUOTA) else { return };
    assert_eq!(copy, data[..data.len() - rest.len()]);
    assert!(copy.len() as u64 <= QUOTA.get());
    assert_eq!(copy_pack(&mut BufReader::with_capacity(1, data), &mut sink(), QUOTA).unwrap(), objects);
}
