use std::io;

use crate::disk::Disk;

/// The name of the file with the number of the newest write to the log.
const NAME: &str = "flushed";

/// The length of the hash in that file, in bytes.
const HASH_SIZE: usize = 8;

/// Records the sequence number of the last durable write in a marker file.
///
/// If the last write is damaged, it looks like one that a crash tore and that was never acknowledged. An acknowledged
/// write must not be dropped silently, and this mark reveals it. The mark is written without waiting for the disk, so
/// after a power loss it may be older than the log. Then it proves nothing.
pub(super) fn set(disk: &dyn Disk, write: u64) -> io::Result<()> {
    let mut content = write.to_le_bytes().to_vec();
    let hash = blake3::hash(&content);
    content.extend_from_slice(&hash.as_bytes()[..HASH_SIZE]);
    disk.overwrite_unsynced(NAME, &content)
}

/// Returns the sequence number of the last write known to be durable, if any.
pub(super) fn get(disk: &dyn Disk) -> io::Result<Option<u64>> {
    Ok(disk.read(NAME)?.and_then(|content| parse(&content)))
}

/// Returns true if a log was ever written to this disk.
pub(super) fn is_set(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.size(NAME)?.is_some())
}

/// Removes the mark, because a new log begins.
pub(super) fn clear(disk: &dyn Disk) -> io::Result<()> {
    disk.remove(NAME)
}

/// Parses the content of the file. Returns `None` if it is damaged.
fn parse(content: &[u8]) -> Option<u64> {
    let (number, seal) = content.split_first_chunk::<8>()?;
    (blake3::hash(number).as_bytes()[..HASH_SIZE] == *seal).then(|| u64::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::DirectoryDisk;

    #[test]
    fn a_damaged_mark_counts_as_unknown() {
        let home = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(home.path().to_owned()).unwrap();
        assert_eq!((get(&disk).unwrap(), is_set(&disk).unwrap()), (None, false));
        for write in [7, u64::MAX, 3] {
            set(&disk, write).unwrap();
            assert_eq!(get(&disk).unwrap(), Some(write));
        }
        let whole = std::fs::read(home.path().join(NAME)).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 4;
            std::fs::write(home.path().join(NAME), flipped).unwrap();
            assert_eq!((get(&disk).unwrap(), is_set(&disk).unwrap()), (None, true), "byte {at}");
        }
        clear(&disk).unwrap();
        assert!(!is_set(&disk).unwrap());
    }
}
