//! Tests that need root.

mod full_disk;
