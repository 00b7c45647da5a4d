//! Raft RPCs, and the commands and snapshots in them.

#![cfg_attr(fuzzing, no_main)]

icefield_fuzz::target!(icefield_raft::fuzz::message);
