//! Extracts the ELF file from a compressed kernel (bzImage), as distributions ship it. Firecracker before 1.17 boots only the former.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{MemfdFlags, memfd_create};

/// The maximum size of an extracted kernel, in bytes. It must fit into the memory overhead of a VM. Debian's have less than half.
const MAX_SIZE: u64 = 160 << 20;

/// The offsets of fields in the header of a bzImage. See `Documentation/arch/x86/boot.rst` in Linux.
const SETUP_SECTORS: usize = 0x1f1;
const MAGIC: usize = 0x202;
const PAYLOAD_OFFSET: usize = 0x248;
const PAYLOAD_LENGTH: usize = 0x24c;
const HEADER_LENGTH: usize = 0x250;

/// An uncompressed kernel in memory. Child processes inherit it, and find it empty once this value is dropped.
#[derive(Debug)]
pub(super) struct ExtractedKernel(File);

impl ExtractedKernel {
    /// Extracts a kernel. Returns `None` if the file is no bzImage.
    ///
    /// A tenant may have made the file, so the caller must have only the permissions and the memory of the replica.
    pub(super) fn of(image: &Path) -> io::Result<Option<Self>> {
        let mut image = BufReader::new(File::open(image)?);
        let mut header = Vec::new();
        image.by_ref().take(HEADER_LENGTH as u64).read_to_end(&mut header)?;
        if header.len() < HEADER_LENGTH || !header[MAGIC..].starts_with(b"HdrS") {
            return Ok(None);
        }
        let number = |at: usize| u64::from(u32::from_le_bytes(std::array::from_fn(|byte| header[at + byte])));
        image.seek(SeekFrom::Start((u64::from(header[SETUP_SECTORS]) + 1) * 512 + number(PAYLOAD_OFFSET)))?;
        let elf = decompress(image, number(PAYLOAD_LENGTH))?;
        let mut kernel = Self(memfd_create("kernel", MemfdFlags::empty())?.into());
        if io::copy(&mut elf.take(MAX_SIZE + 1), &mut kernel.0)? > MAX_SIZE {
            return Err(io::Error::other(format!("it has more than {} MiB; pass it uncompressed", MAX_SIZE >> 20)));
        }
        Ok(Some(kernel))
    }

    /// Returns the path through which a child process opens the kernel.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl Drop for ExtractedKernel {
    fn drop(&mut self) {
        // The VMM keeps the file open after it has loaded it. A failure only wastes memory.
        let _ = self.0.set_len(0);
    }
}

fn decompress(mut payload: BufReader<File>, length: u64) -> io::Result<Box<dyn Read>> {
    // The last four bytes are the size of the result. Only in gzip are they a part of the format.
    let stream_length = length.saturating_sub(4);
    Ok(match payload.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::GzDecoder::new(payload.take(length))),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Box::new(liblzma::bufread::XzDecoder::new(payload.take(stream_length))),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(payload.take(stream_length))?),
        [0x02, 0x21, 0x4c, 0x18, ..] => Box::new(lz4_flex::frame::FrameDecoder::new(payload.take(stream_length))),
        _ => {
            return Err(io::Error::other(
                "its compression is none of gzip, xz, Zstandard and LZ4; unpack it with `extract-vmlinux` of Linux, or use QEMU",
            ));
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const ELF: &[u8] = b"\x7fELF, and the rest of a kernel";

    fn bz_image(payload: &[u8]) -> Vec<u8> {
        let mut image = vec![0; 3 * 512 + 7];
        image[SETUP_SECTORS] = 2;
        image[MAGIC..][..4].copy_from_slice(b"HdrS");
        image[PAYLOAD_OFFSET] = 7;
        image[PAYLOAD_LENGTH..][..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        [&image, payload, b"the decompressor"].concat()
    }

    fn with_size(stream: &[u8]) -> Vec<u8> {
        [stream, &(ELF.len() as u32).to_le_bytes()].concat()
    }

    fn extract(image: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, image)?;
        ExtractedKernel::of(file.path())?.map(|kernel| fs::read(kernel.path())).transpose()
    }

    #[test]
    fn the_compressions_of_distributions_are_undone() {
        let mut gzip = Vec::new();
        flate2::read::GzEncoder::new(ELF, flate2::Compression::fast()).read_to_end(&mut gzip).unwrap();
        let block = lz4_flex::block::compress(ELF);
        let lz4 = [&[0x02, 0x21, 0x4c, 0x18], &(block.len() as u32).to_le_bytes(), &block[..]].concat();
        let xz = liblzma::encode_all(ELF, 1).unwrap();
        let zstd = zstd::encode_all(ELF, 1).unwrap();
        for payload in [gzip, with_size(&lz4), with_size(&xz), with_size(&zstd)] {
            assert_eq!(extract(&bz_image(&payload)).unwrap().as_deref(), Some(ELF));
        }
    }

    #[test]
    fn other_files_are_left_to_the_vmm() {
        assert_eq!(extract(ELF).unwrap(), None);
        assert_eq!(extract(&ELF.repeat(100)).unwrap(), None);
    }

    #[test]
    fn an_unknown_compression_and_a_bomb_are_refused() {
        let error = |payload: &[u8]| extract(&bz_image(&with_size(payload))).unwrap_err().to_string();
        assert!(error(b"BZh9").contains("extract-vmlinux"));
        let mebibyte = zstd::encode_all(&vec![0; 1 << 20][..], 1).unwrap();
        assert!(error(&mebibyte.repeat(161)).contains("more than 160 MiB"));
    }
}
