//! The last generations that a node has accepted, so that users can compare them and roll back to one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use icefield_plan::{Generation, GenerationNumber};
use icefield_runtime::data::record::{self, Durability, RecordError};
use icefield_spec::StorePath;

use crate::closures::planned_closures;

/// The number of generations to retain.
const MAX_GENERATIONS: usize = 20;

/// The retained generations on disk, and the closures that each of them needs.
#[derive(Debug)]
pub(super) struct GenerationHistory {
    directory: PathBuf,
    closures: BTreeMap<GenerationNumber, BTreeSet<StorePath>>,
}

impl GenerationHistory {
    /// Reads the generations in `directory`. One that cannot be read has no closures.
    pub(super) fn open(directory: PathBuf) -> Self {
        let closures = |number| find(&directory, number).ok()?.map(|past| (number, planned_closures(&past.config)));
        let closures = numbers(&directory).into_iter().filter_map(closures).collect();
        Self { directory, closures }
    }

    /// Saves `generation`, and deletes the oldest ones beyond the limit. An error is only logged: the generation that the node
    /// applies is also stored elsewhere.
    pub(super) fn save(&mut self, generation: &Generation) {
        let planned = planned_closures(&generation.config);
        // Only a closure's last generation counts, or services that wake often would push out the files of those that sleep.
        self.closures.retain(|_, past| {
            past.retain(|path| !planned.contains(path));
            !past.is_empty()
        });
        self.closures.insert(generation.number, planned);
        while self.closures.len() > MAX_GENERATIONS {
            self.closures.pop_first();
        }
        if let Err(error) = self.write(generation) {
            tracing::warn!(generation = %generation.number, "cannot save the generation to the history: {error}");
        }
    }

    /// Returns the closures of all kept generations. They stay in the store, so that rolling back to a generation needs no download.
    pub(super) fn closures(&self) -> impl Iterator<Item = &StorePath> {
        self.closures.values().flatten()
    }

    fn write(&self, generation: &Generation) -> Result<(), RecordError> {
        let directory = &self.directory;
        let failed = |source| RecordError::Unwritable { path: directory.clone(), source };
        fs::create_dir_all(directory).map_err(failed)?;
        record::write(&directory.join(format!("{}.json", generation.number)), generation, Durability::ThisBoot)?;
        for number in numbers(directory).iter().rev().skip(MAX_GENERATIONS) {
            record::delete(&directory.join(format!("{number}.json")))?;
        }
        Ok(())
    }
}

/// Reads generation `number` from `directory`; `None` if it is not there.
///
/// # Errors
/// It exists but cannot be read.
pub(crate) fn find(directory: &Path, number: GenerationNumber) -> Result<Option<Generation>, RecordError> {
    record::read(&directory.join(format!("{number}.json")))
}

/// Returns the numbers of the generations in `directory` in ascending order. Other files there are ignored.
pub(crate) fn numbers(directory: &Path) -> Vec<GenerationNumber> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok());
    let mut numbers: Vec<GenerationNumber> = numbers.collect();
    numbers.sort_unstable();
    numbers
}

#[cfg(test)]
mod tests {
    use icefield_plan::{NodeConfig, PlannedUnit};
    use icefield_spec::{Bytes, Cpu, NixSource, Run, Unit};

    use super::*;

    /// Returns a unit that runs from a closure called `name`.
    fn unit(name: &str) -> PlannedUnit {
        let path = format!("/nix/store/d8saylrbwdk1qrhr29965vdb9ahx5y0d-{name}").parse().unwrap();
        let closures = BTreeMap::from([("x86_64-linux".to_owned(), path)]);
        let run = Run::Nix { package: NixSource::Reference("web".into()), command: vec!["web".into()], closures };
        let unit = Unit::new(run, Cpu::from_millis(1), Bytes::new(1));
        PlannedUnit { service: "web".parse().unwrap(), unit: unit.into() }
    }

    #[test]
    fn the_last_twenty_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("generations");
        let node_config =
            NodeConfig { address: "n1".into(), ..NodeConfig::empty("shop".parse().unwrap(), "n1".parse().unwrap()) };
        let mut past = GenerationHistory::open(directory.clone());
        for number in 1..=30 {
            let mut node_config = node_config.clone();
            let unit = unit(&format!("web-{number}"));
            node_config.units.insert(unit.unit.revision(), unit);
            past.save(&Generation::new(GenerationNumber::new(number), node_config));
        }
        fs::write(directory.join("lost+found"), "").unwrap();
        assert_eq!(numbers(&directory), (11..=30).map(GenerationNumber::new).collect::<Vec<_>>());
        let last = GenerationNumber::new(30);
        assert_eq!(find(&directory, last).unwrap().unwrap().number, last);
        assert_eq!(find(&directory, GenerationNumber::new(10)).unwrap(), None);
        for past in [past, GenerationHistory::open(directory.clone())] {
            let kept: BTreeSet<&str> =
                past.closures().filter_map(|path| path.as_str().split_once("-")).map(|(_, name)| name).collect();
            assert!(kept.len() == 20 && kept.contains("web-11") && !kept.contains("web-10"), "{kept:?}");
        }
        fs::write(directory.join("9.json"), "junk").unwrap();
        assert!(find(&directory, GenerationNumber::new(9)).is_err());
    }
}
