use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use icefield_api::Endpoints;
use icefield_plan::{Endpoint, NodeConfig};
use icefield_runtime::data::record::{self, RecordError};
use icefield_runtime::data::{DataDir, access};
use icefield_spec::{Revision, ServiceName};

use crate::mesh::{MeshTargets, virtual_endpoints};

/// File-based service discovery: the endpoint files that replicas read.
#[derive(Debug)]
pub(crate) struct EndpointFiles {
    dirs: DataDir,
    /// The files, each with its service.
    files: BTreeMap<PathBuf, ServiceName>,
    /// The services in use, each with the revision of the endpoints in its files. `None` until a server has sent them.
    revisions: BTreeMap<ServiceName, Option<Revision>>,
    /// The virtual addresses that the files list for mesh services. The mesh proxy gets the real ones in separate files.
    mesh: Arc<MeshTargets>,
}

/// Returns the files with endpoints that replicas of `node_config` need, each with its service.
pub(crate) fn used_services(dirs: &DataDir, node_config: &NodeConfig) -> BTreeMap<PathBuf, ServiceName> {
    let mut files = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (id, replica) in &node_config.replicas {
        if !seen.insert((&id.service, replica.revision)) {
            continue;
        }
        for used in node_config.unit(id).into_iter().flat_map(|planned| planned.unit.peers()) {
            let service = replica.uses.get(&used).unwrap_or(used.literal()).clone();
            files.insert(dirs.endpoints_of(&id.service, &used), service);
        }
    }
    for (name, planned) in &node_config.gateways {
        for service in planned.gateway.services() {
            files.insert(dirs.endpoints_of(name, &service.clone().into()), service.clone());
        }
    }
    files
}

impl EndpointFiles {
    pub(crate) fn new(dirs: DataDir) -> Self {
        Self { dirs, files: BTreeMap::new(), revisions: BTreeMap::new(), mesh: Arc::default() }
    }

    /// Ensures that each of `files` exists, if only with an empty list, and deletes all others.
    pub(crate) fn sync_files(&mut self, files: BTreeMap<PathBuf, ServiceName>, mesh: Arc<MeshTargets>) {
        for (path, service) in &self.files {
            if !files.contains_key(path)
                && let Err(error) = record::delete(path)
            {
                tracing::warn!(%service, %error, "cannot delete an unused endpoints file");
            }
        }
        let before = std::mem::replace(&mut self.files, files);
        let mesh_before = std::mem::replace(&mut self.mesh, mesh);
        let mut revisions: BTreeMap<ServiceName, Option<Revision>> = BTreeMap::new();
        for (path, service) in &self.files {
            let revision = match before.get(path) {
                Some(known) if known == service && mesh_before.get(service) == self.mesh.get(service) => {
                    self.revisions.get(service).copied().flatten()
                }
                _ => self.load(path, service),
            };
            // If the files of a service differ, a server sends its endpoints again.
            let known = revisions.entry(service.clone()).or_insert(revision);
            *known = known.filter(|known| Some(*known) == revision);
        }
        self.revisions = revisions;
        let kept: BTreeSet<PathBuf> = self.mesh.keys().map(|service| self.dirs.mesh_endpoints_of(service)).collect();
        let real =
            std::fs::read_dir(self.dirs.mesh_endpoints()).into_iter().flatten().flatten().map(|file| file.path());
        // If this fails, the next node config deletes the file.
        real.filter(|path| !kept.contains(path)).for_each(|path| drop(record::delete(&path)));
    }

    /// Returns the revision of the endpoints that a previous agent wrote for `service`. If there are none, it creates the file.
    fn load(&self, path: &Path, service: &ServiceName) -> Option<Revision> {
        // A symlink points to a namespace's file, which describes a different service.
        let found = if path.is_symlink() { Ok(None) } else { record::read::<Vec<Endpoint>>(path) };
        let real = record::read_or_warn::<Vec<Endpoint>>(&self.dirs.mesh_endpoints_of(service));
        let concerns_mesh = real.is_some() || self.mesh.contains_key(service);
        let found = real.map_or(found, |real| Ok(Some(real)));
        let found = found.unwrap_or_else(|error| {
            tracing::warn!(%service, %error, "ignoring the cached endpoints; fetching them from a server");
            None
        });
        match found {
            Some(found) => (!concerns_mesh || self.write(path, service, &found)).then(|| Revision::of(&found)),
            None => {
                self.publish(path, service, &[]);
                None
            }
        }
    }

    /// Writes the endpoints that a server has sent.
    pub(crate) fn update(&mut self, received: BTreeMap<ServiceName, Endpoints>) {
        for (service, endpoints) in received {
            let mut files = self.files.iter().filter(|(_, known)| **known == service);
            if self.revisions.contains_key(&service)
                && files.all(|(path, service)| self.write(path, service, &endpoints.endpoints))
            {
                self.revisions.insert(service, Some(endpoints.revision));
            }
        }
    }

    /// Returns the revision of the known endpoints for each service.
    pub(crate) const fn revisions(&self) -> &BTreeMap<ServiceName, Option<Revision>> {
        &self.revisions
    }

    /// Returns true if the endpoints in the file at `path` came from a server.
    pub(crate) fn is_known(&self, path: &Path) -> bool {
        self.files.get(path).and_then(|service| self.revisions.get(service)).is_some_and(Option::is_some)
    }

    /// Writes an endpoints file. The mesh proxy's file comes first, so that it knows a replica before any caller does.
    fn write(&self, path: &Path, service: &ServiceName, endpoints: &[Endpoint]) -> bool {
        let Some(addresses) = self.mesh.get(service) else { return self.publish(path, service, endpoints) };
        self.publish(&self.dirs.mesh_endpoints_of(service), service, endpoints)
            && self.publish(path, service, &virtual_endpoints(addresses, endpoints))
    }

    fn publish(&self, path: &Path, service: &ServiceName, endpoints: &[Endpoint]) -> bool {
        let directories = [Some(self.dirs.endpoints()), path.parent().map(Path::to_owned)];
        let created =
            directories.into_iter().flatten().try_for_each(|directory| access::ensure_listable_by_services(&directory));
        let created = created.map_err(|source| RecordError::Unwritable { path: self.dirs.endpoints(), source });
        match created.and_then(|()| record::publish(path, &endpoints)) {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%service, %error, "cannot write the endpoints file");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Name, ReplicaIndex};

    use super::*;

    fn service(text: &str) -> ServiceName {
        text.parse().unwrap()
    }

    #[test]
    fn files_follow_what_servers_send() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let api = service("api");
        let path = dirs.endpoints_of(&service("web"), &api.clone().into());
        let text = || std::fs::read_to_string(&path);
        let used = || BTreeMap::from([(path.clone(), api.clone())]);

        let mut files = EndpointFiles::new(dirs.clone());
        files.sync_files(used(), Arc::default());
        assert_eq!((text().unwrap().as_str(), files.revisions()[&api]), ("[]\n", None));

        let node = Name::new("n1").unwrap();
        let http = Name::new("http").unwrap();
        let endpoint = Endpoint {
            index: ReplicaIndex::new(0),
            node,
            address: "10.0.0.1".into(),
            ports: BTreeMap::from([(http, 80)]),
            protocols: BTreeMap::new(),
            zone: None,
            weight: None,
        };
        let endpoints = Endpoints::new(vec![endpoint]);
        let revision = endpoints.revision;
        files.update(BTreeMap::from([(api.clone(), endpoints.clone()), (service("other"), Endpoints::new(vec![]))]));
        assert_eq!(files.revisions(), &BTreeMap::from([(api.clone(), Some(revision))]));
        assert!(text().unwrap().contains("\"address\": \"10.0.0.1\"") && files.is_known(&path));

        let mut next = EndpointFiles::new(dirs.clone());
        next.sync_files(used(), Arc::default());
        assert_eq!(next.revisions()[&api], Some(revision), "the next agent knows");

        // Another namespace calls the same service by its full name.
        let second = dirs.endpoints_of(&service("shop/web"), &api.clone().into());
        let mut both = used();
        both.insert(second.clone(), api.clone());
        next.sync_files(both, Arc::default());
        assert_eq!(next.revisions()[&api], None, "one of the files is still empty");
        next.update(BTreeMap::from([(api.clone(), endpoints)]));
        assert_eq!(std::fs::read_to_string(&second).unwrap(), text().unwrap());
        next.sync_files(BTreeMap::new(), Arc::default());
        assert!(text().is_err() && !second.exists(), "not used any more");
    }

    #[test]
    fn a_corrupt_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let dirs = DataDir::new(directory.path());
        let api = service("api");
        let path = dirs.endpoints_of(&api, &api.clone().into());
        std::fs::create_dir_all(dirs.endpoints()).unwrap();
        std::fs::write(&path, "junk").unwrap();
        let mut files = EndpointFiles::new(dirs);
        files.sync_files(BTreeMap::from([(path.clone(), api.clone())]), Arc::default());
        assert_eq!(files.revisions()[&api], None);
        assert_eq!(std::fs::read_to_string(path).unwrap(), "[]\n");
    }
}
