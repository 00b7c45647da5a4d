//! Ceph RBD images: creation, fencing, mapping and growth.
//!
//! - Only an image that the same call has created is formatted. It gets its name afterwards, by an atomic rename.
//! - Each image has a *record* in its pool, which names its last holder and is written before any data. An image with a record is never
//!   created again. A rebuilt pool has lost its records, so creation also needs [`ALLOW_CREATE`], which is lost with them.
//! - Each mapping is a new Ceph client. So blocklisting one affects neither other images nor a later mapping on the same node.

use std::path::{Path, PathBuf};
use std::{fs, io};

use icefield_spec::{Bytes, VolumeSource};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::claim::VolumeClaim;
use super::storage_tools::{StorageToolError, StorageTools};

/// The kernel's list of mapped images: `0/pool` and `0/name` identify `/dev/rbd0`.
const MAPPED_IMAGES: &str = "/sys/bus/rbd/devices";
/// The RADOS object by which an operator allows new images in a pool.
const ALLOW_CREATE: &str = "icefield.allow-create";
/// The extended attribute of a record with the Ceph client and the workload: `client.4123 prod/db`.
const HOLDER: &str = "holder";
/// Blocklists for a year. After Ceph's default of an hour, a node that returns could still flush its stale page cache.
const BLOCKLIST: [&str; 2] = ["--rbd-blocklist-on-break-lock=true", "--rbd-blocklist-expire-seconds=31536000"];

/// An error while preparing an RBD image.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RbdError {
    #[error(transparent)]
    Tool(#[from] StorageToolError),
    #[error("unexpected output of rbd: {0}")]
    Output(#[from] serde_json::Error),
    #[error("cannot identify the Ceph client of the mapping: {0}")]
    Client(#[source] io::Error),
    #[error("the image does not exist; give rbd() a size to have it created")]
    NotFound,
    #[error("the image was in use and is gone; restore it, or start empty: `rados -p {pool} rm {record}`")]
    Vanished { pool: String, record: String },
    #[error("the image does not exist; restore it, or allow new images: `rados -p {pool} create {ALLOW_CREATE}`")]
    CreationNotAllowed { pool: String },
    #[error("the image is locked by {address}, which is not a previous replica of this service; unmap it there")]
    InUse { address: String },
    #[error("the node's lease expired, so the image may belong to another node")]
    LeaseExpired,
}

#[derive(Deserialize)]
struct RbdInfo {
    size: u64,
}

#[derive(Deserialize)]
struct RbdLock {
    id: String,
    locker: String,
    address: String,
}

#[derive(Deserialize)]
struct RbdStatus {
    watchers: Vec<RbdWatcher>,
}

#[derive(Deserialize)]
struct RbdWatcher {
    client: u64,
}

/// A declared image. The caller serializes the node's operations on it, because the kernel reuses device numbers.
#[derive(Clone, Copy)]
pub(super) struct RbdImage<'a> {
    tools: &'a StorageTools,
    pool: &'a str,
    name: &'a str,
    is_xfs: bool,
    size: Option<Bytes>,
}

impl<'a> RbdImage<'a> {
    /// Returns `None` for other kinds of volumes.
    pub(super) fn of(tools: &'a StorageTools, source: &'a VolumeSource) -> Option<Self> {
        let VolumeSource::Rbd { pool, image, filesystem, size } = source else { return None };
        Some(Self { tools, pool, name: image, is_xfs: filesystem == "xfs", size: *size })
    }

    /// Creates the image or takes it from its previous holder, maps it, and returns the device. It may be mapped after an error, too.
    pub(super) async fn attach(&self, claim: &VolumeClaim) -> Result<String, RbdError> {
        if let Some(info) = self.info().await? {
            self.fence(claim).await?;
            if let Some(size) = self.size.filter(|size| size.get() > info.size) {
                self.rbd(&["resize", "--no-progress", "--size", &size_argument(size)]).await?;
            }
        } else {
            self.create(claim).await?;
        }
        check_lease(claim)?;
        let device = self.map().await?;
        let mapping = Path::new(MAPPED_IMAGES).join(device.trim_start_matches("/dev/rbd"));
        let client = fs::read_to_string(mapping.join("client_id")).map_err(RbdError::Client)?;
        let holder = format!("{} {}", client.trim().replace("client", "client."), claim.workload);
        self.rados(&["setxattr", &self.record(), HOLDER, &holder]).await?;
        check_lease(claim)?;
        Ok(device)
    }

    /// Grows the mounted file system to fill an image with a declared size. This also completes an interrupted resize.
    pub(super) async fn grow_filesystem(&self, device: &str, mount_point: &str) -> Result<(), StorageToolError> {
        match self.size {
            None => Ok(()),
            Some(_) if self.is_xfs => self.tools.run("xfs_growfs", &[mount_point]).await.map(drop),
            Some(_) => self.tools.run("resize2fs", &[device]).await.map(drop),
        }
    }

    /// Removes the image's mappings on this node. Fails if one is still mounted.
    pub(super) async fn unmap(&self) -> Result<(), StorageToolError> {
        let has = |file: PathBuf, value: &str| fs::read_to_string(file).is_ok_and(|text| text.trim() == value);
        let identity = [("pool", self.pool), ("pool_ns", ""), ("name", self.name), ("current_snap", "-")];
        for mapping in fs::read_dir(MAPPED_IMAGES).into_iter().flatten().flatten() {
            if identity.iter().all(|(file, value)| has(mapping.path().join(file), value)) {
                let device = format!("/dev/rbd{}", mapping.file_name().display());
                self.tools.run("rbd", &["unmap", &device]).await?;
            }
        }
        Ok(())
    }

    async fn map(&self) -> Result<String, StorageToolError> {
        self.rbd(&["map", "--exclusive", "--options", "noshare"]).await
    }

    /// Blocklists the previous holder, and breaks its lock.
    async fn fence(&self, claim: &VolumeClaim) -> Result<(), RbdError> {
        for lock in self.query::<Vec<RbdLock>>(&["lock", "list"]).await? {
            // The lease says nothing about other workloads, other clusters or an operator's own mapping.
            let is_predecessor = self.last_holder().await? == Some(format!("{} {}", lock.locker, claim.workload));
            if !is_predecessor && self.is_watched_by(&lock.locker).await? {
                return Err(RbdError::InUse { address: lock.address });
            }
            // The lease has lasted until after the lock was read, so that lock is no successor's. The command names its client, and is
            // therefore harmless however late it runs.
            check_lease(claim)?;
            let image = self.spec();
            tracing::warn!(%image, client = %lock.address, "blocklisting the previous holder");
            let arguments = ["lock", "remove", BLOCKLIST[0], BLOCKLIST[1], &image, &lock.id, &lock.locker];
            self.tools.run("rbd", &arguments).await?;
        }
        Ok(())
    }

    async fn is_watched_by(&self, client: &str) -> Result<bool, RbdError> {
        let status: RbdStatus = self.query(&["status"]).await?;
        Ok(status.watchers.iter().any(|watcher| format!("client.{}", watcher.client) == client))
    }

    async fn create(&self, claim: &VolumeClaim) -> Result<(), RbdError> {
        if self.last_holder().await?.is_some() {
            return Err(RbdError::Vanished { pool: self.pool.into(), record: self.record() });
        }
        let size = self.size.ok_or(RbdError::NotFound)?;
        if unless_absent(self.rados(&["stat", ALLOW_CREATE]).await, "error stat-ing")?.is_none() {
            return Err(RbdError::CreationNotAllowed { pool: self.pool.into() });
        }
        // No other node uses this name, so a leftover is from an interrupted attempt of this one.
        let name = format!("{}{}{}", self.name, VolumeSource::RBD_DRAFT_INFIX, claim.node);
        let draft = RbdImage { name: &name, ..*self };
        if draft.info().await?.is_some() {
            draft.unmap().await?;
            draft.rbd(&["remove", "--no-progress"]).await?;
        }
        tracing::info!(image = %self.spec(), %size, "creating an RBD image");
        draft.rbd(&["create", "--size", &size_argument(size)]).await?;
        let device = draft.map().await?;
        // Discarding a new image would only take time.
        let formatted = if self.is_xfs {
            self.tools.run("mkfs.xfs", &["-q", "-K", &device]).await
        } else {
            self.tools.run("mkfs.ext4", &["-q", "-m", "0", "-E", "nodiscard,lazy_journal_init", &device]).await
        };
        formatted.and(draft.unmap().await)?;
        // This fails if the name exists by now.
        self.rbd(&["rename", &draft.spec()]).await?;
        Ok(())
    }

    async fn info(&self) -> Result<Option<RbdInfo>, RbdError> {
        let json = unless_absent(self.rbd(&["info", "--format=json"]).await, "error opening image")?;
        Ok(json.as_deref().map(serde_json::from_str).transpose()?)
    }

    async fn last_holder(&self) -> Result<Option<String>, StorageToolError> {
        unless_absent(self.rados(&["getxattr", &self.record(), HOLDER]).await, "error getting xattr")
    }

    /// Returns the name of the RADOS object with the image's record.
    fn record(&self) -> String {
        format!("icefield.image.{}", self.name)
    }

    fn spec(&self) -> String {
        format!("{}/{}", self.pool, self.name)
    }

    async fn query<T: DeserializeOwned>(&self, command: &[&str]) -> Result<T, RbdError> {
        Ok(serde_json::from_str(&self.rbd(&[command, &["--format=json"]].concat()).await?)?)
    }

    /// Runs `rbd` with the image as its last argument.
    async fn rbd(&self, arguments: &[&str]) -> Result<String, StorageToolError> {
        self.tools.run("rbd", &[arguments, &[self.spec().as_str()]].concat()).await
    }

    async fn rados(&self, arguments: &[&str]) -> Result<String, StorageToolError> {
        self.tools.run("rados", &[&["--pool", self.pool], arguments].concat()).await
    }
}

fn check_lease(claim: &VolumeClaim) -> Result<(), RbdError> {
    if claim.lease.is_expired() { Err(RbdError::LeaseExpired) } else { Ok(()) }
}

/// Formats a size in whole mebibytes, since a block device cannot end within a sector.
fn size_argument(size: Bytes) -> String {
    format!("{}M", size.get().div_ceil(1 << 20))
}

/// Turns `ENOENT` from the step that logs `step` into `None`. The exit status would not do: a missing pool or keyring has the same.
fn unless_absent(result: Result<String, StorageToolError>, step: &str) -> Result<Option<String>, StorageToolError> {
    let is_absent = |line: &str| line.contains(step) && line.contains(": (2) ");
    match result {
        Err(StorageToolError::Failed { message, .. }) if message.lines().any(is_absent) => Ok(None),
        other => other.map(Some),
    }
}

/// The steps that need no kernel driver. `tests/platforms/vms/storage.rs` has the others.
#[cfg(test)]
mod platforms {
    use std::process::Stdio;
    use std::time::Duration;

    use icefield_lab::{Ceph, Hosts};
    use icefield_runtime::time::Uptime;

    use super::super::LeaseTerm;
    use super::*;

    fn claim(workload: &str, until: u64) -> VolumeClaim {
        let mut lease = LeaseTerm::default();
        lease.extend(Uptime::from_millis(until));
        VolumeClaim { workload: workload.into(), node: "n1".parse().unwrap(), lease }
    }

    #[tokio::test]
    async fn only_the_rightful_holder_fences_and_lost_images_stay_lost() {
        let hosts = Hosts::new(1).unwrap();
        Hosts::enter(&hosts.namespace(1)).unwrap();
        let ceph = Ceph::start(Hosts::address(1));
        let mut tools = StorageTools::new("/usr/bin");
        tools.environment = ceph.client_environment();
        let image =
            RbdImage { tools: &tools, pool: "data", name: "db", is_xfs: false, size: Some(Bytes::new(1 << 26)) };
        let rightful = claim("prod/db", u64::MAX);

        assert!(matches!(image.attach(&rightful).await, Err(RbdError::CreationNotAllowed { .. })));
        ceph.shell("rados -p data create icefield.allow-create");
        assert!(matches!(RbdImage { size: None, ..image }.attach(&rightful).await, Err(RbdError::NotFound)));
        assert!(matches!(RbdImage { pool: "typo", ..image }.attach(&rightful).await, Err(RbdError::Tool(_))));

        ceph.shell("rbd create --size 4M data/db");
        let mut writer = tokio::process::Command::new("rbd");
        writer.args("bench --io-type write --io-threads 1 --io-total 1T data/db".split(' ')).stdout(Stdio::null());
        let mut writer = writer.envs(ceph.client_environment()).kill_on_drop(true).spawn().unwrap();
        let lock = loop {
            if let Some(lock) = image.query::<Vec<RbdLock>>(&["lock", "list"]).await.unwrap().pop() {
                break lock;
            }
            assert_eq!(writer.try_wait().unwrap(), None);
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        assert!(matches!(image.attach(&rightful).await, Err(RbdError::InUse { .. })));
        ceph.shell(&format!("rados -p data setxattr icefield.image.db holder '{} prod/db'", lock.locker));
        assert!(matches!(image.attach(&claim("staging/db", u64::MAX)).await, Err(RbdError::InUse { .. })));
        assert!(matches!(image.attach(&claim("prod/db", 0)).await, Err(RbdError::LeaseExpired)));
        assert_eq!((ceph.shell("ceph osd blocklist ls").as_str(), writer.try_wait().unwrap()), ("", None));

        image.fence(&rightful).await.unwrap();
        assert!(!writer.wait().await.unwrap().success());
        let entry = ceph.shell("ceph osd blocklist ls");
        let until: jiff::Timestamp = entry.strip_prefix(&lock.address).unwrap().trim().parse().unwrap();
        assert!(until > jiff::Timestamp::now() + jiff::SignedDuration::from_hours(300 * 24), "{entry}");

        ceph.shell("rbd remove data/db");
        assert!(matches!(image.attach(&rightful).await, Err(RbdError::Vanished { .. })));
        assert_eq!(ceph.shell("rbd list data"), "");
    }
}
