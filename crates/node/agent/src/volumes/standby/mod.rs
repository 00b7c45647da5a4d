//! Standby copies of volumes: `source` feeds those on other nodes, and `keeper` keeps those on this one, in the form of `copy`.
//!
//! The keeper always has a request pending, and the source answers it with one *round*: the changes that bring all volumes to one new
//! instant. A request names the round before it. If the source does not know that one, for example after a restart or a cut transfer, the
//! keeper sends an inventory of its blocks instead. So the two can never disagree about what was copied.

mod copy;
mod keeper;
mod source;

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};

use icefield_archive::{MirrorRecord, RecordReader, RecordWriter};
use icefield_plan::{Epoch, VolumeId};
use icefield_spec::{Bytes, Millis};
use serde::{Deserialize, Serialize};

pub(crate) use self::keeper::{KeeperReport, StandbyKeepers};
pub(crate) use self::source::StandbySources;

/// The size of the buffers between the network and the disk, in bytes.
const BUFFER_SIZE: usize = 256 << 10;
/// The maximum length of a frame, in bytes.
const MAX_FRAME_BYTES: u64 = 1 << 20;

/// A line of JSON in a round, an inventory or a journal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Frame {
    /// The round is not due yet.
    Idle,
    /// The size of all volumes, at the beginning of the first round.
    Size(Bytes),
    /// A stream of mirror records for this volume follows.
    Records(VolumeId),
    /// The round is complete.
    Complete(Round),
    /// The source has given up the round, for this reason.
    Failed(String),
}

/// The description of a complete round.
#[derive(Debug, Serialize, Deserialize)]
struct Round {
    /// The number by which the next request names it.
    token: u64,
    /// The time from the arrival of the request to the instant that the round shows.
    after: Millis,
    /// The time for which the replicas were paused.
    pause: Millis,
    /// The epochs of the originals; in the last round of a switchover, those of the new volumes.
    epochs: BTreeMap<VolumeId, Epoch>,
    /// The epochs of the switchover that was in progress when the round began.
    switchover: Option<BTreeMap<VolumeId, Epoch>>,
}

impl Frame {
    fn write(&self, mut to: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut to, self)?;
        to.write_all(b"\n")?;
        to.flush()
    }

    /// Returns the next frame; `None` at the end of the stream.
    fn read(from: impl BufRead) -> io::Result<Option<Self>> {
        let mut line = Vec::new();
        from.take(MAX_FRAME_BYTES).read_until(b'\n', &mut line)?;
        if line.is_empty() { Ok(None) } else { Ok(Some(serde_json::from_slice(&line)?)) }
    }
}

/// A consumer of mirror records.
type Sink<'a> = dyn FnMut(MirrorRecord<'_>) -> io::Result<()> + 'a;

/// Writes the records that `pass` produces for a volume, with their frame. The stream is complete even if `pass` fails.
fn write_records(
    mut to: impl Write,
    id: VolumeId,
    pass: impl FnOnce(&mut Sink<'_>) -> io::Result<()>,
) -> io::Result<()> {
    Frame::Records(id).write(&mut to)?;
    let mut writer = RecordWriter::new(to);
    let passed = pass(&mut |record| match record {
        MirrorRecord::Progress { .. } => Ok(()),
        record => writer.write(record),
    });
    writer.finish().and(passed)
}

/// Passes the records that follow a [`Frame::Records`] to `sink`. They are known to be intact only once this has returned.
fn read_records(from: impl BufRead, sink: &mut Sink<'_>) -> io::Result<()> {
    let mut reader = RecordReader::new(from);
    while let Some(record) = reader.read()? {
        sink(record)?;
    }
    Ok(())
}
