use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Bytes, Millis, Name, Timestamp};

/// The times after which an unreferenced package, and an unfinished upload, are gone from the disk.
const UNUSED_LIFETIME: Millis = Millis::new(2 * 3_600_000);
const UNFINISHED_LIFETIME: Millis = Millis::new(25 * 3_600_000);

/// The minimum charge for an upload, in bytes. It bounds their number.
const MIN_CHARGE: u64 = 256 << 10;

/// The recent uploads of tenants, by the namespaces of their tokens and the package's name.
///
/// They count towards a tenant's quota, and show that it has a package and not only its hash. They are not replicated: after a change
/// of leader, a client must send again what it has not applied yet.
#[derive(Debug, Default)]
pub(crate) struct Uploads(BTreeMap<BTreeSet<Name>, BTreeMap<String, Upload>>);

#[derive(Debug, Default)]
struct Upload {
    charge: u64,
    is_complete: bool,
    expires: Timestamp,
}

/// The error for an upload that does not fit into its tenant's quota.
#[derive(Debug, thiserror::Error)]
#[error(
    "your packages and images would take {} MiB, and your quota is {quota}; unused ones are deleted after a while, and an operator can \
     raise namespace(packages = …)", needed.div_ceil(1 << 20)
)]
pub(crate) struct OverQuota {
    needed: u64,
    quota: Bytes,
}

impl Uploads {
    /// Charges a tenant for a package of `size` bytes. `used` has the sizes of those that its specs use, by name.
    pub(crate) fn charge(
        &mut self,
        tenant: &BTreeSet<Name>,
        (package, size): (&str, u64),
        used: &BTreeMap<&str, u64>,
        quota: Bytes,
        now: Timestamp,
    ) -> Result<(), OverQuota> {
        self.0.values_mut().for_each(|uploads| uploads.retain(|_, upload| upload.expires > now));
        let own = self.0.entry(tenant.clone()).or_default();
        let charge = size.max(own.get(package).map_or(MIN_CHARGE, |upload| upload.charge));
        let others = own.iter().filter(|(name, _)| *name != package && !used.contains_key(name.as_str()));
        let needed =
            others.map(|(_, upload)| upload.charge).chain(used.values().copied()).fold(charge, u64::saturating_add);
        if needed > quota.get() {
            return Err(OverQuota { needed, quota });
        }
        let upload = own.entry(package.to_owned()).or_default();
        upload.charge = charge;
        upload.expires = now + UNFINISHED_LIFETIME;
        Ok(())
    }

    /// Records that a tenant has sent all of a package that it was charged for.
    pub(crate) fn complete(&mut self, tenant: &BTreeSet<Name>, package: &str, now: Timestamp) {
        if let Some(upload) = self.0.get_mut(tenant).and_then(|own| own.get_mut(package)) {
            upload.is_complete = true;
            upload.expires = now + UNUSED_LIFETIME;
        }
    }

    /// True if a tenant has sent all of a package.
    pub(crate) fn is_complete(&self, tenant: &BTreeSet<Name>, package: &str) -> bool {
        self.0.get(tenant).and_then(|own| own.get(package)).is_some_and(|upload| upload.is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_counts_once_and_an_unused_one_only_until_it_is_deleted() {
        const MIB: u64 = 1 << 20;
        let shop = BTreeSet::from([Name::new("shop").unwrap()]);
        let quota = Bytes::new(3 * MIB);
        let start = Timestamp::EPOCH;
        let mut uploads = Uploads::default();
        uploads.charge(&shop, ("a", MIB), &BTreeMap::new(), quota, start).unwrap();
        let used = BTreeMap::from([("a", MIB)]);
        uploads.charge(&shop, ("b", 2 * MIB), &used, quota, start).unwrap();
        // A smaller size in a later request frees nothing.
        uploads.charge(&shop, ("b", 1), &used, quota, start).unwrap();
        uploads.complete(&shop, "b", start);
        assert!(uploads.charge(&shop, ("c", 1), &used, quota, start).is_err());
        assert!(uploads.charge(&shop, ("c", 1), &used, quota, start + UNUSED_LIFETIME).is_ok());
    }
}
