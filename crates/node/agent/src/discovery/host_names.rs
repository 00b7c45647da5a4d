use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use icefield_plan::Endpoint;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Periodically resolves the host names of nodes in the background, so that DNS queries never wait for it.
#[derive(Debug, Default)]
pub(super) struct HostNames {
    names: BTreeMap<String, HostName>,
    lookups: JoinSet<(String, io::Result<Vec<IpAddr>>)>,
}

/// The state of one host name.
#[derive(Debug)]
struct HostName {
    /// The number of endpoints that refer to this name.
    ref_count: usize,
    /// The time of its next lookup; `None` while one is running.
    due: Option<Instant>,
    /// True if its last lookup failed.
    last_lookup_failed: bool,
}

impl HostNames {
    /// The TTL of resolved addresses.
    const TTL: Duration = Duration::from_secs(10);
    /// The retry delay after a failed lookup.
    const RETRY_DELAY: Duration = Duration::from_secs(1);
    /// The maximum number of simultaneous lookups: the system's resolver takes a thread for each.
    const MAX_CONCURRENT_LOOKUPS: usize = 8;

    /// Replaces the endpoints `before` of a service by `after`. Returns the names that no endpoint has any more.
    pub(super) fn replace(&mut self, before: &[Endpoint], after: &[Endpoint]) -> Vec<String> {
        for name in names(after) {
            let due = || HostName { ref_count: 0, due: Some(Instant::now()), last_lookup_failed: false };
            self.names.entry(name.to_owned()).or_insert_with(due).ref_count += 1;
        }
        let mut gone = Vec::new();
        for name in names(before) {
            let Some(host) = self.names.get_mut(name) else { continue };
            host.ref_count -= 1;
            if host.ref_count == 0 {
                self.names.remove(name);
                gone.push(name.to_owned());
            }
        }
        gone
    }

    /// Waits for the next completed lookup, and returns the name with its addresses. It is cancel-safe.
    pub(super) async fn next(&mut self) -> (String, Vec<IpAddr>) {
        loop {
            let next = self.start_lookups();
            let due = async {
                match next {
                    Some(due) => sleep_until(due).await,
                    None => pending().await,
                }
            };
            let looked_up = tokio::select! {
                Some(looked_up) = self.lookups.join_next() => looked_up,
                () = due => continue,
            };
            // A lookup is only aborted when the runtime shuts down.
            let Ok((name, found)) = looked_up else { continue };
            if let Some(addresses) = self.record(&name, found) {
                return (name, addresses);
            }
        }
    }

    /// Starts lookups that are due, up to the limit. Returns the time of the next one.
    fn start_lookups(&mut self) -> Option<Instant> {
        let now = Instant::now();
        for (name, host) in &mut self.names {
            if self.lookups.len() >= Self::MAX_CONCURRENT_LOOKUPS {
                // The caller waits for the end of a running lookup.
                return None;
            }
            if host.due.is_some_and(|due| due <= now) {
                host.due = None;
                let name = name.clone();
                self.lookups.spawn(async move {
                    let found = tokio::net::lookup_host((name.as_str(), 0)).await;
                    let found = found.map(|found| found.map(|address| address.ip()).collect());
                    (name, found)
                });
            }
        }
        self.names.values().filter_map(|host| host.due).min()
    }

    /// Records the result of a lookup and returns the new addresses. After a failure it returns `None`, and the old addresses stay
    /// in use.
    fn record(&mut self, name: &str, found: io::Result<Vec<IpAddr>>) -> Option<Vec<IpAddr>> {
        let host = self.names.get_mut(name)?;
        let found = found.and_then(|addresses| match addresses.is_empty() {
            true => Err(io::Error::other("no addresses found")),
            false => Ok(addresses),
        });
        host.due = Some(Instant::now() + if found.is_ok() { Self::TTL } else { Self::RETRY_DELAY });
        let failed = std::mem::replace(&mut host.last_lookup_failed, found.is_err());
        match found {
            Ok(mut addresses) => {
                addresses.sort_unstable();
                addresses.dedup();
                Some(addresses)
            }
            Err(error) => {
                if !failed {
                    tracing::warn!(name, %error, "cannot resolve a node's host name");
                }
                None
            }
        }
    }
}

/// Returns the addresses that are host names, one for each endpoint that has one.
fn names(endpoints: &[Endpoint]) -> impl Iterator<Item = &str> {
    endpoints.iter().map(|endpoint| endpoint.address.as_str()).filter(|address| address.parse::<IpAddr>().is_err())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use icefield_spec::{Name, ReplicaIndex};

    use super::*;

    fn endpoint(address: &str) -> Endpoint {
        Endpoint {
            index: ReplicaIndex::new(0),
            node: Name::new("n1").unwrap(),
            address: address.into(),
            ports: BTreeMap::new(),
            protocols: BTreeMap::new(),
            zone: None,
            weight: None,
        }
    }

    #[tokio::test]
    async fn a_name_is_resolved_while_an_endpoint_uses_it() {
        let mut names = HostNames::default();
        let named = [endpoint("localhost"), endpoint("10.0.0.1"), endpoint("localhost")];
        assert!(names.replace(&[], &named).is_empty());
        let (name, addresses) = names.next().await;
        assert_eq!(name, "localhost");
        assert!(!addresses.is_empty() && addresses.iter().all(IpAddr::is_loopback), "{addresses:?}");
        assert!(names.names["localhost"].due.unwrap() > Instant::now(), "not again at once");
        assert!(names.replace(&named, &named[..1]).is_empty());
        assert_eq!(names.replace(&named[..1], &[]), ["localhost"]);
    }

    #[tokio::test]
    async fn earlier_addresses_stay_in_use_when_a_lookup_fails() {
        let mut names = HostNames::default();
        names.replace(&[], &[endpoint("here")]);
        assert_eq!(names.record("here", Ok(vec![[10, 0, 0, 9].into()])), Some(vec![[10, 0, 0, 9].into()]));
        assert_eq!(names.record("here", Ok(Vec::new())), None);
        assert!(names.names["here"].last_lookup_failed);
        assert_eq!(names.record("elsewhere", Ok(vec![[10, 0, 0, 9].into()])), None, "nothing has it any more");
    }
}
