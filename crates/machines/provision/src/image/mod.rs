//! The images that the machines of a pool boot from.
//!
//! An image is a directory with `kernel`, `initrd`, `cmdline` and, except for netboot, a disk. NixOS builds its own; [`RootImage`] builds
//! one from any other root file system.

mod root;

use std::fmt;

pub use self::root::RootImage;

/// The format of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    /// The user-facing name.
    pub name: &'static str,
    /// The disk image's file name; `None` for netboot.
    pub disk: Option<&'static str>,
}

impl Format {
    /// The format of QEMU, and of most private clouds.
    pub const QCOW2: Self = Self::with_disk("qcow2", "disk.qcow2");

    /// All machine image formats.
    pub const ALL: [Self; 8] = [
        Self::QCOW2,
        Self::with_disk("raw", "disk.raw"),
        Self::with_disk("amazon", "disk.vhd"),
        Self::with_disk("azure", "disk.vhd"),
        Self::with_disk("google", "disk.tar.gz"),
        Self::with_disk("openstack", "disk.qcow2"),
        Self::with_disk("vmware", "disk.vmdk"),
        Self { name: "netboot", disk: None },
    ];

    const fn with_disk(name: &'static str, disk: &'static str) -> Self {
        Self { name, disk: Some(disk) }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_can_name_all_formats() {
        assert_eq!(Format::ALL.map(|format| format.name), icefield_spec::Base::IMAGE_FORMATS);
    }
}
