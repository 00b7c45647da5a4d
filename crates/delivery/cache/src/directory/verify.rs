use std::collections::HashSet;
use std::fs;
use std::io::{self, Read};

use rustix::fs::FlockOperation;
use serde::Serialize;

use super::Directory;
use crate::compression::Compression;
use crate::signature::PublicKey;
use crate::store_path::PathHash;
use crate::verifier::{FileHashes, NarVerifier};

/// The read buffer size, in bytes.
const CHUNK_SIZE: usize = 256 << 10;

/// The result of verifying a directory.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Verification {
    /// The number of verified paths.
    pub paths: usize,
    /// The total file size of the verified paths, in bytes.
    pub bytes: u64,
    /// The corrupt files.
    pub bad: Vec<CorruptFile>,
}

/// A file that failed verification.
#[derive(Debug, Clone, Serialize)]
pub struct CorruptFile {
    /// The file's path within the directory.
    pub file: String,
    /// A description of the corruption.
    pub problem: String,
    /// True if the file was moved to `.quarantine`.
    pub quarantined: bool,
}

impl Directory {
    /// Reads every file and compares it with its hash. If keys are given, each path must have a signature by one of
    /// them. With `repair`, bad files are moved to `.quarantine`, so that they can be uploaded or fetched again.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn verify(&self, keys: &[PublicKey], repair: bool) -> io::Result<Verification> {
        let mut verification = Verification::default();
        let hashes = self.hashes()?;
        let mut bad_paths = HashSet::new();
        for hash in &hashes {
            verification.paths += 1;
            for (file, problem) in self.problems(*hash, keys, &mut verification.bytes)? {
                bad_paths.insert(*hash);
                verification.bad.push(CorruptFile { file, problem, quarantined: false });
            }
        }
        if repair && !bad_paths.is_empty() {
            let _lock = self.lock(FlockOperation::LockExclusive)?;
            // A path is useless without its NAR, so its narinfo is moved as well.
            for hash in bad_paths {
                self.quarantine(&format!("{hash}.narinfo"))?;
                self.quarantine(&format!("{hash}.ls"))?;
            }
            for bad in &mut verification.bad {
                self.quarantine(&bad.file)?;
                bad.quarantined = true;
            }
        }
        Ok(verification)
    }

    /// Returns the problems of a path, each with its file.
    fn problems(&self, hash: PathHash, keys: &[PublicKey], bytes: &mut u64) -> io::Result<Vec<(String, String)>> {
        let own = format!("{hash}.narinfo");
        let kept = match self.narinfo(hash) {
            Ok(Some(kept)) => kept,
            Ok(None) => return Ok(Vec::new()),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(vec![(own, error.to_string())]),
            Err(error) => return Err(error),
        };
        let info = &kept.info;
        let mut problems = Vec::new();
        if !keys.is_empty() && !info.is_signed_by(keys) {
            problems.push((own.clone(), "not signed by a trusted key".to_owned()));
        }
        for reference in info.references.iter().filter(|reference| !self.has(reference.hash())) {
            problems.push((own.clone(), format!("reference {reference} is not in the cache")));
        }
        let Some(name) = info.file_name() else {
            problems.push((own, format!("NAR URL {:?} is outside nar/", info.url)));
            return Ok(problems);
        };
        let file = format!("nar/{name}");
        match self.nar(name)? {
            None => problems.push((own, format!("{file} is missing"))),
            Some(nar) => {
                *bytes += nar.size;
                match check_file(&nar.file, &info.compression, u64::MAX) {
                    Ok(hashes) => problems.extend(hashes.mismatch(info).map(|problem| (file, problem))),
                    Err(error) => problems.push((file, error.to_string())),
                }
            }
        }
        Ok(problems)
    }

    /// Moves a file to `.quarantine`, if it exists.
    pub(crate) fn quarantine(&self, name: &str) -> io::Result<()> {
        let to = self.path.join(".quarantine");
        fs::create_dir_all(&to)?;
        super::rename_if_exists(&self.path.join(name), &to.join(name.replace('/', "-")))
    }
}

/// Reads a NAR file from its beginning, and returns its hashes and sizes.
pub(crate) fn check_file(mut file: &fs::File, compression: &Compression, max_size: u64) -> io::Result<FileHashes> {
    io::Seek::rewind(&mut file)?;
    let mut verifier = NarVerifier::new(compression, max_size)?;
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        match file.read(&mut chunk) {
            Ok(0) => return verifier.finish(),
            Ok(read) => verifier.update(&chunk[..read])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
