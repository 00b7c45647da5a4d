//! A server's access to the encrypted secrets, and the leader's distribution and rotation of the cluster key.
//!
//! Only new values, keys and grants need random numbers. They are made here and proposed as commands, and never drawn
//! while a command is applied.

mod authority;
mod key_file;
mod store;

pub(crate) use key_file::KeyFile;
pub(crate) use store::{SecretStore, maintain, member_names};
