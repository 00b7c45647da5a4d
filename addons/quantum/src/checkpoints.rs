//! Checkpoints: the state of every replica after one step, on its own disk and on that of a replica on another node.
//!
//! The simulation is deterministic, so a step and a shard name a file's content, whichever attempt wrote it. A file ends with a hash
//! of the task, these two numbers and the content. An older checkpoint is deleted only when all replicas have the new one.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use crate::gang::Links;

/// The transfer chunk size in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The maximum number of files that a replica reports.
const MAX_FILES: usize = 1024;

/// The step and the rank that a file belongs to.
type Part = [u64; 2];

/// A transfer of the file with the state of `shard` between two replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ShardTransfer {
    shard: usize,
    from: usize,
    to: usize,
}

/// The checkpoints of one replica. All methods but [`Self::new`] are collective: every replica must call them at the same step.
/// They fail only if a connection does. A failing disk costs a checkpoint, and not the run.
#[derive(Debug)]
pub(crate) struct Checkpoints<'a> {
    directory: &'a Path,
    task: blake3::Hash,
    links: &'a Links,
}

impl<'a> Checkpoints<'a> {
    pub(crate) const fn new(directory: &'a Path, task: blake3::Hash, links: &'a Links) -> Self {
        Self { directory, task, links }
    }

    /// Stores what `content` writes as this replica's state after `step` steps. Returns true if all replicas and copies have it.
    pub(crate) fn save(&self, step: u64, content: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<bool> {
        let part = [step, self.links.rank() as u64];
        let written = self.write(part, |file| {
            let mut hashing = HashingWriter { file, hasher: self.hasher(part) };
            content(&mut hashing)?;
            hashing.file.write_all(hashing.hasher.finalize().as_bytes())
        });
        let is_saved = self.links.all(warn(written))? && self.copy(step)?;
        for (part, path) in self.files() {
            if part.is_none_or(|[own, _]| (own == step) != is_saved) {
                let _ = fs::remove_file(path);
            }
        }
        Ok(is_saved)
    }

    /// Finds the newest checkpoint of which the replicas have all shards, and gives each replica its own. Returns the step and
    /// this replica's state, or `None` if there is no such checkpoint.
    pub(crate) fn restore(&self) -> io::Result<Option<(u64, impl Read + use<>)>> {
        let intact = self.files().into_iter().filter_map(|(part, _)| part).filter(|part| self.is_intact(*part));
        let held = self.links.gather_each(&intact.take(MAX_FILES).collect::<Vec<Part>>(), MAX_FILES)?;
        let Some((step, deliveries)) = newest_complete(&held) else { return Ok(None) };
        let is_delivered = self.deliver(step, &deliveries)?;
        let file = File::open(self.path([step, self.links.rank() as u64]));
        let content = file.and_then(|file| Ok((content_length(&file)?, file))).map(|(length, file)| file.take(length));
        if !self.links.all(is_delivered && content.is_ok())? {
            return Ok(None);
        }
        // The lost node had a copy of some other shard, which would now exist only once.
        self.copy(step)?;
        Ok(content.ok().map(|content| (step, content)))
    }

    /// Copies each shard to another node. Returns true if all copies have arrived.
    fn copy(&self, step: u64) -> io::Result<bool> {
        let nodes = self.links.gather(&[self.links.node()])?;
        self.links.all(self.deliver(step, &copies(&nodes))?)
    }

    /// Carries out this replica's part of `deliveries`. Returns true if what it has received is intact.
    fn deliver(&self, step: u64, deliveries: &[ShardTransfer]) -> io::Result<bool> {
        let rank = self.links.rank();
        let part = |delivery: &ShardTransfer| [step, delivery.shard as u64];
        // All replicas go through the list in the same order, so its first unfinished delivery can always proceed.
        std::thread::scope(|scope| {
            let mut outgoing = deliveries.iter().filter(|delivery| delivery.from == rank);
            let sender = scope.spawn(move || outgoing.try_for_each(|delivery| self.send(part(delivery), delivery.to)));
            let mut incoming = deliveries.iter().filter(|delivery| delivery.to == rank);
            let received =
                incoming.try_fold(true, |all, delivery| Ok(self.receive(part(delivery), delivery.from)? && all));
            sender.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).and(received)
        })
    }

    /// Sends a file. What cannot be read is sent as zeros, which the receiver's check of the hash rejects.
    fn send(&self, part: Part, to: usize) -> io::Result<()> {
        let mut file = File::open(self.path(part)).ok();
        let length = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |data| data.len());
        self.links.transfer(&[(to, &length.to_le_bytes())], Vec::new())?;
        let mut buffer = vec![0; CHUNK_BYTES];
        for size in chunks(length) {
            if file.as_mut().is_none_or(|file| file.read_exact(&mut buffer[..size]).is_err()) {
                buffer.fill(0);
            }
            self.links.transfer(&[(to, &buffer[..size])], Vec::new())?;
        }
        Ok(())
    }

    fn receive(&self, part: Part, from: usize) -> io::Result<bool> {
        let mut length = [0; 8];
        self.links.transfer(&[], vec![(from, &mut length)])?;
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut connection = Ok(());
        let written = self.write(part, |file| {
            for size in chunks(u64::from_le_bytes(length)) {
                if let Err(error) = self.links.transfer(&[], vec![(from, &mut buffer[..size])]) {
                    connection = Err(error);
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                file.write_all(&buffer[..size])?;
            }
            Ok(())
        });
        connection.map(|()| warn(written) && self.is_intact(part))
    }

    /// Writes a file atomically. `content` always runs to completion, because other replicas block on its transfers.
    fn write(&self, part: Part, content: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let draft = self.directory.join("draft");
        let mut file = DeferredErrorFile(fs::create_dir_all(self.directory).and_then(|()| File::create(&draft)));
        content(&mut file)?;
        file.0?.sync_data()?;
        fs::rename(draft, self.path(part))?;
        File::open(self.directory)?.sync_all()
    }

    fn is_intact(&self, part: Part) -> bool {
        let check = || {
            let mut file = File::open(self.path(part))?;
            let length = content_length(&file)?;
            let mut hasher = self.hasher(part);
            let mut stored = [0; blake3::OUT_LEN];
            hasher.update_reader((&mut file).take(length))?;
            file.read_exact(&mut stored).map(|()| hasher.finalize() == stored)
        };
        check().unwrap_or(false)
    }

    fn hasher(&self, part: Part) -> blake3::Hasher {
        let mut hasher = blake3::Hasher::new_keyed(self.task.as_bytes());
        hasher.update(bytemuck::bytes_of(&part)).update(&self.links.size().to_le_bytes());
        hasher
    }

    fn path(&self, [step, shard]: Part) -> PathBuf {
        self.directory.join(format!("{step}-{shard}"))
    }

    /// Returns the files of the directory, each with its part if it has the name of one.
    fn files(&self) -> Vec<(Option<Part>, PathBuf)> {
        let part =
            |name: &str| name.split_once('-').and_then(|(step, shard)| Some([step.parse().ok()?, shard.parse().ok()?]));
        let entries = fs::read_dir(self.directory).into_iter().flatten().flatten();
        entries.map(|entry| (entry.file_name().to_str().and_then(part), entry.path())).collect()
    }
}

/// Returns the latest step for which all shards exist, and the transfers needed to restore it.
fn newest_complete(held: &[Vec<Part>]) -> Option<(u64, Vec<ShardTransfer>)> {
    let mut steps: Vec<u64> = held.iter().flatten().map(|[step, _]| *step).collect();
    steps.sort_unstable();
    steps.dedup();
    steps.into_iter().rev().find_map(|step| {
        let has = |rank: usize, shard: usize| held[rank].contains(&[step, shard as u64]);
        let delivery =
            |shard| Some(ShardTransfer { shard, from: (0..held.len()).find(|rank| has(*rank, shard))?, to: shard });
        let deliveries: Option<_> = (0..held.len()).filter(|shard| !has(*shard, *shard)).map(delivery).collect();
        Some((step, deliveries?))
    })
}

/// Gives each shard to the replica on another node that has the fewest copies so far. `nodes` has the node of each replica.
fn copies(nodes: &[u64]) -> Vec<ShardTransfer> {
    let mut load = vec![0; nodes.len()];
    let copy = |shard: usize| {
        let following = (shard + 1..nodes.len()).chain(0..shard);
        let to = following.filter(|rank| nodes[*rank] != nodes[shard]).min_by_key(|rank| load[*rank])?;
        load[to] += 1;
        Some(ShardTransfer { shard, from: shard, to })
    };
    (0..nodes.len()).filter_map(copy).collect()
}

fn content_length(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.len().saturating_sub(blake3::OUT_LEN as u64))
}

fn chunks(length: u64) -> impl Iterator<Item = usize> {
    (0..length).step_by(CHUNK_BYTES).map(move |start| (length - start).min(CHUNK_BYTES as u64) as usize)
}

/// Logs the failure of a write, and returns true if there was none.
fn warn(written: io::Result<()>) -> bool {
    written.inspect_err(|error| tracing::warn!(%error, "cannot write checkpoint")).is_ok()
}

/// A writer that defers its first error and discards later writes.
struct DeferredErrorFile(io::Result<File>);

impl Write for DeferredErrorFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Ok(file) = &mut self.0
            && let Err(error) = file.write_all(bytes)
        {
            self.0 = Err(error);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that hashes what is written to it.
struct HashingWriter<'a> {
    file: &'a mut dyn Write,
    hasher: blake3::Hasher,
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_checkpoint_outlives_any_one_node(split in 1..5_u32, nodes in prop::collection::vec(0..4_u64, 16), lost in 0..4_u64) {
            let nodes = &nodes[..1 << split];
            prop_assume!(nodes.iter().any(|node| *node != nodes[0]));
            let mut held: Vec<Vec<Part>> = (0..nodes.len()).map(|rank| vec![[7, rank as u64]]).collect();
            copies(nodes).iter().for_each(|copy| held[copy.to].push([7, copy.shard as u64]));
            // A newer checkpoint was interrupted.
            held[0].push([9, 0]);
            (0..nodes.len()).filter(|rank| nodes[*rank] == lost).for_each(|rank| held[rank].clear());
            let (step, deliveries) = newest_complete(&held).unwrap();
            prop_assert_eq!((step, deliveries.len()), (7, nodes.iter().filter(|node| **node == lost).count()));
        }
    }

    #[test]
    fn a_damaged_or_foreign_file_is_not_restored() {
        let directory = tempfile::tempdir().unwrap();
        let links = Links::single_replica();
        let of = |task: &[u8]| Checkpoints::new(directory.path(), blake3::hash(task), &links);
        let restored =
            |task: &[u8]| of(task).restore().unwrap().map(|(step, state)| (step, io::read_to_string(state).unwrap()));
        assert!(of(b"a").save(1, |file| file.write_all(b"first")).unwrap());
        assert!(of(b"a").save(2, |file| file.write_all(b"second")).unwrap());
        assert_eq!((restored(b"a"), restored(b"b")), (Some((2, "second".into())), None));
        assert!(!of(b"a").save(3, |_| Err(io::ErrorKind::StorageFull.into())).unwrap());
        assert_eq!(restored(b"a"), Some((2, "second".into())));
        let mut bytes = fs::read(directory.path().join("2-0")).unwrap();
        bytes[0] ^= 1;
        fs::write(directory.path().join("2-0"), bytes).unwrap();
        assert_eq!(restored(b"a"), None);
    }
}
