use std::io::{self, Read, Write};

/// The maximum number of bytes of a stream in one frame.
pub(crate) const CHUNK_SIZE: usize = 32 << 10;
/// The maximum frame size in bytes, which is also Linux's limit for one argument.
const MAX_MESSAGE_BYTES: usize = 128 << 10;

/// A message between a node and `guest serve`: a byte for its kind, four for its length (big-endian), and its content.
///
/// The node sends a `Request`, and the guest answers `Accepted`. Streams follow in both directions, and `Exit` ends them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    /// A [`super::GuestRequest`] as JSON.
    Request(Vec<u8>),
    Accepted,
    Stdin(Vec<u8>),
    StdinEof,
    /// The new rows and columns of the terminal.
    Resize([u16; 2]),
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
    Exit(u8),
}

impl Frame {
    pub(crate) fn write(self, to: &mut impl Write) -> io::Result<()> {
        let (kind, content) = match self {
            Self::Request(bytes) => (0, bytes),
            Self::Accepted => (1, Vec::new()),
            Self::Stdin(bytes) => (2, bytes),
            Self::StdinEof => (3, Vec::new()),
            Self::Resize(size) => (4, size.map(u16::to_be_bytes).concat()),
            Self::Stdout(bytes) => (5, bytes),
            Self::Stderr(bytes) => (6, bytes),
            Self::Exit(status) => (7, vec![status]),
        };
        let length = u32::try_from(content.len()).map_err(io::Error::other)?;
        to.write_all(&[&[kind][..], &length.to_be_bytes(), &content].concat())
    }

    pub(crate) fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut head = [0; 5];
        from.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_MESSAGE_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut content = vec![0; length];
        from.read_exact(&mut content)?;
        Ok(match (kind, &content[..]) {
            (0, _) => Self::Request(content),
            (1, []) => Self::Accepted,
            (2, _) => Self::Stdin(content),
            (3, []) => Self::StdinEof,
            (4, &[a, b, c, d]) => Self::Resize([[a, b], [c, d]].map(u16::from_be_bytes)),
            (5, _) => Self::Stdout(content),
            (6, _) => Self::Stderr(content),
            (7, &[status]) => Self::Exit(status),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whatever_a_guest_sends_is_refused_or_read_as_it_was_written(kind in 0..9_u8, content in proptest::collection::vec(any::<u8>(), 0..6)) {
            let bytes = [&[kind, 0, 0, 0, content.len() as u8][..], &content].concat();
            if let Ok(frame) = Frame::read(&mut &bytes[..]) {
                let mut again = Vec::new();
                frame.write(&mut again).unwrap();
                prop_assert_eq!(again, bytes);
            }
        }
    }

    #[test]
    fn an_oversized_frame_is_rejected() {
        let error = Frame::read(&mut [5, 255, 255, 255, 255].chain(io::repeat(0))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
