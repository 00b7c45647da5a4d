//! Fetches the replicas' secrets from the servers and caches them in memory.

mod fetch;
mod store;
mod variables;

pub(crate) use fetch::SecretFetcher;
pub(crate) use store::{LiveSecrets, MissingSecret, SecretStore};
pub(crate) use variables::{SecretEnv, secret_variables};
