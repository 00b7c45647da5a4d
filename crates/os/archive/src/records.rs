//! POSIX PAX extended header records: `LENGTH KEY=VALUE`, terminated by a newline.

use tar::{EntryType, Header};

/// The size of a block of a tar archive.
pub(crate) const TAR_BLOCK_BYTES: usize = 512;

/// The records of an entry: the keys with their values.
pub(crate) type Records = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the records in the headers of an entry.
pub(crate) fn read(mut headers: &[u8]) -> Records {
    let mut records = Records::new();
    while let Some((block, rest)) = headers.split_at_checked(TAR_BLOCK_BYTES) {
        let header = Header::from_byte_slice(block);
        let kind = header.entry_type();
        if !matches!(kind, EntryType::XHeader | EntryType::GNULongName | EntryType::GNULongLink) {
            break;
        }
        let size = header.entry_size().ok().and_then(|size| usize::try_from(size).ok());
        let Some(content) = size.and_then(|size| rest.get(..size)) else { break };
        if kind == EntryType::XHeader {
            records.extend(parse(content));
        }
        headers = rest.get(content.len().next_multiple_of(TAR_BLOCK_BYTES)..).unwrap_or_default();
    }
    records
}

/// Returns the records in `content` up to the first one that is invalid.
pub(crate) fn parse(mut content: &[u8]) -> Records {
    let mut records = Records::new();
    let mut next = || {
        let space = content.iter().position(|byte| *byte == b' ')?;
        let length: usize = std::str::from_utf8(&content[..space]).ok()?.parse().ok()?;
        let record = content.get(space + 1..length.checked_sub(1)?)?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        content = content.get(length..)?;
        Some((record[..equals].to_owned(), record[equals + 1..].to_owned()))
    };
    while let Some(record) = next() {
        records.push(record);
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_as_long_as_it_says() {
        let record = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        assert_eq!(parse(b"8 a=1\n\n\n10 b=x=y\n\n"), [record("a", "1\n\n"), record("b", "x=y\n")]);
        for bad in [&b""[..], b"x", b"0 a=1\n", b"3 a=1\n", b"99 a=1\n", b"6 a1\n", b"99999999999999999999 a=1\n"] {
            assert_eq!(parse(bad), [], "{bad:?}");
        }
    }
}
