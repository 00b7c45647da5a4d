use std::io::{self, Write};

use crate::compression::Compression;
use crate::hash::{Hash, Hasher};
use crate::nar::Parser;
use crate::narinfo::NarInfo;

/// The memory limit of the xz decoder, in bytes. Files compressed by Nix need a tenth of it.
const XZ_MEMORY_LIMIT: u64 = 80 << 20;
/// The number of bytes by which a compressed file may exceed its NAR, in addition to an eighth of the NAR's largest
/// size. Data may not compress, and the format itself needs space. Without a limit, some formats could hide any amount
/// of meaningless data.
const MAX_COMPRESSION_OVERHEAD: u64 = 1 << 20;
/// The maximum accepted window of Zstandard, as a power of two in bytes.
const ZSTD_WINDOW_LOG_MAX: u32 = 26;

/// The hashes and sizes that were computed from a NAR file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHashes {
    pub(crate) file_hash: Hash,
    pub(crate) file_size: u64,
    pub(crate) nar_hash: Hash,
    pub(crate) nar_size: u64,
}

impl FileHashes {
    /// Returns the first mismatch with the narinfo, if any.
    pub(crate) fn mismatch(&self, info: &NarInfo) -> Option<String> {
        let file_hash = info.file_hash.unwrap_or(self.file_hash);
        let file_size = info.file_size.unwrap_or(self.file_size);
        if (self.nar_hash, self.nar_size) != (info.nar_hash, info.nar_size) {
            let has = (self.nar_hash, self.nar_size);
            let says = (info.nar_hash, info.nar_size);
            return Some(format!(
                "NAR mismatch: got {} bytes with hash {}, expected {} bytes with hash {}",
                has.1, has.0, says.1, says.0
            ));
        }
        if (self.file_hash, self.file_size) != (file_hash, file_size) {
            let size = self.file_size;
            let hash = self.file_hash;
            return Some(format!(
                "file mismatch: got {size} bytes with hash {hash}, expected {file_size} bytes with hash {file_hash}"
            ));
        }
        None
    }
}

/// A streaming verifier for NAR files: hashes the file, decompresses it, then hashes and parses the NAR. Memory use depends on the
/// compression format, not on the file size.
pub(crate) struct NarVerifier {
    hasher: Hasher,
    size: u64,
    /// The maximum size that the file may have, in bytes.
    max_size: u64,
    decoder: Decoder,
}

enum Decoder {
    Plain(Box<Plain>),
    Zstd(Box<zstd::stream::write::Decoder<'static, Plain>>),
    Xz(Box<liblzma::write::XzDecoder<Plain>>),
}

impl NarVerifier {
    /// Creates a checker for a file with this compression, whose NAR may have at most `max_size` bytes.
    ///
    /// # Errors
    /// The compression is not supported.
    pub(crate) fn new(compression: &Compression, max_size: u64) -> io::Result<Self> {
        let plain = Plain { hasher: Hasher::default(), size: 0, max_size, parser: Parser::default(), out: None };
        let decoder = match compression {
            Compression::None => Decoder::Plain(Box::new(plain)),
            Compression::Zstd => {
                let mut decoder = zstd::stream::write::Decoder::new(plain)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Decoder::Zstd(Box::new(decoder))
            }
            Compression::Xz => {
                let stream = liblzma::stream::Stream::new_stream_decoder(XZ_MEMORY_LIMIT, 0)?;
                Decoder::Xz(Box::new(liblzma::write::XzDecoder::new_stream(plain, stream)))
            }
            Compression::Other(name) => {
                let message = format!("unsupported compression {name:?}; use zstd, xz or none");
                return Err(io::Error::new(io::ErrorKind::Unsupported, message));
            }
        };
        let max_size = max_size.saturating_add(max_size / 8).saturating_add(MAX_COMPRESSION_OVERHEAD);
        Ok(Self { hasher: Hasher::default(), size: 0, max_size, decoder })
    }

    /// Also writes the decompressed NAR to `out`.
    pub(crate) fn unpacking(mut self, out: impl Write + Send + 'static) -> Self {
        self.plain_mut().out = Some(Box::new(out));
        self
    }

    /// Returns the number of bytes of the NAR so far.
    pub(crate) fn unpacked(&self) -> u64 {
        match &self.decoder {
            Decoder::Plain(plain) => plain.size,
            Decoder::Zstd(decoder) => decoder.get_ref().size,
            Decoder::Xz(decoder) => decoder.get_ref().size,
        }
    }

    fn plain_mut(&mut self) -> &mut Plain {
        match &mut self.decoder {
            Decoder::Plain(plain) => plain,
            Decoder::Zstd(decoder) => decoder.get_mut(),
            Decoder::Xz(decoder) => decoder.get_mut(),
        }
    }

    /// Feeds the next bytes of the file.
    ///
    /// # Errors
    /// They cannot be decompressed, they are not part of a valid NAR, or the file or the NAR is too large.
    pub(crate) fn update(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.size += bytes.len() as u64;
        if self.size > self.max_size {
            let message = format!("compressed file is larger than {} bytes, the limit for its NAR", self.max_size);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        match &mut self.decoder {
            // The file is the NAR itself, so one hash is enough.
            Decoder::Plain(plain) => return plain.write_all(bytes),
            Decoder::Zstd(decoder) => decoder.write_all(bytes).map_err(decompression_error)?,
            Decoder::Xz(decoder) => decoder.write_all(bytes).map_err(decompression_error)?,
        }
        self.hasher.update(bytes);
        Ok(())
    }

    /// Returns the hashes and sizes of the complete file.
    ///
    /// # Errors
    /// The file is incomplete.
    pub(crate) fn finish(self) -> io::Result<FileHashes> {
        let (plain, file_hash) = match self.decoder {
            Decoder::Plain(plain) => {
                let hash = plain.hasher.clone().finish();
                (*plain, hash)
            }
            Decoder::Zstd(mut decoder) => {
                decoder.flush().map_err(decompression_error)?;
                (decoder.into_inner(), self.hasher.finish())
            }
            Decoder::Xz(decoder) => (decoder.finish().map_err(decompression_error)?, self.hasher.finish()),
        };
        if !plain.parser.is_complete() {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "NAR is truncated"));
        }
        let nar_hash = plain.hasher.finish();
        let nar_size = plain.size;
        Ok(FileHashes { file_hash, file_size: self.size, nar_hash, nar_size })
    }
}

/// Marks an error of a decompression library as invalid data, since the library gives it no precise kind.
fn decompression_error(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::Other if error.raw_os_error().is_none() => io::Error::new(io::ErrorKind::InvalidData, error),
        _ => error,
    }
}

/// Receives the decompressed NAR.
struct Plain {
    hasher: Hasher,
    size: u64,
    max_size: u64,
    parser: Parser,
    /// The destination of the NAR, if it is kept.
    out: Option<Box<dyn Write + Send>>,
}

impl Write for Plain {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.size += bytes.len() as u64;
        if self.size > self.max_size {
            let message = format!("the NAR is larger than {} bytes", self.max_size);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        self.hasher.update(bytes);
        self.parser.read(bytes, &mut |_| Ok(()))?;
        if let Some(out) = &mut self.out {
            out.write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nar::nar_of;

    fn check(compression: &Compression, bytes: &[u8]) -> io::Result<FileHashes> {
        let mut verifier = NarVerifier::new(compression, 1 << 20)?;
        bytes.chunks(1000).try_for_each(|chunk| verifier.update(chunk))?;
        verifier.finish()
    }

    fn compressed(nar: &[u8]) -> [(Compression, Vec<u8>); 3] {
        let mut xz = liblzma::write::XzEncoder::new(Vec::new(), 6);
        xz.write_all(nar).unwrap();
        [
            (Compression::None, nar.to_vec()),
            (Compression::Zstd, zstd::encode_all(nar, 3).unwrap()),
            (Compression::Xz, xz.finish().unwrap()),
        ]
    }

    #[test]
    fn each_compression_gives_the_same_nar() {
        let nar = nar_of(&[7; 100_000]);
        for (compression, file) in compressed(&nar) {
            let checked = check(&compression, &file).unwrap();
            let expected = FileHashes {
                file_hash: Hash::of(&file),
                file_size: file.len() as u64,
                nar_hash: Hash::of(&nar),
                nar_size: nar.len() as u64,
            };
            assert_eq!(checked, expected);
        }
    }

    #[test]
    fn decompressed_output_is_the_nar() {
        let nar = nar_of(&[7; 100_000]);
        for (compression, file) in compressed(&nar) {
            let out = tempfile::tempfile().unwrap();
            let mut verifier = NarVerifier::new(&compression, 1 << 20).unwrap().unpacking(out.try_clone().unwrap());
            file.chunks(100).try_for_each(|chunk| verifier.update(chunk)).unwrap();
            verifier.finish().unwrap();
            let mut unpacked = vec![0; nar.len()];
            std::os::unix::fs::FileExt::read_exact_at(&out, &mut unpacked, 0).unwrap();
            assert!(unpacked == nar && out.metadata().unwrap().len() == nar.len() as u64, "{compression}");
        }
    }

    #[test]
    fn a_file_is_not_much_larger_than_its_nar() {
        let mut file = zstd::encode_all(nar_of(b"x").as_slice(), 3).unwrap();
        // A Zstandard frame whose contents decoders skip, with its length.
        let skipped = 3 << 20;
        file.extend([0x50, 0x2a, 0x4d, 0x18]);
        file.extend(u32::to_le_bytes(skipped));
        file.resize(file.len() + skipped as usize, 0);
        let error = check(&Compression::Zstd, &file).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        assert!(error.to_string().contains("compressed file is larger than"), "{error}");
    }

    #[test]
    fn truncated_oversized_and_invalid_nars_are_rejected() {
        for (compression, file) in compressed(&nar_of(&[7; 100_000])) {
            for cut in [0, 1, file.len() / 2, file.len() - 1] {
                let whole = check(&compression, &file).unwrap();
                assert_ne!(check(&compression, &file[..cut]).ok(), Some(whole), "{compression} {cut}");
            }
        }
        for (compression, file) in compressed(&nar_of(&vec![0; 2 << 20])) {
            let error = check(&compression, &file).unwrap_err();
            assert!(error.to_string().contains("larger than"), "{error}");
        }
        for (compression, file) in compressed(b"no nar at all, but some text") {
            check(&compression, &file).unwrap_err();
        }
        for compression in [Compression::Zstd, Compression::Xz] {
            let error = check(&compression, &[7; 1_000]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{compression}: {error}");
        }
        assert!(check(&Compression::Other("br".into()), b"").unwrap_err().to_string().contains("use zstd"));
    }
}
