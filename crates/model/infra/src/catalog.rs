//! A catalog of provider resource types and cloud machine types, for offline validation.

use icefield_spec::{Bytes, Cpu, nearest};

use crate::Address;

/// A provider that can be used without declaring it.
pub(crate) struct KnownProvider {
    pub(crate) name: &'static str,
    pub(crate) source: &'static str,
    pub(crate) version: &'static str,
    /// One line per resource type, with its required arguments; `None` if the provider's schema is unavailable.
    types: Option<&'static str>,
}

const PROVIDERS: [KnownProvider; 5] = [
    KnownProvider {
        name: "aws",
        source: "hashicorp/aws",
        version: "~> 6.46",
        types: Some(include_str!("../catalog/aws.txt")),
    },
    KnownProvider {
        name: "azurerm",
        source: "hashicorp/azurerm",
        version: "~> 4.74",
        types: Some(include_str!("../catalog/azurerm.txt")),
    },
    KnownProvider {
        name: "google",
        source: "hashicorp/google",
        version: "~> 7.33",
        types: Some(include_str!("../catalog/google.txt")),
    },
    KnownProvider { name: "hcloud", source: "hetznercloud/hcloud", version: "~> 1.50", types: None },
    KnownProvider { name: "proxmox", source: "bpg/proxmox", version: "~> 0.80", types: None },
];

/// The provider that is part of Terraform itself.
pub(crate) const BUILT_IN: &str = "terraform";

/// The result of looking up a type in a provider's schema.
pub(crate) enum TypeSchema {
    /// The type exists, and needs these arguments.
    Requires(Vec<&'static str>),
    /// The type does not exist. Holds the closest match, if any.
    Missing(Option<&'static str>),
}

impl KnownProvider {
    pub(crate) fn all() -> &'static [Self] {
        &PROVIDERS
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        PROVIDERS.iter().find(|provider| provider.name == name)
    }

    /// Looks a type up; `None` if the schema is not known.
    pub(crate) fn schema(&self, address: &Address) -> Option<TypeSchema> {
        let lines = self.types?.lines().filter_map(|line| match line.strip_prefix("data.") {
            Some(rest) => address.is_data.then_some(rest),
            None => (!address.is_data).then_some(line),
        });
        Some(match find_line(lines, &address.kind) {
            Ok(words) => TypeSchema::Requires(words),
            Err(near) => TypeSchema::Missing(near),
        })
    }
}

/// Returns the fields of the catalog line for `name`, or else the closest name.
fn find_line(
    lines: impl Iterator<Item = &'static str> + Clone,
    name: &str,
) -> Result<Vec<&'static str>, Option<&'static str>> {
    let first = |line: &'static str| line.split(' ').next().unwrap_or_default();
    match lines.clone().find(|line| line.starts_with(name) && first(line) == name) {
        Some(line) => Ok(line.split(' ').skip(1).collect()),
        None => Err(nearest(name, lines.map(first))),
    }
}

/// The hardware of a machine type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MachineSize {
    /// The number of vCPUs.
    pub cores: u32,
    /// The memory, in MiB.
    pub memory_mib: u64,
    /// True for 64-bit Arm, false for x86-64.
    pub is_arm: bool,
}

/// The error for a machine type that is not in the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownMachineType {
    /// The closest known type.
    pub near: Option<String>,
}

impl MachineSize {
    /// Returns the allocatable CPU.
    pub fn cpu(self) -> Cpu {
        Cpu::from_millis((self.cores * 1_000).into())
    }

    /// Returns the allocatable memory.
    pub fn memory(self) -> Bytes {
        icefield_spec::Machine::usable_memory(Bytes::new(self.memory_mib << 20))
    }

    pub(crate) fn from_hetzner(name: &str) -> Result<Self, UnknownMachineType> {
        Self::listed(include_str!("../catalog/hetzner-machines.txt"), name)
    }

    pub(crate) fn from_aws(name: &str) -> Result<Self, UnknownMachineType> {
        Self::listed(include_str!("../catalog/aws-machines.txt"), name)
    }

    fn listed(list: &'static str, name: &str) -> Result<Self, UnknownMachineType> {
        let words = find_line(list.lines(), name).map_err(|near| UnknownMachineType { near: near.map(Into::into) })?;
        let number = |at: usize| words[at].parse::<u32>().expect("machine sizes in the catalog are numeric");
        Ok(Self { cores: number(0), memory_mib: number(1).into(), is_arm: words.len() > 2 })
    }

    /// Derives the size from the name of a general-purpose GCP machine type.
    pub(crate) fn from_gcp(name: &str) -> Result<Self, UnknownMachineType> {
        const SMALL: [u32; 5] = [2, 4, 8, 16, 32];
        const LARGE: [u32; 8] = [2, 4, 8, 16, 32, 48, 64, 80];
        // The MiB for each core of the classes standard, highmem and highcpu; 0 if the family lacks the class.
        let families: [(&str, &[u32], [u64; 3]); 8] = [
            ("e2", &SMALL[..4], [4096, 8192, 1024]),
            ("n1", &[2, 4, 8, 16, 32, 64, 96], [3840, 6656, 921]),
            ("n2", &LARGE, [4096, 8192, 1024]),
            ("n2d", &LARGE, [4096, 8192, 1024]),
            ("n4", &LARGE, [4096, 8192, 2048]),
            ("c3", &[4, 8, 22, 44, 88, 176], [4096, 8192, 2048]),
            ("t2d", &SMALL, [4096, 0, 0]),
            ("t2a", &SMALL, [4096, 0, 0]),
        ];
        let mut all: Vec<_> = [("e2-micro", 2, 1024), ("e2-small", 2, 2048), ("e2-medium", 2, 4096)]
            .into_iter()
            .chain([("e2-standard-32", 32, 131_072), ("n1-standard-1", 1, 3840)])
            .map(|(name, cores, memory_mib)| (name.to_owned(), Self { cores, memory_mib, is_arm: false }))
            .collect();
        for (family, counts, memories) in families {
            for (class, each) in ["standard", "highmem", "highcpu"].into_iter().zip(memories).filter(|one| one.1 > 0) {
                let size = |cores: u32| Self { cores, memory_mib: each * u64::from(cores), is_arm: family == "t2a" };
                all.extend(counts.iter().map(|cores| (format!("{family}-{class}-{cores}"), size(*cores))));
            }
        }
        Self::among(&all, name)
    }

    /// Derives the size from the name of an Azure B, D, E or F series machine type.
    pub(crate) fn from_azure(name: &str) -> Result<Self, UnknownMachineType> {
        const D: &str = "s_v3 s_v4 ds_v4 as_v4 s_v5 ds_v5 as_v5 ads_v5 ps_v5 s_v6 ds_v6 as_v6 ads_v6 ps_v6";
        let series: [(&str, &str, &[u32], u64); 5] = [
            ("D", D, &[2, 4, 8, 16, 32, 48, 64], 4096),
            ("D", "ls_v5 lds_v5 pls_v5 ls_v6 als_v6 pls_v6", &[2, 4, 8, 16, 32, 48, 64], 2048),
            ("E", D, &[2, 4, 8, 16], 8192),
            ("F", "s_v2", &[2, 4, 8, 16, 32, 48, 64, 72], 2048),
            ("B", "ms s_v2 as_v2", &[2, 4, 8, 16], 4096),
        ];
        let mut all: Vec<_> = [("B1s", 1, 1024), ("B1ms", 1, 2048), ("B2s", 2, 4096)]
            .map(|(name, cores, memory_mib)| (format!("Standard_{name}"), Self { cores, memory_mib, is_arm: false }))
            .into();
        for (letter, endings, counts, each) in series {
            for ending in endings.split(' ') {
                let is_arm = ending.starts_with('p');
                let size = |cores: u32| Self { cores, memory_mib: each * u64::from(cores), is_arm };
                all.extend(counts.iter().map(|cores| (format!("Standard_{letter}{cores}{ending}"), size(*cores))));
            }
        }
        Self::among(&all, name)
    }

    fn among(all: &[(String, Self)], name: &str) -> Result<Self, UnknownMachineType> {
        let near = || nearest(name, all.iter().map(|(name, _)| name.as_str())).map(Into::into);
        let found = all.iter().find(|(known, _)| known == name);
        found.map(|(_, size)| *size).ok_or_else(|| UnknownMachineType { near: near() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_have_their_sizes() {
        let size = |cores, gib: u64, is_arm| Ok(MachineSize { cores, memory_mib: gib << 10, is_arm });
        assert_eq!(MachineSize::from_hetzner("cx32"), size(4, 8, false));
        assert_eq!(MachineSize::from_aws("m7g.large"), size(2, 8, true));
        assert_eq!(MachineSize::from_gcp("n2-highmem-4"), size(4, 32, false));
        assert_eq!(MachineSize::from_azure("Standard_D4pls_v5"), size(4, 8, true));
        assert_eq!(MachineSize::from_aws("m7g.larg").unwrap_err().near.as_deref(), Some("m7g.large"));
        assert!(MachineSize::from_gcp("n2-standard-3").is_err());
    }

    #[test]
    fn every_listed_type_can_be_read() {
        for list in [include_str!("../catalog/aws-machines.txt"), include_str!("../catalog/hetzner-machines.txt")] {
            for line in list.lines() {
                assert!(MachineSize::listed(line, line.split(' ').next().unwrap()).unwrap().cores > 0, "{line}");
            }
        }
    }
}
