use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use icefield_cache::UnpackedPackages;
use icefield_nix::{Nix, NixConfig, NixError, Sources};
use icefield_runtime::data::access;
use icefield_runtime::time::wait_at_most;
use icefield_spec::StorePath;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::exchange::Exchange;
use crate::exchange::packages::PackageError;
use crate::outbox::Outbox;
use crate::servers::retry_delay;

/// The result of fetching a closure.
#[derive(Debug)]
pub(crate) struct FetchedClosure {
    pub(crate) path: StorePath,
    pub(crate) result: Result<(), FetchError>,
    /// Reports of invalid data that other nodes sent meanwhile.
    pub(crate) peer_problems: Vec<String>,
}

/// An error while fetching a closure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FetchError {
    /// Nix failed, with the most informative line of its output.
    #[error("{0}")]
    Nix(String),
    /// A package could not be fetched or unpacked.
    #[error("{0}")]
    Package(String),
    /// The task that ran Nix panicked or was cancelled.
    #[error("{0}")]
    Aborted(String),
}

/// Fetches missing closures and packages sequentially.
pub(crate) struct ClosureFetcher {
    pub(crate) nix: NixConfig,
    pub(crate) sources: Sources,
    pub(crate) directory: PathBuf,
    pub(crate) retry: Duration,
    /// Fetches closures and packages from other nodes.
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) packages: UnpackedPackages,
    /// The closures that are missing.
    pub(crate) missing: watch::Receiver<BTreeSet<StorePath>>,
}

impl ClosureFetcher {
    pub(crate) async fn run(mut self, events: Outbox<FetchedClosure>) {
        let mut nix: Option<Nix> = None;
        let mut failures = 0;
        let packages = self.packages.clone();
        if let Ok(Err(error)) = spawn_blocking(move || packages.delete_unfinished()).await {
            tracing::warn!(%error, "cannot delete leftovers of old packages");
        }
        loop {
            if self.missing.wait_for(|missing| !missing.is_empty()).await.is_err() {
                return;
            }
            let missing = self.missing.borrow_and_update().clone();
            let mut failed = false;
            for path in missing {
                let (result, peer_problems) = self.fetch(&mut nix, &path).await;
                failed |= result.is_err();
                let fetched = FetchedClosure { path, result, peer_problems };
                events.send(fetched);
            }
            failures = if failed { failures + 1 } else { 0 };
            if failed {
                wait_at_most(retry_delay(self.retry, failures), self.missing.changed()).await;
            } else if self.missing.has_changed().is_ok_and(|changed| !changed) {
                // The agent's loop has not updated the missing closures yet.
                wait_at_most(self.retry, self.missing.changed()).await;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Fetches a closure, if possible from other nodes. Also returns reports of invalid data that those have sent.
    #[tracing::instrument(name = "fetch_closure", skip_all, fields(path = %path))]
    async fn fetch(&self, nix: &mut Option<Nix>, path: &StorePath) -> (Result<(), FetchError>, Vec<String>) {
        if path.is_package() {
            let result = self.fetch_package(path).await;
            return (result.map_err(|error| FetchError::Package(error.to_string())), Vec::new());
        }
        let mut came_from_peers = false;
        let mut peer_problems = Vec::new();
        let is_present = Path::new(&self.nix.physical_path(path.as_str())).exists();
        if !is_present && let Some(cache) = self.exchange.open(path).await {
            let [first, second] = cache.sources_per_attempt();
            let mut fetched = self.realise(nix, path, first).await;
            if fetched.is_err() {
                fetched = self.realise(nix, path, second).await;
            }
            peer_problems = cache.peer_problems();
            came_from_peers = fetched.is_ok();
            if let Err(error) = fetched {
                tracing::warn!(%path, "cannot fetch from peers, falling back to binary caches: {error}");
            }
        }
        let fetched = if came_from_peers { Ok(()) } else { self.realise(nix, path, self.sources.clone()).await };
        if fetched.is_ok() {
            self.exchange.close(path);
        }
        (fetched, peer_problems)
    }

    /// Fetches and unpacks a package, unless that has been done before.
    async fn fetch_package(&self, path: &StorePath) -> Result<(), PackageError> {
        let packages = self.packages.clone();
        let name = path.base_name().to_owned();
        if packages.path(&name).exists() {
            return Ok(());
        }
        let nar = self.exchange.fetch_package(path).await;
        let unpacked = match nar {
            Ok(nar) => spawn_blocking(move || {
                // Services may enter the directory, but not list what others have.
                access::open_to_services(packages.directory())?;
                packages.add(&name, nar)
            })
            .await
            .map_err(PackageError::other)?
            .map_err(PackageError::other),
            Err(error) => Err(error),
        };
        // Also after a failure, so that the retry looks up peers again.
        self.exchange.close(path);
        unpacked
    }

    async fn realise(&self, nix: &mut Option<Nix>, path: &StorePath, sources: Sources) -> Result<(), FetchError> {
        let known = nix.clone();
        let config = self.nix.clone();
        let path = path.clone();
        let root = self.directory.join(path.base_name());
        let fetched = spawn_blocking(move || {
            let found = match known {
                Some(nix) => nix,
                None => Nix::find(config)?,
            };
            found.realise(&path, &root, &sources).map(|()| found)
        });
        match fetched.await {
            Ok(Ok(found)) => {
                *nix = Some(found);
                Ok(())
            }
            Ok(Err(error)) => Err(FetchError::Nix(one_line(&error))),
            Err(error) => Err(FetchError::Aborted(error.to_string())),
        }
    }
}

/// Returns the last error line of Nix's output, which is the most informative one.
fn one_line(error: &NixError) -> String {
    let text = error.to_string();
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let last = lines.clone().rfind(|line| line.contains("error:"));
    last.or_else(|| lines.next_back()).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use icefield_cache::SecretKey;
    use icefield_pki::LocalToken;

    use super::*;
    use crate::Security;
    use crate::exchange::ExchangeConfig;
    use crate::servers::Servers;
    use icefield_runtime::data::DataDir;

    fn path() -> StorePath {
        "/nix/store/d8saylrbwdk1qrhr29965vdb9ahx5y0d-web".parse().unwrap()
    }

    #[tokio::test]
    async fn parts_from_other_nodes_are_deleted_when_the_closure_is_fetched_without_them() {
        let dirs = tempfile::tempdir().unwrap();
        let program = dirs.path().join("nix");
        // This program succeeds only with the binary cache, which must not be asked together with other nodes.
        let script =
            "#!/bin/sh\ncase \"$*\" in --version) echo 'nix (Nix) 2.26.3' ;; *cache.invalid*) ;; *) exit 1 ;; esac\n";
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        fs::hard_link(&program, dirs.path().join("nix-store")).unwrap();
        let sources = Sources {
            substituters: vec!["http://cache.invalid".into()],
            trusted_keys: vec![SecretKey::generate("k").unwrap().public().to_string()],
            ..Sources::default()
        };
        let security = Security::Plain(LocalToken::generate().unwrap());
        let node = "n1".parse().unwrap();
        let servers = Servers::new(&["http://127.0.0.1:1".into()], &security, &"n1".parse().unwrap());
        let config = ExchangeConfig { listen: ([127, 0, 0, 1], 0).into(), authorities: "/nowhere".into() };
        let directories = DataDir::new(dirs.path());
        let parts = directories.fetching();
        let exchange = Exchange::new(node, servers, sources.clone(), security, Some(&config), &directories);
        drop(exchange.open(&path()).await.unwrap());
        assert_eq!(fs::read_dir(&parts).unwrap().count(), 1);
        let fetch = ClosureFetcher {
            nix: NixConfig { program: program.into(), store: None },
            sources,
            directory: dirs.path().join("links"),
            retry: Duration::from_secs(1),
            exchange,
            packages: directories.packages(),
            missing: watch::channel(BTreeSet::new()).1,
        };
        assert_eq!(fetch.fetch(&mut None, &path()).await, (Ok(()), Vec::new()));
        assert_eq!(fs::read_dir(&parts).unwrap().count(), 0);
    }
}
