use std::collections::BTreeMap;

use super::Check;
use super::totals::volumes;
use crate::{Amount, Bytes, Name, NamedVolume, Run, Service, StandbyPolicy, Store, Unit, Volume, VolumeSource};

/// The smallest size of a volume. Below it, the unit was probably omitted.
const MIN_SIZE: Bytes = Bytes::new(4096);

impl Check<'_> {
    /// Checks the sources and sizes of volumes. Directories of nodes count towards the nodes' `disk`, if they declare that resource.
    pub(super) fn volumes(&mut self, path: &str, unit: &Unit) {
        for (name, volume) in &unit.volumes {
            let at = format!("{path}.volumes.{name}");
            self.source(&at, volume);
            let Some(size) = volume.size else { continue };
            if !volume.source.is_host() {
                continue;
            }
            if size == Bytes::default() {
                self.report(at, "a volume's size must be greater than 0");
            } else if size < MIN_SIZE {
                let number = size.get();
                let message = format!("a volume of {number} bytes is too small");
                self.report(at, message).help = Some(format!("did you mean \"{number}GiB\"?"));
            } else if let Some(disk) = self.declared.resources.get("disk").copied() {
                self.is_same_kind(&at, Amount::Bytes(size), disk);
            }
        }
        let disk = unit.resources.get("disk").map_or(0, |amount| u128::from(amount.get()));
        if !unit.volumes.is_empty() && volumes(unit) + disk > u128::from(Amount::MAX) {
            self.report(
                format!("{path}.volumes"),
                format!("all volumes together are too large; at most {} of disk", Bytes::MAX),
            );
        }
    }

    fn source(&mut self, at: &str, volume: &Volume) {
        if volume.size.is_some() && !volume.source.is_host() {
            self.report(at, "a network volume uses no local disk, so it cannot have a size");
        }
        if volume.shared.is_some() && !volume.source.is_host() {
            self.report(at, "only a local volume can be shared by name");
        }
        let plain = |text: &str| !text.is_empty() && !text.contains(|c: char| c.is_control() || c.is_whitespace());
        let part = |text: &str| plain(text) && !text.starts_with('-') && !text.contains(['/', '@', ',']);
        match &volume.source {
            VolumeSource::Host => {}
            VolumeSource::Nfs { server, path, options, .. } => {
                if !part(server) {
                    self.report(at, format!("invalid NFS server {server:?}"));
                }
                if !plain(path) || !path.starts_with('/') {
                    self.report(at, format!("{path:?} is not a valid absolute path")).help =
                        Some("use the export path, like \"/export/db\"".into());
                }
                if !options.is_empty() && (!plain(options) || options.starts_with('-')) {
                    self.report(at, format!("invalid mount options {options:?}")).help =
                        Some("write them with commas and no spaces, like \"vers=4.2,hard\"".into());
                }
            }
            VolumeSource::Rbd { pool, image, filesystem, size } => {
                if image.contains(VolumeSource::RBD_DRAFT_INFIX) {
                    self.report(at, format!("image names with {:?} are reserved", VolumeSource::RBD_DRAFT_INFIX));
                }
                if let Some(size) = size {
                    self.new_rbd_image(at, filesystem, *size);
                }
                for (what, text) in [("a pool", pool), ("an image", image), ("a file system", filesystem)] {
                    if !part(text) {
                        self.report(at, format!("{text:?} is not a valid name for {what}"));
                    }
                }
            }
        }
    }

    fn new_rbd_image(&mut self, at: &str, filesystem: &str, size: Bytes) {
        let min_size = match filesystem {
            "ext4" => Bytes::new(16 << 20),
            "xfs" => Bytes::new(300 << 20),
            _ => {
                self.report(at, format!("cannot create an image with the file system {filesystem:?}")).help =
                    Some("use \"ext4\" or \"xfs\", or remove size and create the image yourself".into());
                return;
            }
        };
        if size < min_size {
            self.report(at, format!("an image with {filesystem} needs a size of at least {min_size}"));
        }
    }

    /// Reports a volume that only one replica may use, in a service that can have several replicas.
    pub(super) fn exclusive_volumes(&mut self, path: &str, service: &Service) {
        let exclusive = service.unit.volumes.iter().find(|(_, volume)| volume.source.is_exclusive());
        let Some((name, _)) = exclusive else { return };
        if !service.daemon && service.replicas <= 1 {
            return;
        }
        let message = format!("volume {:?} can only be mounted by one replica", name.as_str());
        self.report(format!("{path}.volumes.{name}"), message).help =
            Some("set replicas = 1, or use nfs() with shared = True".into());
    }

    /// Checks the declaration of a store, and that the service has one of its replica counts.
    pub(super) fn store(&mut self, path: &str, service: &Service) {
        let Some(store) = &service.unit.store else { return };
        let at = format!("{path}.store");
        let length: usize = store.immutable.iter().map(|(name, value)| name.len() + value.len()).sum();
        if service.daemon || service.unit.own_volumes().next().is_none() {
            self.report(at, "a store needs a replica count, and a volume() that is not shared");
        } else if store.replicas.is_empty()
            || !store.replicas.iter().all(|count| (1..=Store::MAX_REPLICAS).contains(count))
        {
            self.report(at, format!("a store needs replica counts from 1 to {}", Store::MAX_REPLICAS));
        } else if length > Store::MAX_IMMUTABLE_LEN {
            self.report(
                at,
                format!("the immutable settings have {length} bytes; the limit is {}", Store::MAX_IMMUTABLE_LEN),
            );
        } else if !store.allows(service.replicas) {
            let message = format!("this store runs with {}, not with {}", store.describe_replicas(), service.replicas);
            self.report(format!("{path}.replicas"), message).help =
                Some("if its program supports that count, change `replicas` in the file".into());
        }
    }

    /// Reports a standby that could never take over.
    pub(super) fn standby(&mut self, path: &str, service: &Service) {
        let Some(policy) = service.standby else { return };
        let unit = &service.unit;
        let least = self.spec.failure_detection_time() + StandbyPolicy::MIN_AGE;
        let (message, help) = if service.daemon {
            ("the replicas of a daemon never move, so it cannot have a standby".into(), "remove standby")
        } else if unit.store.as_ref().is_some_and(Store::is_replicated) {
            ("the replicas of this store copy the data themselves".into(), "remove standby")
        // The volumes of an image, and those of binds, are added when the file is applied.
        } else if !unit.is_pinned() && !matches!(unit.run, Run::Container(_)) {
            ("a standby copies local volumes, and this service has none".into(), "add a volume(), or remove standby")
        } else if !unit.singleton {
            ("a service with a standby must be a singleton".into(), "set singleton")
        } else if policy.max_lag() < least {
            let message = format!("max_loss must be at least {least}, which includes the time to detect a failure");
            (message, "raise it, or use standby = True to decide each failover yourself")
        } else {
            return;
        };
        self.report(format!("{path}.standby"), message).help = Some(help.into());
    }

    /// Reports duplicate volume names within a namespace, and names on non-local volumes.
    pub(super) fn named_volumes(&mut self) {
        let mut owners: BTreeMap<(Option<&Name>, &Name), String> = BTreeMap::new();
        for (service, declared) in &self.spec.services {
            let Some(NamedVolume { volume, name }) = &declared.named_volume else { continue };
            let path = format!("services.{service}.volumes.{volume}");
            if !declared.unit.volumes.get(volume).is_some_and(|volume| volume.source.is_host()) {
                let message = format!("local volume {:?} not found, so it cannot be named {name}", volume.as_str());
                self.report(path, message).help = Some("only a volume() can be named".into());
                continue;
            }
            if declared.unit.volumes[volume].shared.is_some() {
                self.report(path, "a shared volume already has a name").help = Some("remove name".into());
                continue;
            }
            let Some(other) = owners.get(&(declared.namespace.as_ref(), name)) else {
                owners.insert((declared.namespace.as_ref(), name), path);
                continue;
            };
            let other = other.clone();
            let message = format!("two services claim the named volume {:?}", name.as_str());
            let problem = self.report(path, message);
            problem.help =
                Some("change or remove one of the names; when renaming a service, remove the old one".into());
            problem.other = Some(other);
        }
    }

    /// Reports services and jobs that cannot use the shared local volumes that they name.
    pub(super) fn shared_local_volumes(&mut self) {
        let spec = self.spec;
        let mut first_users = BTreeMap::new();
        for (name, unit) in spec.units() {
            let service = spec.services.get(name);
            for (key, volume) in &unit.volumes {
                let Some(shared) = &volume.shared else { continue };
                let field = if service.is_some() { "services" } else { "jobs" };
                let at = format!("{field}.{name}.volumes.{key}");
                if service.is_some_and(|service| service.daemon) {
                    self.report(&at, "a daemon runs on every node, but a shared volume is on one").help =
                        Some("use a volume() that is not shared, nfs(), or a bind() that no service writes to".into());
                }
                let (first, user) = *first_users.entry((name.namespace(), shared)).or_insert((name, &unit.user));
                if *user != unit.user {
                    let message = format!("{first} shares the volume {shared:?}, but runs as another host user");
                    self.report(&at, message).help =
                        Some("give both the same user, or none; the user of container() may differ".into());
                }
            }
        }
    }

    /// Reports network volumes that several services or jobs declare, although only one of them may use them.
    pub(super) fn shared_volumes(&mut self) {
        let spec = self.spec;
        // The first user of each device, and whether nobody else may use it.
        let mut users: BTreeMap<String, (String, bool)> = BTreeMap::new();
        let services = spec.services.iter().map(|(name, service)| ("services", name, &service.unit));
        let jobs = spec.jobs.iter().map(|(name, job)| ("jobs", name, &job.unit));
        for (field, user, unit) in services.chain(jobs) {
            for (name, volume) in unit.volumes.iter().filter(|(_, volume)| !volume.source.is_host()) {
                let device = volume.source.device();
                let is_exclusive = volume.source.is_exclusive();
                let Some((other, is_taken)) = users.get(&device) else {
                    users.insert(device, (format!("{:?}", user.as_str()), is_exclusive));
                    continue;
                };
                if is_exclusive || *is_taken {
                    let message = format!("{other} already uses the exclusive volume {device:?}");
                    self.report(format!("{field}.{user}.volumes.{name}"), message);
                }
            }
        }
    }
}
