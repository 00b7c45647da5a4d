//! Sends a moving volume to its target node.
//!
//! One response carries the whole copy: the pre-copy, the wait for the cutover, and the final pass. Neither node keeps anything from an
//! interrupted one, so they cannot disagree about what was copied.

use std::io::{self, Write};
use std::thread::sleep;
use std::time::{Duration, Instant};

use icefield_archive::{MirrorRecord, MirrorSender, RecordWriter};
use icefield_plan::{Epoch, VolumeId};
use icefield_runtime::process::lock_holder;

use super::{OutgoingVolume, VolumeHolds};

/// The interval between checks whether the replica has exited. It adds to the downtime.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between progress records, which tell the target that this node is alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The time to wait for the replica to stop, in each of the target's attempts.
const STOP_TIMEOUT: Duration = Duration::from_secs(900);
/// The minimum pause between pre-copies, while other volumes of the move have not caught up.
const MIN_PAUSE: Duration = Duration::from_secs(2);
/// The maximum of that pause. Changes pile up during it.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// Writes the copy of the volume `id` with this `epoch` to `to`. Blocks until the end of the move.
///
/// # Errors
/// The volume cannot be read or sealed, `to` cannot be written, or the move is aborted.
pub(super) fn send_volume(holds: &VolumeHolds, id: VolumeId, epoch: Epoch, to: impl Write) -> io::Result<()> {
    // Sealing would fail too, but only after the replica has been stopped.
    if holds.store().has_pending_load(id) {
        return Err(io::Error::other("the volume is still being restored from a dump"));
    }
    let volume = holds.store().dirs().volume(id);
    let mut sender = MirrorSender::new(&volume.data());
    let mut stream = MoveStream { holds, id, epoch, writer: RecordWriter::new(to), flushed_at: Instant::now() };
    let mut next_precopy = Instant::now();
    let mut cutover_at = None;
    loop {
        let OutgoingVolume { send, is_quiesced } = stream.outgoing()?;
        // A process that this agent does not manage could still be writing.
        if is_quiesced && matches!(lock_holder(&volume.lock()), Ok(None)) {
            holds.store().seal(&send)?;
            sender.final_pass(&mut |record| stream.write(record))?;
            // After an abort, the replica may have written during the pass.
            stream.outgoing()?;
            return stream.writer.finish();
        }
        if send.cutover && cutover_at.get_or_insert_with(Instant::now).elapsed() > STOP_TIMEOUT {
            return Err(io::Error::other("timed out waiting for the replica to stop"));
        }
        if !send.cutover && Instant::now() >= next_precopy {
            let begin = Instant::now();
            stream.precopy(&mut sender)?;
            next_precopy = Instant::now() + begin.elapsed().clamp(MIN_PAUSE, MAX_PAUSE);
        } else {
            stream.write(MirrorRecord::Progress { read: 0 })?;
            sleep(POLL_INTERVAL);
        }
    }
}

struct MoveStream<'a, W: Write> {
    holds: &'a VolumeHolds,
    id: VolumeId,
    epoch: Epoch,
    writer: RecordWriter<W>,
    flushed_at: Instant,
}

impl<W: Write> MoveStream<'_, W> {
    /// Returns the current state of the move, or an error if it is over.
    fn outgoing(&self) -> io::Result<OutgoingVolume> {
        let volumes = self.holds.volumes();
        let outgoing = volumes.sends.get(&self.id).filter(|outgoing| outgoing.send.epoch == self.epoch);
        outgoing.cloned().ok_or_else(|| io::Error::other("the move was aborted"))
    }

    /// Copies until the target has caught up, or the replica has exited and waits for the final pass.
    fn precopy(&mut self, sender: &mut MirrorSender) -> io::Result<()> {
        // The volume of a replica that was never placed is created when it is sealed.
        if self.holds.store().inspect(self.id).is_some() {
            let mut is_quiesced = false;
            let copied = sender.precopy(&mut |record| {
                is_quiesced = self.outgoing()?.is_quiesced;
                if is_quiesced { Err(io::ErrorKind::Interrupted.into()) } else { self.write(record) }
            });
            if is_quiesced {
                return Ok(());
            }
            copied?;
        }
        self.writer.write(MirrorRecord::CaughtUp)?;
        self.writer.flush()
    }

    fn write(&mut self, record: MirrorRecord<'_>) -> io::Result<()> {
        if self.flushed_at.elapsed() >= KEEPALIVE_INTERVAL {
            self.flushed_at = Instant::now();
            self.writer.write(record)?;
            return self.writer.flush();
        }
        match record {
            MirrorRecord::Progress { .. } => Ok(()),
            record => self.writer.write(record),
        }
    }
}
