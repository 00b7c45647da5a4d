use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use icefield::{CommandError, packages};
use icefield_cache::UnpackedPackages;
use icefield_spec::{Package, Spec};

use crate::{PackageFile, PackageFiles};

/// Reads the packages of a spec that are small enough for a manifest, and have no links.
pub(super) fn read(spec: &Spec) -> Result<PackageFiles, CommandError> {
    let units = spec.services.values().map(|service| &service.unit).chain(spec.jobs.values().map(|job| &job.unit));
    let paths: std::collections::BTreeSet<_> =
        units.flat_map(|unit| unit.run.packages()).filter_map(Package::stored).collect();
    let mut all = PackageFiles::new();
    for path in paths {
        let name = path.base_name();
        let nar = packages::open()?.open_nar(&name.parse().map_err(io::Error::other)?)?;
        let Some((nar, _)) = nar.filter(|(_, size)| *size <= PackageFile::MAX_TOTAL_BYTES) else { continue };
        let directory = tempfile::tempdir()?;
        let unpacked = UnpackedPackages::new(directory.path());
        let mut files = Vec::new();
        unpacked.add(name, nar)?;
        if collect(&unpacked.path(name), "", &mut files)? {
            files.sort_by(|a, b| a.path.cmp(&b.path));
            all.insert(path.clone(), files);
        }
        // Its directories are read-only, which the temporary directory could not remove.
        unpacked.move_to_trash(name)?;
        unpacked.empty_trash()?;
    }
    Ok(all)
}

/// Adds the files below a directory. Returns false if it has something else than files and directories with plain names.
fn collect(directory: &Path, prefix: &str, files: &mut Vec<PackageFile>) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (found, Ok(name)) = (entry.metadata()?, entry.file_name().into_string()) else { return Ok(false) };
        let path = format!("{prefix}{name}");
        if found.is_file() {
            files.push(PackageFile {
                path,
                bytes: fs::read(entry.path())?,
                is_executable: found.permissions().mode() & 0o100 != 0,
            });
        } else if !found.is_dir() || !collect(&entry.path(), &format!("{path}/"), files)? {
            return Ok(false);
        }
    }
    Ok(true)
}
