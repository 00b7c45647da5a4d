//! The layers of container images.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use tar::{Archive, Builder, EntryType, Header};

use crate::entry::{EntryReader, Item};
use crate::extract::LimitedReader;
use crate::{decompress, records};

/// The maximum number of files in a layer.
const MAX_FILES: usize = 2_000_000;
/// The maximum size in bytes of the PAX records of one file.
const MAX_RECORDS_BYTES: u64 = 256 << 10;
/// The PAX record with a file's capabilities. Other extended attributes could steer the overlay file system.
const CAPABILITIES: &str = "SCHILY.xattr.security.capability";

/// The PAX records of one file, by key.
type RecordsByKey = BTreeMap<String, Vec<u8>>;

/// Copies a layer without its devices and named pipes, which a container engine may open outside of the container. The layer may
/// be compressed, and the copy is not.
///
/// All headers are rewritten, so that a different tar parser cannot find smuggled files in the copy.
///
/// # Errors
/// The layer is corrupt, has more than `limit` bytes when it is decompressed, or has a sparse file or a path with `..`.
pub fn clean_layer(from: impl Read, to: impl Write, limit: u64) -> io::Result<()> {
    let mut archive = Archive::new(LimitedReader::new(decompress(from)?, limit));
    let mut entries = EntryReader::new(&mut archive)?;
    let mut copy = Builder::new(to);
    let mut records = RecordsByKey::new();
    for _ in 0..MAX_FILES {
        let Some(mut item) = entries.next()? else { return copy.into_inner()?.flush() };
        match item.content.header().entry_type() {
            EntryType::XHeader => records = read_records(&mut item.content)?,
            EntryType::XGlobalHeader => {}
            EntryType::Char | EntryType::Block | EntryType::Fifo => records.clear(),
            _ => append(&mut copy, item, std::mem::take(&mut records))?,
        }
    }
    Err(io::Error::other(format!("a layer has more than {MAX_FILES} files")))
}

fn append(copy: &mut Builder<impl Write>, item: Item<'_, impl Read>, mut records: RecordsByKey) -> io::Result<()> {
    let Item { path, link, mut content } = item;
    let path = records.remove("path").unwrap_or(path);
    let link = records.remove("linkpath").unwrap_or(link);
    let reject = |what: &str| io::Error::other(format!("layer entry {:?} {what}", String::from_utf8_lossy(&path)));
    let number = |key: &str, plain: io::Result<u64>| match records.get(key) {
        Some(text) => String::from_utf8_lossy(text).parse().map_err(|_| reject("has a corrupt header")),
        // Some programs leave these fields empty.
        None => Ok(plain.unwrap_or(0)),
    };
    let given = content.header();
    let kind = given.entry_type();
    let goes_up = |path: &[u8]| path.split(|byte| *byte == b'/').any(|part| part == b"..");
    if goes_up(&path) || (kind == EntryType::Link && goes_up(&link)) {
        return Err(reject("escapes the layer root"));
    }
    let is_sparse = records.keys().any(|key| key.starts_with("GNU.sparse."));
    if is_sparse || !matches!(kind, EntryType::Regular | EntryType::Directory | EntryType::Symlink | EntryType::Link) {
        return Err(reject("is a sparse file or has an unknown type"));
    }
    if number("size", Ok(content.size()))? != content.size() || path.contains(&0) || link.contains(&0) {
        return Err(reject("has a corrupt header"));
    }
    // For Go's reader, a name that ends with a slash is that of a directory, which has no content.
    let kind = if kind == EntryType::Regular && path.ends_with(b"/") { EntryType::Directory } else { kind };
    let size = if kind == EntryType::Regular { content.size() } else { 0 };
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(given.mode()? & 0o7777);
    header.set_uid(number("uid", given.uid())?);
    header.set_gid(number("gid", given.gid())?);
    header.set_mtime(given.mtime().unwrap_or(0));
    let mut kept: Vec<(&str, &[u8])> =
        records.get(CAPABILITIES).map(|set| (CAPABILITIES, &set[..])).into_iter().collect();
    let fields = header.as_old_mut();
    for (key, field, value) in [("path", &mut fields.name, &path), ("linkpath", &mut fields.linkname, &link)] {
        let length = value.len().min(field.len());
        field[..length].copy_from_slice(&value[..length]);
        kept.extend((length < value.len()).then_some((key, &value[..])));
    }
    header.set_cksum();
    copy.append_pax_extensions(kept)?;
    let mut content = content.by_ref().take(size);
    copy.append(&header, &mut content)?;
    if content.limit() == 0 { Ok(()) } else { Err(reject("is truncated")) }
}

fn read_records(content: impl Read) -> io::Result<RecordsByKey> {
    let mut text = Vec::new();
    if content.take(MAX_RECORDS_BYTES + 1).read_to_end(&mut text)? as u64 > MAX_RECORDS_BYTES {
        return Err(io::Error::other("a layer has a header that is too long"));
    }
    let records = records::parse(&text).into_iter();
    Ok(records.map(|(key, value)| (String::from_utf8_lossy(&key).into_owned(), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(records: &[(&str, &[u8])], name: &str, kind: EntryType, content: &[u8]) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o4755);
        header.set_size(content.len() as u64);
        header.set_cksum();
        let mut archive = Builder::new(Vec::new());
        archive.append_pax_extensions(records.iter().copied()).unwrap();
        archive.append(&header, content).unwrap();
        archive.get_ref().clone()
    }

    fn cleaned(layer: &[u8]) -> Result<Vec<u8>, String> {
        let mut copy = Vec::new();
        clean_layer(layer, &mut copy, 1 << 20).map(|()| copy).map_err(|error| error.to_string())
    }

    #[test]
    fn files_stay_as_they_are_and_devices_go() {
        let long = "a/".repeat(200) + "b";
        let records: [(&str, &[u8]); 4] = [
            ("path", long.as_bytes()),
            ("uid", b"3000000"),
            (CAPABILITIES, b"\x01\x02"),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/"),
        ];
        let layer = [
            entry(&[("path", b"etc/group")], "disk", EntryType::Block, b""),
            entry(&[], "null", EntryType::Char, b""),
            entry(&[], "pipe", EntryType::Fifo, b""),
            entry(&[("linkpath", b"..//up"), ("comment", b"two\nlines")], "link", EntryType::Symlink, b""),
            entry(&records, "short", EntryType::Regular, b"text"),
        ];
        let copy = cleaned(&zstd::encode_all(&layer.concat()[..], 1).unwrap()).unwrap();
        let mut archive = Archive::new(&copy[..]);
        let mut entries = archive.entries().unwrap().map(Result::unwrap);
        let link = entries.next().unwrap();
        assert_eq!((&*link.path_bytes(), &*link.link_name_bytes().unwrap()), (&b"link"[..], &b"..//up"[..]));
        let mut file = entries.next().unwrap();
        let keys = file.pax_extensions().unwrap().unwrap().map(|record| record.unwrap().key().unwrap().to_owned());
        assert_eq!(keys.collect::<Vec<_>>(), [CAPABILITIES, "path"]);
        assert_eq!(&*file.path_bytes(), long.as_bytes());
        assert_eq!((file.header().uid().unwrap(), file.header().mode().unwrap()), (3_000_000, 0o4755));
        assert_eq!(io::read_to_string(file).unwrap(), "text");
        assert!(entries.next().is_none());
        assert_eq!([cleaned(b""), cleaned(&[0; 1024])], [Ok(vec![0; 1024]), Ok(vec![0; 1024])]);
    }

    #[test]
    fn no_device_hides_in_the_content_of_another_entry() {
        let device = entry(&[], "hidden", EntryType::Block, b"");
        for (name, kind) in [("a/", EntryType::Regular), ("a", EntryType::Directory), ("a", EntryType::Symlink)] {
            let copy = cleaned(&entry(&[], name, kind, &device)).unwrap();
            assert!(!String::from_utf8_lossy(&copy).contains("hidden"), "{kind:?}");
        }
        assert!(cleaned(&entry(&[("size", b"0")], "a", EntryType::Regular, &device)).unwrap_err().contains("corrupt"));
    }

    #[test]
    fn hostile_layers_are_refused() {
        let file = |records: &[(&str, &[u8])], name: &str| entry(records, name, EntryType::Regular, b"text");
        let large = entry(&[], "a", EntryType::Regular, &vec![0; 2 << 20]);
        for (layer, reason) in [
            (file(&[], "a/../../b"), "escapes"),
            (file(&[("path", b"../b")], "a"), "escapes"),
            (entry(&[("linkpath", b"../b")], "a", EntryType::Link, b""), "escapes"),
            (file(&[("GNU.sparse.major", b"1")], "a"), "sparse"),
            (file(&[("comment", &vec![b'a'; 300 << 10])], "a"), "too long"),
            (large[..2_000].to_vec(), "truncated"),
            (zstd::encode_all(&large[..], 1).unwrap(), "more than 1 MiB"),
        ] {
            assert!(cleaned(&layer).unwrap_err().contains(reason), "{reason}");
        }
    }
}
