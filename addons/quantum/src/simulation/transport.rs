use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use bytemuck::{cast_slice, cast_slice_mut};
use num_complex::Complex64;
use parking_lot::Mutex;
use prism_q::RankComm;

use crate::gang::Links;

/// The library's transport, over the links of a gang.
///
/// The library's interface has no errors. So a broken connection unwinds the simulation with its [`io::Error`] as the payload.
#[derive(Debug)]
pub(super) struct Transport {
    links: Arc<Links>,
    /// The channels to and from the visitor while [`Self::divert`] is active.
    diversion: Mutex<Option<Diversion>>,
}

type Diversion = (SyncSender<Vec<Complex64>>, Receiver<Vec<Complex64>>);

impl Transport {
    pub(super) fn new(links: &Arc<Links>) -> Arc<Self> {
        Arc::new(Self { links: Arc::clone(links), diversion: Mutex::default() })
    }

    /// Runs `exchange` with `visit` standing in for the peer: it transforms each sent block into the received one.
    pub(super) fn divert<T: Send>(
        &self,
        exchange: impl FnOnce() -> T + Send,
        visit: &mut dyn FnMut(&mut [Complex64]),
    ) -> T {
        let (sender, sent) = sync_channel(0);
        let (answer, answers) = sync_channel(0);
        let set = |diversion| *self.diversion.lock() = diversion;
        set(Some((sender, answers)));
        std::thread::scope(|scope| {
            let exchanging = scope.spawn(|| {
                let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(exchange));
                // This ends the loop below.
                set(None);
                result
            });
            let answer = answer;
            for mut block in sent {
                visit(&mut block);
                let _ = answer.send(block);
            }
            exchanging.join().flatten().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

fn or_unwind<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| std::panic::resume_unwind(Box::new(error)))
}

impl RankComm for Transport {
    fn rank(&self) -> usize {
        self.links.rank()
    }

    fn size(&self) -> usize {
        self.links.size()
    }

    fn allgather_c64(&self, local: &[Complex64]) -> Vec<Complex64> {
        or_unwind(self.links.gather(local))
    }

    fn allgather_f64(&self, local: &[f64]) -> Vec<f64> {
        or_unwind(self.links.gather(local))
    }

    fn allgatherv_u64(&self, local: &[u64], counts: &[usize]) -> Vec<u64> {
        or_unwind(self.links.gather_counted(local, counts))
    }

    /// Sums in the order of the ranks, so that all replicas get the same bits.
    fn allreduce_sum_f64(&self, value: f64) -> f64 {
        self.allgather_f64(&[value]).iter().sum()
    }

    fn sendrecv_c64(&self, partner: usize, send: &[Complex64], recv: &mut [Complex64]) {
        match &*self.diversion.lock() {
            Some((sender, answers)) => {
                let answer = sender.send(send.to_vec()).ok().and_then(|()| answers.recv().ok());
                recv.copy_from_slice(answer.as_deref().unwrap_or(send));
            }
            None if partner == self.rank() => recv.copy_from_slice(send),
            None => {
                or_unwind(self.links.transfer(&[(partner, cast_slice(send))], vec![(partner, cast_slice_mut(recv))]))
            }
        }
    }

    fn barrier(&self) {
        or_unwind(self.links.all(true));
    }
}
