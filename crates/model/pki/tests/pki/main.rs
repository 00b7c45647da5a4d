//! Tests of certificates and tokens, as servers, nodes and users use them.

mod cluster;
mod garbage;
mod handshake;
mod https;
mod issuing;
