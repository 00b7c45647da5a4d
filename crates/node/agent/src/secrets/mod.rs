//! The secrets of replicas: getting them from the servers, and keeping them in memory for the programs.

mod fetch;
mod store;
mod variables;

pub(crate) use fetch::SecretFetcher;
pub(crate) use store::{MissingSecret, SecretStore};
pub(crate) use variables::{SecretTexts, secret_variables, write_environment};
