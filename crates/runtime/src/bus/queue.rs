//! Delivers batches to consumers, and bounds the memory of those that are waiting.

use super::Batch;
use parking_lot::Mutex;
use peermon_model::Principal;
use peermon_model::memory::{Ledger, Pool, Reservation};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

/// Batches that a consumer may fall behind by before it loses the oldest. Hundreds of scrapes can end together.
const BATCHES_MAX: usize = 1024;
/// The fraction of the memory for recording that those batches may take. With the default total,
/// that is enough for several of the largest scrapes.
const MEMORY_DIVISOR: usize = 4;

/// A batch, until it is discarded to make room. It is freed when all consumers have received it.
type Slot = Mutex<Option<Batch>>;

#[derive(Debug)]
pub(super) struct Queue {
    sender: broadcast::Sender<Arc<Slot>>,
    /// The slots that a consumer may still be waiting for and their sizes, oldest first.
    waiting: VecDeque<(Weak<Slot>, usize)>,
    memory: Reservation,
    pub(super) sent: u64,
}

/// Receives the batches of a [`Bus`](super::Bus).
#[derive(Debug)]
pub struct BatchReceiver(broadcast::Receiver<Arc<Slot>>);

impl Queue {
    pub(super) fn new(ledger: &Ledger) -> Queue {
        Queue {
            sender: broadcast::Sender::new(BATCHES_MAX),
            waiting: VecDeque::new(),
            memory: ledger.reservation(Pool::Recording, Principal::Daemon),
            sent: 0,
        }
    }

    pub(super) fn subscribe(&self) -> BatchReceiver {
        BatchReceiver(self.sender.subscribe())
    }

    pub(super) fn send(&mut self, batch: Batch) {
        let bytes = size_of_val(&*batch);
        let mut held = self.memory.bytes() + bytes;
        let held_max = self.memory.limit() / MEMORY_DIVISOR;
        while let Some((oldest, oldest_bytes)) = self.waiting.front() {
            match oldest.upgrade() {
                Some(_) if held <= held_max => break,
                Some(slot) => *slot.lock() = None,
                None => {}
            }
            held -= oldest_bytes;
            self.waiting.pop_front();
        }

        self.memory.set(held);

        let slot = Arc::new(Mutex::new(Some(batch)));
        self.waiting.push_back((Arc::downgrade(&slot), bytes));
        self.sender.send(slot).ok();
        self.sent += 1;
    }
}

impl BatchReceiver {
    /// Waits for the next batch. It is cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns [`RecvError::Lagged`] with the number of batches that the consumer has lost by
    /// falling behind. It can then continue.
    pub async fn recv(&mut self) -> Result<Batch, RecvError> {
        let slot = self.0.recv().await?;
        slot.lock().clone().ok_or(RecvError::Lagged(1))
    }

    /// Returns the next batch without waiting.
    ///
    /// # Errors
    ///
    /// Fails like [`BatchReceiver::recv`], and if there is no batch.
    pub fn try_recv(&mut self) -> Result<Batch, TryRecvError> {
        let slot = self.0.try_recv()?;
        slot.lock().clone().ok_or(TryRecvError::Lagged(1))
    }
}
