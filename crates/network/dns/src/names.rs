//! Names with any number of labels, such as aliases.

use std::collections::HashMap;
use std::sync::Arc;

use icefield_spec::ServiceName;

use crate::lookup::{Lookup, of_service};
use crate::service::Service;
use crate::table::ServiceRecords;

/// Records by name. The names are in lower case, without a trailing dot.
#[derive(Debug, Default)]
pub(crate) struct NameIndex(HashMap<String, Arc<Service>>);

impl NameIndex {
    /// Creates the index. A name that occurs with several services gets the records of all of them.
    pub(crate) fn new(entries: Vec<(String, Arc<Service>)>) -> Self {
        let mut by_name: HashMap<String, Vec<Arc<Service>>> = HashMap::new();
        for (name, service) in entries {
            let services = by_name.entry(name).or_default();
            if !services.iter().any(|known| Arc::ptr_eq(known, &service)) {
                services.push(service);
            }
        }
        Self(by_name.into_iter().map(|(name, services)| (name, Service::merge(&services))).collect())
    }

    /// Looks up a name, or a replica or port of it.
    ///
    /// Anything else below a name gives `None` rather than NXDOMAIN: a service called `app` must not hide `example.app`.
    pub(crate) fn lookup<'a>(&'a self, labels: &[&'a str]) -> Option<Lookup<'a>> {
        /// The labels of the longest prefix, `_http._tcp`.
        const MAX_PREFIX: usize = 2;
        for length in 0..=MAX_PREFIX.min(labels.len()) {
            if let Some(service) = self.0.get(&labels[length..].join(".")) {
                let found = of_service(service, &labels[..length]);
                if !matches!(found, Lookup::NxDomain) {
                    return Some(found);
                }
            }
        }
        // The host name `db-0` is valid wherever `db` is.
        let host_name = labels.first()?;
        let mut service_name = labels.to_vec();
        service_name[0] = host_name.rsplit_once('-')?.0;
        self.0.get(&service_name.join("."))?.replica(host_name).map(Lookup::Replica)
    }
}

/// Returns the name of a service without its namespace, and its aliases, as keys for a [`NameIndex`].
pub(crate) fn short_names(service: &ServiceName, records: &ServiceRecords) -> Vec<String> {
    let aliases = records.aliases.iter().map(|alias| alias.trim_end_matches('.').to_ascii_lowercase());
    aliases.chain([service.name().to_owned()]).collect()
}
