//! Tests of the cache through its clients: the real Nix, and clients that do what Nix never would.

mod damage;
mod directory;
mod exchanging;
mod fetching;
mod http2;
mod nix;
mod serving;
mod slow;
mod system;
