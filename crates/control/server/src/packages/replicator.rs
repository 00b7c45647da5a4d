use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use icefield_api::ClosureManifest;
use icefield_cache::{DirectoryError, Packages, PathHash, Source, StoreDir, StorePath, manifest_narinfos};
use icefield_client::Http;
use icefield_cluster::State;
use icefield_raft::{Group, MemberInfo, blocking};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::uploads::Uploads;

/// Replicates the packages that the state references to this server's disk, and garbage-collects the rest.
pub(crate) struct PackageReplicator {
    packages: Packages,
    uploads: Mutex<Uploads>,
    group: Arc<Group>,
    http: Http,
    /// The packages that another server or a user has asked for, and that are not here.
    requested: watch::Sender<BTreeSet<PathHash>>,
    /// Changes whenever a package has arrived.
    arrived: watch::Sender<()>,
    index: tokio::sync::Mutex<StorePathIndex>,
}

/// The narinfos of all closures. Only substitution by `nix` needs them by hash, so they are read on demand.
#[derive(Default)]
struct StorePathIndex {
    /// The manifests that were read.
    manifests: BTreeSet<icefield_spec::StorePath>,
    narinfos: HashMap<PathHash, String>,
}

/// The packages that a state needs.
#[derive(Default)]
pub(crate) struct GatheredPackages {
    pub(crate) present: BTreeSet<StorePath>,
    /// Those that no server has, as after a restore from a file, unless only a rollback needs them.
    pub(crate) missing: BTreeSet<StorePath>,
}

impl PackageReplicator {
    /// The minimum time between checks of the state.
    const MIN_INTERVAL: Duration = Duration::from_millis(500);
    /// The retry delay for a package that no server has.
    const RETRY: Duration = Duration::from_secs(10);
    /// The garbage collection interval.
    const GC_INTERVAL: Duration = Duration::from_secs(600);
    /// The grace period for unreferenced packages. An apply uploads the packages before the spec.
    const GRACE: Duration = Duration::from_secs(3600);
    /// The time for which a request waits until this server and others have a package.
    const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);

    /// Opens the store in the server's directory `data`.
    pub(crate) fn open(data: &Path, group: Arc<Group>, http: Http) -> Result<Self, DirectoryError> {
        let packages = Packages::open(data.join("packages"))?;
        Ok(Self {
            packages,
            uploads: Mutex::default(),
            group,
            http,
            requested: watch::Sender::default(),
            arrived: watch::Sender::default(),
            index: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the packages on the disk.
    pub(crate) fn packages(&self) -> &Packages {
        &self.packages
    }

    /// Returns the recent uploads of tenants.
    pub(crate) fn uploads(&self) -> MutexGuard<'_, Uploads> {
        self.uploads.lock()
    }

    /// Fetches missing packages and removes old ones until cancelled.
    #[tracing::instrument(name = "package_replication", skip_all)]
    pub(crate) async fn run(&self) {
        let mut changes = self.group.changes();
        let mut requests = self.requested.subscribe();
        let mut removal = Instant::now() + Self::GC_INTERVAL;
        // The manifests of the closures that are here in full.
        let mut complete = BTreeSet::new();
        loop {
            changes.borrow_and_update();
            let requested = requests.borrow_and_update().clone();
            let needed = named_by(&*self.group.state().await);
            let mut failed = false;
            for hash in needed.iter().map(StorePath::hash).chain(requested) {
                failed |= !self.ensure(hash).await;
                self.requested.send_if_modified(|requested| {
                    requested.remove(&hash);
                    // Removing a request needs no notification.
                    false
                });
            }
            let manifests: BTreeSet<_> =
                self.group.state().await.closures.values().map(|one| one.manifest.clone()).collect();
            complete.retain(|manifest| manifests.contains(manifest));
            for manifest in &manifests - &complete {
                if self.ensure_closure(&manifest).await {
                    complete.insert(manifest);
                } else {
                    failed = true;
                }
            }
            if Instant::now() >= removal {
                match self.parts(&manifests).await {
                    Ok(parts) => self.collect_garbage(needed.into_iter().chain(parts).collect()).await,
                    Err(error) => tracing::warn!(%error, "cannot read a manifest; skipping package garbage collection"),
                }
                removal = Instant::now() + Self::GC_INTERVAL;
            }
            let delay = if failed { Self::RETRY } else { removal.saturating_duration_since(Instant::now()) };
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                _ = requests.changed() => continue,
                () = sleep(delay) => {}
            }
            // Explicit requests skip the delay, because a client is waiting.
            let _ = timeout(Self::MIN_INTERVAL, requests.changed()).await;
        }
    }

    /// Reads the manifest in a package; `None` if this server lacks it.
    pub(crate) async fn manifest(&self, package: &icefield_spec::StorePath) -> io::Result<Option<ClosureManifest>> {
        let name = package.base_name().parse().map_err(io::Error::other)?;
        let packages = self.packages.clone();
        blocking(move || packages.manifest(&name)).await.map_err(io::Error::other)?
    }

    /// Returns the narinfo of a store path that is in one of the closures.
    pub(crate) async fn find_store_path(&self, hash: PathHash) -> io::Result<Option<String>> {
        let state = self.group.state().await;
        let manifests: BTreeSet<_> = state.closures.values().map(|closure| &closure.manifest).collect();
        let mut index = self.index.lock().await;
        if !index.manifests.iter().all(|known| manifests.contains(known)) {
            *index = StorePathIndex::default();
        }
        for package in manifests {
            if !index.manifests.contains(package)
                && let Some(manifest) = self.manifest(package).await?
            {
                let narinfos = manifest_narinfos(&manifest)?;
                index.narinfos.extend(narinfos.iter().map(|info| (info.path.hash(), info.to_string())));
                index.manifests.insert(package.clone());
            }
        }
        Ok(index.narinfos.get(&hash).cloned())
    }

    /// Returns the packages that closures consist of, given those with their manifests.
    async fn parts(&self, manifests: &BTreeSet<icefield_spec::StorePath>) -> io::Result<BTreeSet<StorePath>> {
        let mut parts = BTreeSet::new();
        for package in manifests {
            if let Some(manifest) = self.manifest(package).await? {
                parts.extend(manifest_narinfos(&manifest)?.iter().map(|info| info.package()));
            }
        }
        Ok(parts)
    }

    /// Fetches the missing parts of a closure from the other servers. Returns true if all are here.
    async fn ensure_closure(&self, manifest: &icefield_spec::StorePath) -> bool {
        let parts = self.parts(&[manifest.clone()].into()).await.unwrap_or_default();
        for part in &parts {
            // An upload waits for its requests, and a whole system takes minutes.
            let has_requests = !self.requested.borrow().is_empty();
            if has_requests || !self.ensure(part.hash()).await {
                return false;
            }
        }
        !parts.is_empty()
    }

    /// Fetches a package from the other servers, unless it is here. Returns false if none of them has it.
    async fn ensure(&self, hash: PathHash) -> bool {
        if self.packages.has(hash) {
            return true;
        }
        match self.packages.fetch(hash, self.sources()).await {
            Ok(true) => {
                tracing::info!(%hash, "fetched a package from another server");
                self.arrived.send_replace(());
                true
            }
            Ok(false) => {
                tracing::debug!(%hash, "no server has this package");
                false
            }
            Err(error) => {
                tracing::warn!(%hash, "cannot fetch a package from another server: {error}");
                false
            }
        }
    }

    fn sources(&self) -> Vec<Source> {
        let url = |info: MemberInfo| format!("{}/v1/packages", info.member.api);
        self.others().map(|info| Source::new(url(info), self.http.clone()).with_query("stale=true")).collect()
    }

    /// Fetches all packages that `state` needs to this server.
    ///
    /// # Errors
    /// A package is not here, and a server that may have it does not respond.
    pub(crate) async fn gather(&self, state: &State) -> io::Result<GatheredPackages> {
        let mut gathered = GatheredPackages::default();
        self.fetch_into(&mut gathered, named_by(state)).await?;
        let manifests = state.closures.values().map(|closure| closure.manifest.clone()).collect();
        let parts = self.parts(&manifests).await?;
        self.fetch_into(&mut gathered, Vec::from_iter(parts)).await?;
        // No apply would upload these again, so an alert about them could not be resolved.
        let dir = StoreDir::packages();
        for package in state.rollback_packages().into_iter().filter_map(|path| dir.path(path.as_str()).ok()) {
            gathered.missing.remove(&package);
        }
        Ok(gathered)
    }

    async fn fetch_into(&self, gathered: &mut GatheredPackages, packages: Vec<StorePath>) -> io::Result<()> {
        for package in packages {
            let hash = package.hash();
            let failed = |error| io::Error::other(format!("cannot fetch package {hash} from another server: {error}"));
            if self.packages.has(hash) || self.packages.fetch(hash, self.sources()).await.map_err(failed)? {
                gathered.present.insert(package);
            } else {
                tracing::warn!(%hash, "no server has this package");
                gathered.missing.insert(package);
            }
        }
        Ok(())
    }

    async fn collect_garbage(&self, needed: Vec<StorePath>) {
        let packages = self.packages.clone();
        match blocking(move || packages.remove_unreferenced(needed, Self::GRACE)).await {
            Ok(Ok(0)) => {}
            Ok(Ok(removed)) => tracing::info!(removed, "removed unreferenced packages"),
            Ok(Err(error)) => tracing::warn!(%error, "cannot remove unreferenced packages"),
            Err(error) => tracing::error!(%error, "package garbage collection failed; this is a bug in Icefield"),
        }
    }

    fn others(&self) -> impl Iterator<Item = MemberInfo> {
        self.group.member_infos().into_iter().filter(|info| info.member.name != self.group.name())
    }

    /// Waits for a moment until this server has a package, which it gets from the others if necessary. The package then stays for an
    /// hour at least.
    pub(crate) async fn obtain(&self, hash: PathHash) -> bool {
        let mut arrived = self.arrived.subscribe();
        // A directory that cannot be written is noticed when the package is.
        if self.packages.renew(hash).unwrap_or(false) {
            return true;
        }
        self.requested.send_modify(|requested| {
            requested.insert(hash);
        });
        let has_come = async { while !self.packages.has(hash) && arrived.changed().await.is_ok() {} };
        let _ = timeout(Self::REPLICATION_TIMEOUT, has_come).await;
        self.packages.has(hash)
    }

    /// Returns true if a quorum of servers has a package. Those that lack it begin to fetch it.
    pub(crate) async fn is_stored(&self, hash: PathHash) -> bool {
        if !self.obtain(hash).await {
            return false;
        }
        let voters = self.group.member_infos().into_iter().filter(|info| info.is_voter).count();
        let asked = self.others().filter(|info| info.is_voter).map(|info| self.replicate_to(info, hash));
        let mut responses: FuturesUnordered<_> = asked.collect();
        let mut having = 1;
        while having <= voters / 2 {
            match responses.next().await {
                Some(has_it) => having += usize::from(has_it),
                None => return false,
            }
        }
        true
    }

    /// Asks another server to get a package, and returns true if it has it.
    async fn replicate_to(&self, info: MemberInfo, hash: PathHash) -> bool {
        let url = format!("{}/v1/packages/{hash}.narinfo?stale=true&fetch=true", info.member.api);
        let response = self.http.client().get(url).timeout(Self::REPLICATION_TIMEOUT * 2).send().await;
        response.is_ok_and(|response| response.status().is_success())
    }
}

/// Returns the packages that the state names.
fn named_by(state: &State) -> Vec<StorePath> {
    let dir = StoreDir::packages();
    state.packages().into_iter().filter_map(|path| dir.path(path.as_str()).ok()).collect()
}
