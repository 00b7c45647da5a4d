//! Packages in a backup: a directory with the NAR of each, named after the package.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::io::{self, Read as _};
use std::path::Path;

use super::Packages;
use crate::StorePath;
use crate::nar::Sink as _;

impl Packages {
    /// Makes `directory` hold hard links to exactly these packages, which protects them from garbage collection. Existing links stay,
    /// because a new one changes the file's ctime, and a backup would then read it again.
    ///
    /// # Errors
    /// A package is not in the store, or the directory is not a writable one on the same file system.
    pub fn link_into(&self, directory: &Path, packages: &BTreeSet<StorePath>) -> io::Result<()> {
        fs::create_dir_all(directory)?;
        let mut stale = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<BTreeSet<_>>>()?;
        for package in packages {
            let link = directory.join(package.to_string());
            if stale.remove(&link) {
                continue;
            }
            let narinfo = self.directory.narinfo(package.hash())?;
            let name = narinfo.as_ref().and_then(|narinfo| narinfo.info.file_name());
            let name = name.ok_or_else(|| io::Error::other(format!("package {package} is missing")))?;
            fs::hard_link(self.directory.nar_path(name), link)?;
        }
        stale.into_iter().try_for_each(fs::remove_file)
    }

    /// Moves the packages of a directory that [`Self::link_into`] has made into the store. Returns the names of the files that do not
    /// match their hash.
    ///
    /// # Errors
    /// A file cannot be read, stored or deleted.
    pub fn import_from(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut corrupt = Vec::new();
        let mut buffer = vec![0; 256 << 10];
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let mut file = File::open(entry.path())?;
            let package = self.write_nar(|writer| {
                loop {
                    match file.read(&mut buffer)? {
                        0 => return Ok(()),
                        length => writer.write(&buffer[..length])?,
                    }
                }
            });
            match package {
                Ok(package) if entry.file_name() == *package.to_string() => {}
                Err(error) if !matches!(error.kind(), InvalidData | UnexpectedEof) => return Err(error),
                _ => corrupt.push(entry.file_name().to_string_lossy().into_owned()),
            }
            fs::remove_file(entry.path())?;
        }
        Ok(corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_and_intact_packages_are_restored() {
        let root = tempfile::tempdir().unwrap();
        let source = Packages::open(root.path().join("source")).unwrap();
        let [good, bad, stale] = ["good", "bad", "stale"].map(|content| {
            fs::write(root.path().join("file"), content).unwrap();
            source.pack_store_path(&root.path().join("file")).unwrap()
        });
        let links = root.path().join("links");
        source.link_into(&links, &[good.clone(), stale.clone()].into()).unwrap();
        source.link_into(&links, &[good.clone(), bad.clone()].into()).unwrap();
        fs::write(links.join(bad.to_string()), "bit rot").unwrap();

        let restored = Packages::open(root.path().join("restored")).unwrap();
        assert_eq!(restored.import_from(&links).unwrap(), [bad.to_string()]);
        assert_eq!([good, bad, stale].map(|package| restored.has(package.hash())), [true, false, false]);
    }
}
