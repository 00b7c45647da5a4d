//! The packages that the servers must keep.

use std::collections::BTreeSet;

use icefield_spec::{ServiceName, Spec, StorePath, Unit};

use crate::state::State;

impl State {
    /// Returns the packages that a node may need: those of the applied spec, of kept specs, and of the revisions that services and
    /// jobs can roll back to. The objects of repositories and the manifests of closures are packages, too.
    pub fn packages(&self) -> BTreeSet<&StorePath> {
        let packs = self.repositories.values().flat_map(|repository| &repository.packs).map(|pack| &pack.path);
        self.used_packages()
            .map(|(_, path)| path)
            .chain(packs)
            .chain(self.closures.values().map(|closure| &closure.manifest))
            .collect()
    }

    /// Returns the packages and closure manifests of kept revisions that the applied spec does not use.
    pub fn rollback_packages(&self) -> BTreeSet<&StorePath> {
        let applied = self.spec.as_deref().into_iter().flat_map(Spec::units);
        let current: BTreeSet<&StorePath> = applied.flat_map(|(_, unit)| unit.run.paths()).collect();
        self.kept_units()
            .flat_map(|(_, unit)| unit.run.paths())
            .filter(|path| !current.contains(path))
            .map(|path| self.closures.get(path).map_or(path, |closure| &closure.manifest))
            .filter(|path| path.is_package())
            .collect()
    }

    /// Returns the packages of current and kept revisions, each with the service or job that uses it. Some occur several times.
    pub fn used_packages(&self) -> impl Iterator<Item = (&ServiceName, &StorePath)> {
        self.kept_units().flat_map(|(name, unit)| unit.run.stored_packages().map(move |path| (name, path)))
    }

    /// Returns the units of current and kept revisions, each with its service or job.
    pub fn kept_units(&self) -> impl Iterator<Item = (&ServiceName, &Unit)> {
        let specs = self.spec.as_deref().into_iter().chain(self.retained_specs.specs()).chain(self.releases.specs());
        let services = self.services.iter().map(|(name, record)| (name, &record.units));
        let jobs = self.jobs.iter().map(|(name, record)| (name, &record.units));
        let past =
            services.chain(jobs).flat_map(|(name, units)| units.values().map(move |planned| (name, &*planned.unit)));
        specs.flat_map(Spec::units).chain(past)
    }
}

#[cfg(test)]
mod tests {
    use icefield_spec::{Package, Run};

    use super::*;
    use crate::state::sample::{Sample, spec};

    #[test]
    fn packages_are_retained_while_a_rollback_may_need_them() {
        let path = |letter: &str| -> StorePath {
            let hash = letter.repeat(32);
            let rest = letter.repeat(20);
            format!("{}/{hash}-{rest}", StorePath::PACKAGE_STORE_DIR).parse().unwrap()
        };
        let with = |letter: &str| {
            let mut spec = spec(&["n1"], &[("web", "a", 1)]);
            let package = Package::Stored { path: path(letter) };
            spec.services.values_mut().next().unwrap().unit.run = Run::Package { package, command: vec!["a".into()] };
            spec
        };
        let mut sample = Sample::with(&["n1"], &with("a"));
        sample.apply(&with("b"));
        assert_eq!(sample.state.packages(), BTreeSet::from([&path("a"), &path("b")]));
        assert_eq!(sample.state.rollback_packages(), BTreeSet::from([&path("a")]));
        assert_eq!(with("c").packages(), BTreeSet::from([&path("c")]));
        for number in 0..25 {
            sample.apply(&spec(&["n1"], &[("web", &number.to_string(), 1)]));
        }
        assert!(sample.state.packages().is_empty(), "{:?}", sample.state.packages());
    }
}
