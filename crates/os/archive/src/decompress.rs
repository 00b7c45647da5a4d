use std::io::{self, BufReader, Cursor, Read};

/// Decompresses a stream of gzip, xz or Zstandard, by its first bytes. Any other stream is returned as it is. The caller must limit the
/// size of the result.
///
/// # Errors
/// The stream cannot be read, or is a ZIP archive.
pub fn decompress<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    from.by_ref().take(6).read_to_end(&mut start)?;
    let whole = BufReader::new(Cursor::new(start.clone()).chain(from));
    Ok(match start[..] {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(whole)),
        [0xfd, b'7', b'z', b'X', b'Z', 0] => {
            // The stream says how much memory it needs. This is the limit that Zstandard has by default.
            let stream = liblzma::stream::Stream::new_stream_decoder(128 << 20, liblzma::stream::CONCATENATED)?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(whole, stream))
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(whole)?),
        [b'P', b'K', 3, 4, ..] => {
            let message = "ZIP archives are not supported; use a tar archive";
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        _ => Box::new(whole),
    })
}
